//go:build linux

package iptables

import (
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Sets that act as flags with a timeout: each holds port 53 or is empty. A lookup needs a key, and
// the destination port is one that queries share with the datagrams of a [Heartbeat].
const (
	aliveSet  = "alive"  // the daemon is responsive
	pausedSet = "paused" // the daemon takes no new queries or connections
	busySet   = "busy"   // the listener has no capacity for new TCP connections
)

// heartbeatRules returns the receiving end of a [Heartbeat]. Each signal is a datagram to
// 127.0.0.1:53 whose socket priority says which method sent it. The rules update the flags and drop
// the datagram.
func heartbeatRules(timeout time.Duration) []rule {
	setAlive := portSet(aliveSet).update(timeout)
	setBusy := portSet(busySet).update(timeout)
	setPaused := portSet(pausedSet).update(timeout)
	clearPaused := portSet(pausedSet).remove()

	return []rule{
		// Heartbeat.Busy
		join(socketPriority(priorityBusy), setBusy, drop()),
		// Heartbeat.Beat
		join(socketPriority(priorityAlive), clearPaused),
		join(socketPriority(priorityAlive), setAlive, drop()),
		// Heartbeat.Pause
		join(socketPriority(priorityPaused), setPaused),
		join(socketPriority(priorityPaused), setAlive, drop()),
		// Heartbeat.Expire
		join(socketPriority(priorityExpiring), setPaused, drop()),
	}
}

// whileAlive, whilePaused and whileBusy match packets to port 53 while their flag is set.
func whileAlive() rule  { return portSet(aliveSet).contains() }
func whilePaused() rule { return portSet(pausedSet).contains() }
func whileBusy() rule   { return portSet(busySet).contains() }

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

// Beat enables redirection, and ends a pause.
func (h *Heartbeat) Beat() { h.send(priorityAlive) }

// Busy sends new TCP connections along the kube-proxy path.
func (h *Heartbeat) Busy() { h.send(priorityBusy) }

// Pause sends UDP queries and new TCP connections along the kube-proxy path. It renews the
// heartbeat, so open connections continue.
func (h *Heartbeat) Pause() { h.send(priorityPaused) }

// Expire is like Pause, but does not renew the heartbeat. Open connections end when the heartbeat
// expires.
func (h *Heartbeat) Expire() { h.send(priorityExpiring) }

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
		h.fd = fd
		h.open = true
	}
	if priority != h.priority {
		if unix.SetsockoptInt(h.fd, unix.SOL_SOCKET, unix.SO_PRIORITY, priority) != nil {
			return
		}
		h.priority = priority
	}
	// EPERM means that a rule has dropped the datagram. Any other error may be the ICMP error for
	// an earlier one.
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
	h.open = false
	h.priority = 0
	return unix.Close(h.fd)
}
