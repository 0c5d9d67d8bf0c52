package upstream

import (
	"errors"
	"net"
	"net/netip"
	"syscall"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
)

// TestClosedPort needs 127.0.0.2, which is not a local address on macOS.
func TestClosedPort(t *testing.T) {
	closed := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), listen(t, respond).Port())
	hostenv.RequireRefused(t, closed)
	_, err := mustNew(t, loopbackConfig(closed)).Exchange(t.Context(), query(external))
	if e, ok := errors.AsType[*Error](err); !ok || e.Reason != Network || !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("got %v, want ECONNREFUSED", err)
	}
}

// A connection must hold little kernel memory, and leave nothing in TIME_WAIT.
func TestTCPSocketOptions(t *testing.T) {
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	conn, err := new(Forwarder).dial(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	peer, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()

	if got := receiveBuffer(t, conn.(syscall.Conn)); got != 2*tcpReceiveBuffer {
		t.Errorf("the receive buffer has %d bytes, want %d", got, 2*tcpReceiveBuffer)
	}
	_ = conn.Close()
	if _, err := peer.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the server read %v, want a reset", err)
	}
}

func receiveBuffer(t *testing.T, conn syscall.Conn) (size int) {
	t.Helper()
	raw, err := conn.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	controlErr := raw.Control(func(fd uintptr) {
		size, err = syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF)
	})
	if err := errors.Join(controlErr, err); err != nil {
		t.Fatal(err)
	}
	return size
}
