package config

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// replace replaces a file atomically.
func replace(t *testing.T, path, content string) {
	t.Helper()
	must(t, os.WriteFile(path+"~", []byte(content), 0o644))
	must(t, os.Rename(path+"~", path))
}

// TestWatch checks that each change of content is reported once and that other file
// events are ignored.
func TestWatch(t *testing.T) {
	path := filepath.Join(t.TempDir(), "config.yaml")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	reports := make(chan string)
	go Watch(ctx, path, func() {
		data, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			data = []byte("(not there)")
		}
		select {
		case reports <- string(data):
		case <-ctx.Done():
		}
	})
	want := func(content string) {
		t.Helper()
		if got := <-reports; got != content {
			t.Fatalf("reported %q, want %q", got, content)
		}
	}
	want("(not there)")
	for _, content := range []string{"one", "two"} {
		replace(t, path, content)
		want(content)
		replace(t, path, content)
	}
	must(t, os.Remove(path))
	want("(not there)")
}
