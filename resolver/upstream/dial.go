package upstream

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"

	"github.com/miekg/dns"
)

// tcpReceiveBuffer limits the kernel memory of a connection, which is charged to our cgroup.
// Hundreds of 64 KiB responses may be in flight. The kernel doubles the value.
const tcpReceiveBuffer = 8 << 10

func (p *path) dial(ctx context.Context) (net.Conn, error) {
	return p.f.config.dial(ctx, p.transport.String(), p.addr.String())
}

// dial opens a connected socket. Linux gives each UDP socket a random ephemeral port.
func (f *Forwarder) dial(ctx context.Context, network, address string) (net.Conn, error) {
	d := net.Dialer{Control: f.config.Control, KeepAlive: -1}
	if network == "tcp" {
		d.Control = f.controlTCP
	}
	return d.DialContext(ctx, network, address)
}

func (f *Forwarder) controlTCP(network, address string, c syscall.RawConn) error {
	var optErr error
	err := c.Control(func(fd uintptr) {
		s := int(fd) //nolint:gosec // a file descriptor
		optErr = errors.Join(
			syscall.SetsockoptInt(s, syscall.SOL_SOCKET, syscall.SO_RCVBUF, tcpReceiveBuffer),
			// Close with a reset. TIME_WAIT would hold the port for 60 s and the conntrack entry for 120 s.
			syscall.SetsockoptLinger(s, syscall.SOL_SOCKET, syscall.SO_LINGER, &syscall.Linger{Onoff: 1}))
	})
	if err = errors.Join(err, optErr); err != nil || f.config.Control == nil {
		return err
	}
	return f.config.Control(network, address, c)
}

// roundTripTCP sends a query and returns the next message on the connection.
func roundTripTCP(conn net.Conn, query []byte, timeout time.Duration) ([]byte, error) {
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	framed := dns.Conn{Conn: conn}
	if _, err := framed.Write(query); err != nil {
		return nil, err
	}
	return framed.ReadMsgHeader(nil)
}
