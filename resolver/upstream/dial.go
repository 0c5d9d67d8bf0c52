package upstream

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"syscall"
)

// tcpReceiveBuffer limits the kernel memory of a connection, which is charged to our cgroup.
// Hundreds of 64 KiB responses may be in flight. The kernel doubles the value.
const tcpReceiveBuffer = 8 << 10

func (p *path) dial(ctx context.Context) (net.Conn, error) {
	return p.server.f.config.dial(ctx, p.Transport.String(), p.Addr.String())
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
		s := int(fd)
		optErr = errors.Join(
			syscall.SetsockoptInt(s, syscall.SOL_SOCKET, syscall.SO_RCVBUF, tcpReceiveBuffer),
			// Close with a reset. TIME_WAIT would hold the port for 60 s and the conntrack entry
			// for 120 s.
			syscall.SetsockoptLinger(s, syscall.SOL_SOCKET, syscall.SO_LINGER, &syscall.Linger{Onoff: 1}))
	})
	if err := errors.Join(err, optErr); err != nil {
		return err
	}
	if f.config.Control == nil {
		return nil
	}
	return f.config.Control(network, address, c)
}

// writeFrame writes a message with its length, as it is sent over TCP (RFC 1035 section 4.2.2).
func writeFrame(w io.Writer, msg []byte) error {
	length := binary.BigEndian.AppendUint16(nil, uint16(len(msg)))
	_, err := w.Write(append(length, msg...))
	return err
}

func readFrame(r io.Reader) ([]byte, error) {
	var length [2]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return nil, err
	}
	msg := make([]byte, binary.BigEndian.Uint16(length[:]))
	_, err := io.ReadFull(r, msg)
	return msg, err
}
