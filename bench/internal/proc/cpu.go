package proc

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// CPU adds up the user and system time of all threads of the processes, in nanoseconds.
func CPU(pids ...int) (sum time.Duration, err error) {
	for _, pid := range pids {
		const cpuClockSched = 2
		var t unix.Timespec
		if err := unix.ClockGettime(int32(^pid<<3|cpuClockSched), &t); err != nil { // the kernel's encoding of a process's clock
			return 0, fmt.Errorf("read CPU time of process %d: %w", pid, err)
		}
		sum += time.Duration(t.Nano())
	}
	return sum, nil
}
