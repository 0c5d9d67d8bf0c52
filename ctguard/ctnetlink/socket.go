//go:build linux

package ctnetlink

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"syscall"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// dumpSize returns the size of the read buffer for dumps: NLMSG_GOODSIZE, the smallest that is
// safe. The kernel sizes datagrams to the buffer, and scans the table with softirqs disabled until
// one is full. That takes long if most entries belong to other network namespaces.
func dumpSize() int { return min(os.Getpagesize(), 8<<10) }

// replySize is the read buffer for events and replies, which take a few hundred bytes.
const replySize = 8 << 10

// transport is a netlink socket. Each operation opens its own, and closing it aborts
// the operation.
type transport interface {
	send(req netlink.Message) error
	// receive waits for a datagram from the kernel.
	receive(buf []byte) (int, error)
	Close() error
}

// socket implements transport. It reads from the raw descriptor because
// mdlayher/netlink copies each datagram twice and discards NLMSG_DONE, which carries
// the flag for an interrupted dump.
type socket struct {
	conn   *netlink.Conn
	raw    syscall.RawConn
	closed atomic.Bool
}

// openSocket opens a socket in the namespace ns, a file descriptor, or in that
// of the calling thread if ns is 0.
func openSocket(ns int) (*socket, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{NetNS: ns})
	if err != nil {
		return nil, fmt.Errorf("open netfilter socket: %w", err)
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open netfilter socket: %w", err), conn.Close())
	}
	return &socket{conn: conn, raw: raw}, nil
}

func (s *socket) send(req netlink.Message) error {
	_, err := s.conn.Send(req)
	return err
}

func (s *socket) receive(buf []byte) (n int, err error) {
	rerr := s.raw.Read(func(fd uintptr) bool {
		for {
			var from unix.Sockaddr
			n, from, err = unix.Recvfrom(int(fd), buf, unix.MSG_DONTWAIT|unix.MSG_TRUNC)
			if errors.Is(err, unix.EINTR) {
				continue
			}
			if err == nil {
				if sa, ok := from.(*unix.SockaddrNetlink); !ok || sa.Pid != 0 {
					continue // from a process, not from the kernel
				}
			}
			return !errors.Is(err, unix.EAGAIN)
		}
	})
	switch {
	case rerr != nil && s.closed.Load():
		// The underlying error is private to package internal/poll.
		return 0, net.ErrClosed
	case rerr != nil:
		return 0, rerr
	case err != nil:
		return 0, os.NewSyscallError("recvfrom", err)
	case n > len(buf):
		return 0, fmt.Errorf("datagram of %d bytes: %w", n, unix.EMSGSIZE)
	}
	return n, nil
}

func (s *socket) Close() error {
	s.closed.Store(true)
	return s.conn.Close()
}

// messages calls fn for each netlink message in a datagram.
func messages(b []byte, fn func(h netlink.Header, data []byte) error) error {
	for len(b) >= unix.NLMSG_HDRLEN {
		h := netlink.Header{
			Length:   binary.NativeEndian.Uint32(b),
			Type:     netlink.HeaderType(binary.NativeEndian.Uint16(b[4:])),
			Flags:    netlink.HeaderFlags(binary.NativeEndian.Uint16(b[6:])),
			Sequence: binary.NativeEndian.Uint32(b[8:]),
			PID:      binary.NativeEndian.Uint32(b[12:]),
		}
		if h.Length < unix.NLMSG_HDRLEN || uint64(h.Length) > uint64(len(b)) {
			return fmt.Errorf("netlink message of %d bytes in %d: %w", h.Length, len(b), unix.EBADMSG)
		}
		if err := fn(h, b[unix.NLMSG_HDRLEN:h.Length]); err != nil {
			return err
		}
		aligned := (int(h.Length) + unix.NLMSG_ALIGNTO - 1) &^ (unix.NLMSG_ALIGNTO - 1)
		b = b[min(aligned, len(b)):]
	}
	return nil
}

// errno decodes the status at the start of an NLMSG_ERROR or NLMSG_DONE payload.
func errno(data []byte) error {
	if len(data) < 4 {
		return nil
	}
	if n := int32(binary.NativeEndian.Uint32(data)); n != 0 {
		return unix.Errno(-n)
	}
	return nil
}
