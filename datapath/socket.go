package datapath

import (
	"encoding/binary"
	"fmt"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/internal/mmsg"
)

// Marks of frames that tap_egress looks at: MARK_GIVEN_BACK and MARK_LATE of tap.c.
const (
	markGivenBack = 0x44471b53
	markLate      = 0x44471b54
)

// socket is a packet socket that only sends.
type socket struct {
	file *os.File
	raw  syscall.RawConn
}

// newSocket returns a socket whose frames have a mark or, with none, pass tap_egress by.
func newSocket(mark int) (*socket, error) {
	// Protocol 0: it receives nothing.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open a packet socket: %w", err)
	}
	s := &socket{file: os.NewFile(uintptr(fd), "packet")}
	if mark != 0 {
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, mark)
	} else {
		err = unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_QDISC_BYPASS, 1)
	}
	if err == nil { // frames wait nowhere but in pods' queues: a burst is bound by this alone
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 4<<20)
	}
	if err == nil {
		s.raw, err = s.file.SyscallConn()
	}
	if err != nil {
		return nil, fmt.Errorf("set up a packet socket: %w", err)
	}
	return s, nil
}

// address returns where a frame goes out.
func address(link int, f frame) unix.RawSockaddrLinklayer {
	return unix.RawSockaddrLinklayer{Family: unix.AF_PACKET, Protocol: binary.NativeEndian.Uint16(f[12:]), Ifindex: int32(link), Halen: 6} //nolint:gosec // an interface's index
}

// send sends a frame.
func (s *socket) send(link int, f frame) error {
	to := address(link, f)
	err := error(unix.ENODEV) // closed
	_ = s.raw.Control(func(fd uintptr) {
		err = nil
		if _, _, errno := unix.RawSyscall6(unix.SYS_SENDTO, fd, uintptr(unsafe.Pointer(unsafe.SliceData(f))), uintptr(len(f)),
			unix.MSG_DONTWAIT, uintptr(unsafe.Pointer(&to)), unix.SizeofSockaddrLinklayer); errno != 0 {
			err = errno
		}
	})
	return err
}

// batch are frames that leave with one system call.
type batch struct {
	headers   []mmsg.Header
	vectors   []unix.Iovec
	addresses []unix.RawSockaddrLinklayer
	queries   []*Query
}

func newBatch(n int) *batch {
	return &batch{headers: make([]mmsg.Header, 0, n), vectors: make([]unix.Iovec, n), addresses: make([]unix.RawSockaddrLinklayer, n), queries: make([]*Query, n)}
}

// add puts the answer to a query into the batch, which has room for it.
func (b *batch) add(link int, f frame, q *Query) {
	i := len(b.headers)
	b.queries[i] = q
	b.addresses[i] = address(link, f)
	b.vectors[i].Base = unsafe.SliceData(f)
	b.vectors[i].SetLen(len(f))
	var h mmsg.Header
	h.Name, h.Namelen = (*byte)(unsafe.Pointer(&b.addresses[i])), unix.SizeofSockaddrLinklayer
	h.Iov = &b.vectors[i]
	h.SetIovlen(1)
	b.headers = append(b.headers, h)
}

// send sends the batch, and says of each frame what became of it.
func (b *batch) send(s *socket, sent func(q *Query, err error)) {
	err := s.raw.Control(func(fd uintptr) {
		for i := 0; i < len(b.headers); {
			n, errno := mmsg.Send(fd, b.headers[i:], unix.MSG_DONTWAIT)
			if errno != 0 {
				sent(b.queries[i], errno)
				i++
				continue
			}
			for range n {
				sent(b.queries[i], nil)
				i++
			}
		}
	})
	if err != nil { // closed
		for i := range b.headers {
			sent(b.queries[i], unix.ENODEV)
		}
	}
	b.headers = b.headers[:0]
}
