//go:build linux

package datapath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// sendBufferSize is large because frames are charged to the socket while they wait in a backlog
// queue.
const sendBufferSize = 4 << 20

// socket is a send-only packet socket.
type socket struct {
	file   *os.File
	raw    syscall.RawConn
	marked bool
}

// newSocket returns a socket whose frames reach the ingress program with mark. With mark 0 they
// skip the programs and go straight to the pod.
func newSocket(mark programMark) (*socket, error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0) // protocol 0 receives nothing
	if err != nil {
		return nil, fmt.Errorf("open a packet socket: %w", err)
	}
	s := &socket{file: os.NewFile(uintptr(fd), "packet"), marked: mark != 0}
	if s.marked {
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, int(mark+programMarkMARK_PENDING))
	} else {
		err = unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_QDISC_BYPASS, 1)
	}
	if err == nil {
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, sendBufferSize)
	}
	if err == nil {
		s.raw, err = s.file.SyscallConn()
	}
	if err != nil {
		_ = s.file.Close()
		return nil, fmt.Errorf("configure a packet socket: %w", err)
	}
	return s, nil
}

// send transmits a frame without blocking. A raw system call avoids waking the runtime's monitor
// thread, which costs more than the call at low query rates.
func (s *socket) send(ifindex int, f frame) error {
	var sendErr error
	err := s.raw.Control(func(fd uintptr) {
		to := unix.RawSockaddrLinklayer{
			Family:   unix.AF_PACKET,
			Protocol: binary.NativeEndian.Uint16(f[ethType:]), // stays in network byte order
			Ifindex:  int32(ifindex),
		}
		_, _, errno := unix.RawSyscall6(unix.SYS_SENDTO, fd,
			uintptr(unsafe.Pointer(unsafe.SliceData(f))), uintptr(len(f)),
			unix.MSG_DONTWAIT,
			uintptr(unsafe.Pointer(&to)), unix.SizeofSockaddrLinklayer)
		if errno != 0 {
			sendErr = errno
		}
	})
	if err != nil {
		return err
	}
	if s.marked && errors.Is(sendErr, unix.ENOBUFS) {
		return nil // the egress program has injected a clone, and dropped the original
	}
	return sendErr
}
