package upstream

import (
	"context"
	"net"
	"net/netip"
	"syscall"
	"time"
)

// Config configures a [Forwarder]. The callbacks may be nil. They are called concurrently and must
// not block.
type Config struct {
	Routes []Route // the longest matching zone wins
	// ClusterDomain is the zone that the DNS Service answers from memory. It is required if a
	// server is marked as the Service.
	ClusterDomain string
	Timeouts      Timeouts
	Budget        Budget

	// Control is called for each socket before it is connected, as in [net.Dialer].
	Control func(network, address string, c syscall.RawConn) error
	// OnHealth is called when the health of a path has changed.
	OnHealth func(HealthChange)

	dial func(ctx context.Context, network, address string) (net.Conn, error) // replaced by tests
}

// Route sends the queries for some zones to a list of servers.
type Route struct {
	Zones []string // as text; "." matches every name
	// Servers are tried in order, as in resolv.conf(5), so an internal resolver may be followed by a
	// public one.
	Servers  []Server
	Protocol Protocol
}

// Server is the address of a DNS server.
type Server struct {
	Addr netip.AddrPort
	// Service marks a ClusterIP of the DNS Service, where each new flow may reach another endpoint.
	// The ClusterIPs of a dual-stack Service count as one server.
	Service bool
}

// Protocol restricts the transports of a route.
type Protocol uint8

// The protocols.
const (
	Auto    Protocol = iota // TCP for cluster names, UDP for others; each falls back to the other
	UDPOnly                 // a truncated response is an error
	TCPOnly
)

func (p Protocol) allows(t Transport) bool { return p == Auto || (p == TCPOnly) == (t == TCP) }

// Transport is UDP or TCP.
type Transport uint8

// The transports.
const (
	UDP Transport = iota
	TCP
)

// String returns "udp" or "tcp".
func (t Transport) String() string { return [...]string{"udp", "tcp"}[t] }

func (t Transport) other() Transport { return TCP - t }

// Timeouts control an unanswered query. Zero selects the default.
type Timeouts struct {
	// Hedge is the wait before trying another endpoint of the Service. By default it follows the
	// round-trip time, between 50 and 250 ms.
	Hedge time.Duration
	// Retry is the wait before checking the server's health and trying the next one. Default: 700 ms.
	Retry time.Duration
	// Total limits the exchange. Default: 5 s, the timeout of glibc and musl.
	Total time.Duration
}

const (
	defaultRetry = 700 * time.Millisecond
	defaultTotal = 5 * time.Second
)

// Budget limits unsuccessful hedges and retries, in percent of each client's queries. Zero disables them.
type Budget struct {
	Hedge int
	Retry int
}
