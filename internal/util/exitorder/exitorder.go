// Package exitorder makes the kernel release selected sockets first when the process dies.
//
// Linux releases the files of a dead process from the highest descriptor down, and each eBPF
// link takes an RCU grace period. A socket whose release makes clients fail open would otherwise
// wait behind two links per pod: 125 ms with three pods. The order is not a documented interface.
// If it changes, clients fail open at the heartbeat timeout.
package exitorder

import "golang.org/x/sys/unix"

// First duplicates fd to a high descriptor, if one is available. The socket stays open until fd is
// closed and release is called, once.
func First(fd int) (release func()) {
	const (
		ceiling  = 1 << 14 // above what the daemon opens; the descriptor table grows to 128 KiB
		reserved = 8       // descriptors for all calls of First together
	)
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return func() {}
	}

	lowest := int(min(limit.Cur, ceiling)) - reserved
	duplicate, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, lowest)
	if err != nil {
		return func() {}
	}
	return func() { _ = unix.Close(duplicate) }
}
