//go:build linux

package testbed

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"
)

// The limit applies to the whole process, so this test must not be parallel.
func TestGeneratorWithoutDescriptors(t *testing.T) {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 0, Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
			t.Error(err)
		}
	}()

	_, err := newGenerator(Load{Rate: 1, Queries: 1}, nil)
	if !errors.Is(err, unix.EMFILE) {
		t.Errorf("newGenerator() = %v, want %v", err, unix.EMFILE)
	}
}
