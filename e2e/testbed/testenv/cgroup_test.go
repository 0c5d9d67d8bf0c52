//go:build linux

package testenv

import "testing"

func TestCgroupPath(t *testing.T) {
	tests := []struct {
		name, text string
		path       string
		v2         bool
	}{
		{"v2", "0::/a/b\n", "/a/b", true},
		{"v1", "4:memory:/a\n3:cpu,cpuacct:/b\n", "/b", false},
		{"hybrid", "0::/a\n3:cpu:/b\n", "/b", false},
		{"similar controller in v1", "3:cpuset:/a\n0::/b\n", "/b", true},
		{"colon in the path", "0::/a:b\n", "/a:b", true},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			path, v2 := cgroupPath(tt.text, "cpu")
			if path != tt.path || v2 != tt.v2 {
				t.Errorf("cgroupPath() = %q, %v, want %q, %v", path, v2, tt.path, tt.v2)
			}
		})
	}
}
