//go:build linux

package proc

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// CPU returns the user and system time of all threads of a process, without that of its children.
func CPU(pid int) (time.Duration, error) {
	const cpuClockSched = 2
	cpu, err := readClock(int32(^pid<<3 | cpuClockSched)) // the kernel's encoding of a process's clock
	if err != nil {
		return 0, fmt.Errorf("read CPU time of process %d: %w", pid, err)
	}
	return cpu, nil
}

// ThreadCPU returns the user and system time of the calling thread, which the caller must have
// locked.
func ThreadCPU() (time.Duration, error) { return readClock(unix.CLOCK_THREAD_CPUTIME_ID) }

func readClock(id int32) (time.Duration, error) {
	var t unix.Timespec
	err := unix.ClockGettime(id, &t)
	return time.Duration(t.Nano()), err
}
