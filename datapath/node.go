package datapath

import (
	"errors"
	"syscall"

	"golang.org/x/sys/unix"
)

// Priority is what packets must have (SO_PRIORITY, "meta priority" of nft) that clients on the node
// itself send to a server, for the tap to answer them. It is PRIORITY_SERVICE of tap.c. Queueing
// disciplines treat it as 0.
const Priority = 0x53350000

// Own gives a socket of this process another priority (net.Dialer.Control): its questions are not
// answered by its own cache.
func Own(_, _ string, c syscall.RawConn) (err error) {
	return errors.Join(c.Control(func(fd uintptr) {
		const interactive = 6 // TC_PRIO_INTERACTIVE, linux/pkt_sched.h
		err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PRIORITY, interactive)
	}), err)
}
