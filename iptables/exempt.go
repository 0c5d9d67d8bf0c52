package iptables

import (
	"errors"
	"syscall"

	"golang.org/x/sys/unix"
)

// The rules recognize dnsguard's own packets by their socket priority. Unlike the
// packet mark, it is not shared with network plugins and policy routing. Setting a
// value above 6 needs CAP_NET_ADMIN or CAP_NET_RAW. The low four bits are zero, so
// queueing disciplines treat these packets as best effort.
const (
	priorityExempt = 0x53350000 // never redirected to the listener
)

// Exempt is a [net.Dialer] Control function that keeps a socket's queries from being
// redirected to the listener. Every socket that dnsguard opens to the DNS Service
// needs it, or dnsguard would query itself.
func Exempt(_, _ string, c syscall.RawConn) error {
	if err := setPriority(c, priorityExempt); !errors.Is(err, unix.EPERM) {
		return err
	}
	return nil // An unprivileged process cannot have installed the rules either.
}

func setPriority(c syscall.RawConn, priority int) error {
	var err error
	controlErr := c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PRIORITY, priority)
	})
	return errors.Join(controlErr, err)
}
