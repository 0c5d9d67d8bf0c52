//go:build linux

package kubelab

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

// The files are ordinary ones, so cgroup.subtree_control holds the last write.
func TestEnableControllers(t *testing.T) {
	const available = "cpuset cpu io memory hugetlb pids rdma misc\n"
	const bySystemd = "cpuset cpu io memory pids\n"
	for name, tt := range map[string]struct {
		mount         string // of cgroup v2, relative to the root
		enabled, want string
	}{
		"systemd":         {".", bySystemd, "+hugetlb +rdma +misc"},
		"only cpuset":     {".", "cpuset\n", "+cpu +io +memory +hugetlb +pids +rdma +misc"},
		"none is missing": {".", available, available},
		"hybrid host":     {"unified", bySystemd, bySystemd},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			mount := filepath.Join(root, tt.mount)
			err := os.CopyFS(mount, fstest.MapFS{
				"cgroup.controllers":     {Data: []byte(available)},
				"cgroup.subtree_control": {Data: []byte(tt.enabled)},
			})
			if err != nil {
				t.Fatal(err)
			}

			if err := enableControllers(root); err != nil {
				t.Fatal(err)
			}
			got, err := os.ReadFile(filepath.Join(mount, "cgroup.subtree_control"))
			if err != nil || string(got) != tt.want {
				t.Errorf("cgroup.subtree_control has %q and the error %v, want %q", got, err, tt.want)
			}
		})
	}
}

func TestEnableControllersNamesUnwritableFile(t *testing.T) {
	root := t.TempDir()
	if err := os.WriteFile(filepath.Join(root, "cgroup.controllers"), []byte("hugetlb\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	control := filepath.Join(root, "cgroup.subtree_control")
	if err := os.Symlink("/proc/self/statm", control); err != nil { // not even root can write that
		t.Fatal(err)
	}

	if err := enableControllers(root); err == nil || !strings.Contains(err.Error(), control) {
		t.Errorf("got the error %v, want one that names %s", err, control)
	}
}
