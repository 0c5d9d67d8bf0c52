package filewatch

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, path, content string) {
	t.Helper()
	must(t, os.WriteFile(path, []byte(content), 0o600))
}

// mount updates a directory as kubelet updates a ConfigMap volume.
func mount(t *testing.T, dir, version, content string) {
	t.Helper()
	must(t, os.Mkdir(filepath.Join(dir, version), 0o700))
	write(t, filepath.Join(dir, version, "file"), content)
	must(t, os.Symlink(version, filepath.Join(dir, "..data_tmp")))
	must(t, os.Rename(filepath.Join(dir, "..data_tmp"), filepath.Join(dir, "..data")))
}

// TestWatch checks that each kind of change is noticed before the periodic refresh.
func TestWatch(t *testing.T) {
	type step struct {
		do   func(t *testing.T, dir string)
		want string
	}
	put := func(name, content string) func(*testing.T, string) {
		return func(t *testing.T, dir string) { write(t, filepath.Join(dir, name), content) }
	}
	const missing = "(missing)"
	for _, tt := range []struct {
		name  string
		path  string
		begin func(t *testing.T, dir string)
		first string
		steps []step
	}{
		{"written in place", "file", put("file", "one"), "one", []step{{put("file", "two"), "two"}, {put("file", "three"), "three"}}},
		{"replaced", "file", put("file", "one"), "one", []step{
			{func(t *testing.T, dir string) {
				write(t, filepath.Join(dir, "new"), "two")
				must(t, os.Rename(filepath.Join(dir, "new"), filepath.Join(dir, "file")))
			}, "two"},
			{put("file", "three"), "three"},
		}},
		{"a ConfigMap", "file", func(t *testing.T, dir string) {
			mount(t, dir, "..1", "one")
			must(t, os.Symlink("..data/file", filepath.Join(dir, "file")))
		}, "one", []step{
			{func(t *testing.T, dir string) { mount(t, dir, "..2", "two") }, "two"},
			{func(t *testing.T, dir string) {
				must(t, os.RemoveAll(filepath.Join(dir, "..1")))
				mount(t, dir, "..3", "three")
			}, "three"},
		}},
		{"missing directory", "a/b/file", func(*testing.T, string) {}, missing, []step{
			{func(t *testing.T, dir string) {
				must(t, os.MkdirAll(filepath.Join(dir, "a/b"), 0o700))
				write(t, filepath.Join(dir, "a/b/file"), "one")
			}, "one"},
			{func(t *testing.T, dir string) { must(t, os.RemoveAll(filepath.Join(dir, "a"))) }, missing},
			{func(t *testing.T, dir string) {
				must(t, os.MkdirAll(filepath.Join(dir, "a/b"), 0o700))
				write(t, filepath.Join(dir, "a/b/file"), "two")
			}, "two"},
		}},
		{"symlink to another directory", "file", func(t *testing.T, dir string) {
			must(t, os.Mkdir(filepath.Join(dir, "run"), 0o700))
			write(t, filepath.Join(dir, "run/file"), "one")
			must(t, os.Symlink(filepath.Join(dir, "run/file"), filepath.Join(dir, "file")))
		}, "one", []step{{put("run/file", "two"), "two"}}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			tt.begin(t, dir)
			path := filepath.Join(dir, tt.path)
			seen := make(chan string, 100)
			ctx, cancel := context.WithCancel(t.Context())
			var running sync.WaitGroup
			running.Go(func() {
				Watch(ctx, path, func() {
					data, err := os.ReadFile(path)
					if err != nil {
						data = []byte(missing)
					}
					seen <- string(data)
				})
			})
			defer running.Wait()
			defer cancel()
			late := time.After(refresh / 2)
			for _, s := range append([]step{{func(*testing.T, string) {}, tt.first}}, tt.steps...) {
				s.do(t, dir)
				for got := ""; got != s.want; {
					select {
					case got = <-seen:
					case <-late:
						t.Fatalf("never saw %q", s.want)
					}
				}
			}
		})
	}
}
