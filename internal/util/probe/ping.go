package probe

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

const (
	pingTimeout = 500 * time.Millisecond
	// One lost packet, or a pause of this process, does not fail a ping.
	pingAttempts = 3
)

// Ping tests the network path to a DNS server over "udp" or "tcp", for at most 1.5 s.
// It sends a header without a question, which servers answer with FORMERR without
// resolving or counting anything. The error's text is the same for the same cause.
func Ping(ctx context.Context, d *net.Dialer, network string, server netip.AddrPort) error {
	var err error
	for range pingAttempts {
		err = pingOnce(ctx, d, network, server)
		if err == nil {
			return nil
		}
	}

	err = cause(err)
	if os.IsTimeout(err) {
		err = os.ErrDeadlineExceeded
	}
	return fmt.Errorf("%s %v: %w", network, server, err)
}

func pingOnce(ctx context.Context, d *net.Dialer, network string, server netip.AddrPort) error {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	c, err := d.DialContext(ctx, network, server.String())
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Now()) })
	defer stop()

	message := make([]byte, dnswire.HeaderLen)
	if network == "tcp" {
		message = append([]byte{0, dnswire.HeaderLen}, message...)
	}
	if _, err := c.Write(message); err != nil {
		return err
	}
	_, err = c.Read(message)
	return err
}
