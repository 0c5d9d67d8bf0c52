//go:build linux

package mmsg

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// Header is struct mmsghdr. The kernel sets Len to the number of bytes received or sent.
type Header struct {
	unix.Msghdr
	Len uint32
}

// Send sends the datagrams in headers, which must not be empty, and returns how many were sent.
// It returns an error only if the first one failed.
func Send(fd uintptr, headers []Header) (int, unix.Errno) {
	return call(unix.SYS_SENDMMSG, fd, headers)
}

func call(trap, fd uintptr, headers []Header) (int, unix.Errno) {
	for {
		n, _, errno := unix.RawSyscall6(trap, fd, uintptr(unsafe.Pointer(unsafe.SliceData(headers))),
			uintptr(len(headers)), unix.MSG_DONTWAIT, 0, 0)
		switch errno {
		case 0:
			return int(n), 0
		case unix.EINTR:
		default:
			return 0, errno
		}
	}
}
