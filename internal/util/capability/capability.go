//go:build linux

package capability

import (
	"fmt"
	"math/bits"
	"runtime"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Set has one bit for each capability.
type Set uint64

// The capabilities that dnsguard can use.
const (
	NetBindService Set = 1 << unix.CAP_NET_BIND_SERVICE
	NetAdmin       Set = 1 << unix.CAP_NET_ADMIN
	NetRaw         Set = 1 << unix.CAP_NET_RAW
	SysAdmin       Set = 1 << unix.CAP_SYS_ADMIN
	SysResource    Set = 1 << unix.CAP_SYS_RESOURCE
	Perfmon        Set = 1 << unix.CAP_PERFMON
	BPF            Set = 1 << unix.CAP_BPF
)

// String lists the capabilities as a securityContext names them, and counts those without a
// constant.
func (s Set) String() string {
	var names []string
	for _, known := range []struct {
		Set
		name string
	}{
		{BPF, "BPF"},
		{NetAdmin, "NET_ADMIN"},
		{NetBindService, "NET_BIND_SERVICE"},
		{NetRaw, "NET_RAW"},
		{Perfmon, "PERFMON"},
		{SysAdmin, "SYS_ADMIN"},
		{SysResource, "SYS_RESOURCE"},
	} {
		if s&known.Set != 0 {
			names = append(names, known.name)
			s &^= known.Set
		}
	}
	switch {
	case s != 0:
		names = append(names, fmt.Sprint(bits.OnesCount64(uint64(s)), " others"))
	case names == nil:
		return "none"
	}
	return strings.Join(names, ", ")
}

// Permitted returns the capabilities that the process can use.
func Permitted() Set {
	permitted, _ := get()
	return permitted
}

// Raise makes all permitted capabilities effective. The image's binary has file capabilities
// without the effective bit, so a user other than root starts with none in effect.
func Raise() error {
	permitted, effective := get()
	if effective == permitted {
		return nil
	}
	if err := set(syscall.AllThreadsSyscall, permitted, permitted); err != nil {
		return fmt.Errorf("enable the capabilities %v: %w", permitted, err)
	}
	return nil
}

// Limit drops all capabilities but keep, for good: executing a program does not restore them, even
// for root.
func Limit(keep Set) error {
	keep &= Permitted()
	if _, _, errno := syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0, 0); errno != 0 {
		return fmt.Errorf("set no_new_privs: %w", errno)
	}
	if err := set(syscall.AllThreadsSyscall, keep, keep); err != nil {
		return fmt.Errorf("drop capabilities: %w", err)
	}
	return nil
}

// Try returns the result of calling f with no effective capability but those in s. Goroutines that
// f starts are not restricted. It must not run concurrently with Limit.
func Try(s Set, f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	permitted, effective := get()
	if err := set(syscall.RawSyscall, permitted, s&permitted); err != nil {
		return fmt.Errorf("disable capabilities: %w", err)
	}
	defer func() { _ = set(syscall.RawSyscall, permitted, effective) }() // a subset of permitted
	return f()
}

func get() (permitted, effective Set) {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData       // the low and the high 32 bits
	_ = unix.Capget(&header, &data[0]) // cannot fail for the calling thread

	permitted = Set(data[1].Permitted)<<32 | Set(data[0].Permitted)
	effective = Set(data[1].Effective)<<32 | Set(data[0].Effective)
	return permitted, effective
}

// set calls capset(2). It clears the inheritable capabilities, and with them the ambient ones.
func set(call func(trap, a1, a2, a3 uintptr) (r1, r2 uintptr, err syscall.Errno), permitted, effective Set) error {
	header := &unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	data := &[2]unix.CapUserData{
		{Permitted: uint32(permitted), Effective: uint32(effective)},
		{Permitted: uint32(permitted >> 32), Effective: uint32(effective >> 32)},
	}
	// The compiler keeps pointers valid only in direct calls of the syscall functions.
	var pinner runtime.Pinner
	pinner.Pin(header)
	pinner.Pin(data)
	defer pinner.Unpin()

	_, _, errno := call(unix.SYS_CAPSET, uintptr(unsafe.Pointer(header)), uintptr(unsafe.Pointer(data)), 0)
	if errno != 0 {
		return errno
	}
	return nil
}
