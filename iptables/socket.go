//go:build linux

package iptables

import (
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// The rules recognize dnsguard's own packets by their socket priority. Unlike the
// packet mark, it is not shared with network plugins and policy routing. Setting a
// value above 6 needs CAP_NET_ADMIN or CAP_NET_RAW. The low four bits are zero, so
// queueing disciplines treat these packets as best effort.
const (
	priorityExempt    = 0x53350000 // never redirected to the listener
	priorityCheck     = 0x53350010 // always redirected
	priorityAlive     = 0x53350020 // refreshes aliveSet
	priorityBusy      = 0x53350030 // refreshes busySet
	prioritySuspended = 0x53350040 // refreshes pausedSet
	priorityLocal     = 0x53350050 // delivered to the node's own socket, past all redirects
	priorityPaused    = 0x53350060 // refreshes pausedSet and aliveSet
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

func dialerWith(priority int) *net.Dialer {
	return &net.Dialer{Control: func(_, _ string, c syscall.RawConn) error { return setPriority(c, priority) }}
}

func setPriority(c syscall.RawConn, priority int) error {
	var err error
	controlErr := c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PRIORITY, priority)
	})
	return errors.Join(controlErr, err)
}

// Transparent lets a socket bind to, and send from, an address that no interface has.
func Transparent(fd int) error {
	// The option sets the same flag on IPv6 sockets.
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_TRANSPARENT, 1); err != nil {
		return fmt.Errorf("set IP_TRANSPARENT: %w", err)
	}
	return nil
}

// Heartbeat keeps the listener table redirecting. Each beat is an empty datagram that
// a rule records in a set and drops. Refreshing the set over netlink would take several
// transactions a second, each of which makes nft and iptables-nft restart their dumps.
//
// The zero value is ready to use. Its methods do not block, and are safe for concurrent use.
// Each signal lasts for Listener.HeartbeatTimeout.
type Heartbeat struct {
	mu       sync.Mutex
	fd       int
	open     bool
	priority int // of the open socket
}

// Beat enables redirection, and ends a pause or suspension.
func (h *Heartbeat) Beat() { h.send(priorityAlive) }

// Busy sends new TCP connections along the kube-proxy path.
func (h *Heartbeat) Busy() { h.send(priorityBusy) }

// Pause sends UDP queries and new TCP connections along the kube-proxy path. It renews the
// heartbeat, so open connections continue.
func (h *Heartbeat) Pause() { h.send(priorityPaused) }

// Suspend is like Pause, but lets the heartbeat expire.
func (h *Heartbeat) Suspend() { h.send(prioritySuspended) }

// send ignores errors: the drop is reported as EPERM, and a lost beat fails open.
func (h *Heartbeat) send(priority int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.open {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return
		}
		if unix.Connect(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: dnsPort}) != nil {
			_ = unix.Close(fd)
			return
		}
		h.fd, h.open = fd, true
	}
	if priority != h.priority {
		if unix.SetsockoptInt(h.fd, unix.SOL_SOCKET, unix.SO_PRIORITY, priority) != nil {
			return
		}
		h.priority = priority
	}
	// EPERM means that a rule has dropped the datagram. Any other error may be the ICMP error for an earlier one.
	if errno := sendEmpty(h.fd); errno != 0 && errno != unix.EPERM {
		_ = sendEmpty(h.fd)
	}
}

// sendEmpty sends an empty datagram on a connected, non-blocking socket. A raw system call does not
// wake the runtime's monitor thread, which would add a tenth to an idle daemon's CPU time.
func sendEmpty(fd int) unix.Errno {
	_, _, errno := unix.RawSyscall6(unix.SYS_SENDTO, uintptr(fd), 0, 0, 0, 0, 0)
	return errno
}

// Close closes the socket.
func (h *Heartbeat) Close() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.open {
		return nil
	}
	h.open, h.priority = false, 0
	return unix.Close(h.fd)
}
