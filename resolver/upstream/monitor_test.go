package upstream_test

import (
	"context"
	"net"

	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// The tests run with the real health monitor. Package health imports upstream, so only an external
// test file can import it.
func init() { upstream.NewMonitor = newMonitor } //nolint:gochecknoinits // see above

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

func newMonitor(c upstream.Config, dial dialFunc) (upstream.Health, func()) {
	m := health.New(health.Dialing(dial))
	m.Watch(c)
	return m, m.Close
}
