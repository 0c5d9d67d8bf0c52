//go:build linux

package agent

import (
	"context"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// At the query rates of most nodes the daemon sleeps between two queries, and waking its threads
// costs more than their work. This file reduces the wake-ups. See docs/design/deployment.md.

// timerSlack is by how much Linux may extend a sleep. After each system call, the Go runtime's
// monitor thread polls every 20 µs until the process is idle. With the default slack of 50 µs, it
// wakes four times for each miss.
const timerSlack = 2 * time.Millisecond

// relaxTimers sets timerSlack for all threads. New ones inherit it.
func relaxTimers() {
	// This fails in a build with cgo, which then only needs more CPU time.
	_, _, _ = syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(timerSlack), 0)
}

// calmTime is how long the daemon must go without a delay or a new dump before it returns to a
// GOMAXPROCS of 1.
const calmTime = 10 * time.Second

// adjustThreads sets GOMAXPROCS to 1, and to its initial value for calmTime after each signal on
// delayed or dumping. With more than 1, each hand-off between goroutines wakes a thread. With 1,
// all queries would keep waiting behind a flood or a dump of the conntrack table.
//
// A change stops the world and waits for the garbage collector, so the watchdog must not make it
// itself.
func adjustThreads(ctx context.Context, delayed, dumping <-chan struct{}, setThreads func(int) (previous int)) {
	all := setThreads(1)
	defer setThreads(all)
	var calm <-chan time.Time
	for {
		select {
		case <-delayed:
		case <-dumping:
		case <-calm:
			setThreads(1)
			continue
		case <-ctx.Done():
			return
		}
		setThreads(all)
		calm = time.After(calmTime)
	}
}
