//go:build linux

package proc

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

func TestCPU(t *testing.T) {
	before, err := CPU(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	for spent := time.Duration(0); spent < time.Millisecond; {
		after, err := CPU(os.Getpid()) // which costs time itself
		if err != nil {
			t.Fatal(err)
		}
		spent = after - before
	}
}

func TestUnreclaimable(t *testing.T) {
	const size = 32 << 20
	touch := func(t *testing.T, fd, flags int) {
		pages, err := unix.Mmap(fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, flags|unix.MAP_POPULATE)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { unix.Munmap(pages) })
	}
	for _, tt := range []struct {
		name     string
		allocate func(t *testing.T)
		want     int64
	}{
		{"anonymous pages", func(t *testing.T) { touch(t, -1, unix.MAP_PRIVATE|unix.MAP_ANON) }, size},
		{"pages of a file", func(t *testing.T) {
			var fs unix.Statfs_t
			dir := t.TempDir()
			if err := unix.Statfs(dir, &fs); err != nil || fs.Type == unix.TMPFS_MAGIC {
				t.Skipf("%s is not on a disk (error %v)", dir, err)
			}
			f, err := os.Create(filepath.Join(dir, "file"))
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			if err := f.Truncate(size); err != nil {
				t.Fatal(err)
			}
			touch(t, int(f.Fd()), unix.MAP_SHARED)
		}, 0},
		{"an eBPF map with two descriptors", func(t *testing.T) {
			testenv.Require(t)
			m, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 1 << 10, MaxEntries: size >> 10})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { m.Close() })
			clone, err := m.Clone()
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { clone.Close() })
		}, size},
	} {
		t.Run(tt.name, func(t *testing.T) {
			before, err := Unreclaimable(os.Getpid())
			if err != nil {
				t.Fatal(err)
			}
			tt.allocate(t)
			after, err := Unreclaimable(os.Getpid())
			if got := after - before; err != nil || got < tt.want-size/4 || got > tt.want+size/4 {
				t.Errorf("grew by %d bytes, error %v; want about %d", got, err, tt.want)
			}
		})
	}
}
