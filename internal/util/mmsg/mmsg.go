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

// Recv receives up to len(headers) datagrams and returns their number. With MSG_DONTWAIT it returns
// EAGAIN if there are none. The kernel overwrites the lengths and flags of the headers it fills.
func Recv(fd uintptr, headers []Header, flags int) (int, unix.Errno) {
	return call(unix.SYS_RECVMMSG, fd, headers, flags)
}

// Send sends the datagrams in headers, which must not be empty, and returns how many were sent.
// It returns an error only if the first one failed.
func Send(fd uintptr, headers []Header, flags int) (int, unix.Errno) {
	return call(unix.SYS_SENDMMSG, fd, headers, flags)
}

func call(trap, fd uintptr, headers []Header, flags int) (int, unix.Errno) {
	for {
		n, _, errno := unix.RawSyscall6(trap, fd, uintptr(unsafe.Pointer(unsafe.SliceData(headers))),
			uintptr(len(headers)), uintptr(flags), 0, 0)
		switch errno {
		case 0:
			return int(n), 0
		case unix.EINTR:
		default:
			return 0, errno
		}
	}
}
