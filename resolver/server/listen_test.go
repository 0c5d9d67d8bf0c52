//go:build linux

package server

import (
	"net/netip"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
)

// option reads an option of a socket.
func option(t *testing.T, c syscall.Conn, level, name int) int {
	t.Helper()
	raw, err := c.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var value int
	cerr := raw.Control(func(fd uintptr) { value, err = unix.GetsockoptInt(int(fd), level, name) })
	if cerr != nil || err != nil {
		t.Fatalf("option %d of level %d: %v, %v", name, level, cerr, err)
	}
	return value
}

func TestListenOptions(t *testing.T) {
	for _, addr := range []string{"127.0.0.1:0", "[::1]:0"} {
		t.Run(addr, func(t *testing.T) {
			hostenv.RequireAddr(t, netip.MustParseAddrPort(addr).Addr())
			bound, err := listen(t.Context(), netip.MustParseAddrPort(addr), &Config{Readers: 2, ReceiveBuffer: 1 << 16})
			if err != nil {
				t.Fatal(err)
			}
			defer bound.close()
			level, pmtu, omit := unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_OMIT
			if bound.addr.Addr().Is6() {
				level, pmtu, omit = unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_OMIT
			}
			for _, c := range bound.udp {
				if got := option(t, c, level, pmtu); got != omit {
					t.Errorf("UDP: path MTU discovery is %d, want OMIT (%d)", got, omit)
				}
				if got := option(t, c, unix.SOL_SOCKET, unix.SO_RCVBUF); got != 1<<16 {
					t.Errorf("UDP: receive buffer of %d bytes, want %d", got, 1<<16)
				}
				if got := option(t, c, unix.SOL_SOCKET, unix.SO_REUSEPORT); got != 1 {
					t.Error("UDP: the address is not shared")
				}
			}
			l := bound.tcp
			// Multipath TCP is protocol 262.
			if got := option(t, l, unix.SOL_SOCKET, unix.SO_PROTOCOL); got != unix.IPPROTO_TCP {
				t.Errorf("TCP: protocol %d, want plain TCP (%d)", got, unix.IPPROTO_TCP)
			}
			dial(t, "tcp", bound.addr)
			c, err := l.AcceptTCP()
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			if r, s := option(t, c, unix.SOL_SOCKET, unix.SO_RCVBUF), option(t, c, unix.SOL_SOCKET, unix.SO_SNDBUF); r != connReceiveBuffer || s != connSendBuffer {
				t.Errorf("TCP: buffers of %d and %d bytes, want %d and %d", r, s, connReceiveBuffer, connSendBuffer)
			}
			if got := option(t, c, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT); got != int(userTimeout.Milliseconds()) {
				t.Errorf("TCP: user timeout of %d ms, want %v", got, userTimeout)
			}
		})
	}
}
