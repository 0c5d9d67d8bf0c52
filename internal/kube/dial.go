package kube

import (
	"context"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"time"
)

const (
	// These are client-go's defaults.
	dialTimeout = 30 * time.Second
	keepAlive   = 30 * time.Second

	// redialInterval allows for one retransmission of a SYN after 1 s, and a slow round trip.
	redialInterval = 2500 * time.Millisecond
)

// dialer connects to the API server.
//
// On a node that has just booted, a SYN to the ClusterIP can precede kube-proxy's rules. It leaves
// a conntrack entry without DNAT, which its retransmissions follow, so only a new source port gets
// through. The dialer therefore starts again every redialInterval. It stops doing so after its
// first success, so that running nodes send no additional SYNs to an overloaded server.
type dialer struct {
	dial      func(ctx context.Context, network, address string) (net.Conn, error)
	connected atomic.Bool
}

func newDialer() *dialer { return &dialer{dial: (&net.Dialer{KeepAlive: keepAlive}).DialContext} }

// DialContext is like [net.Dialer.DialContext] with a timeout of dialTimeout.
func (d *dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	// A host name is not a ClusterIP, and its lookup can take longer than redialInterval.
	if _, err := netip.ParseAddrPort(address); err != nil || d.connected.Load() {
		return d.dial(ctx, network, address)
	}

	for {
		attempt, cancel := context.WithTimeout(ctx, redialInterval)
		conn, err := d.dial(attempt, network, address)
		cancel()
		if err == nil {
			d.connected.Store(true)
		}
		if !os.IsTimeout(err) || ctx.Err() != nil {
			return conn, err
		}
	}
}
