package upstream

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"syscall"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// Config says whom to ask and how patiently. The functions may be nil, and must not block.
type Config struct {
	Routes   []Route // the longest zone wins
	Timeouts Timeouts
	Budget   Budget
	// Control is called on each new socket before it is connected (net.Dialer.Control): for
	// socket marks.
	Control func(network, address string, c syscall.RawConn) error
	// OnHealth is told when a server stops or resumes answering over a transport.
	OnHealth func(PathHealth)
	// OnSick is told of error answers to questions that the same address, a balanced one, answered
	// when it was asked again.
	OnSick func(Sick)

	// dial makes the sockets, within the time: the seam for tests. See sockets.dial.
	dial func(t Transport, server netip.AddrPort, newPort bool, until time.Time) (socket, error)
}

// Sick is an error answer over UDP. The connection tracker knows which endpoint gave it.
type Sick struct {
	Local, Server netip.AddrPort
	Rcode         uint16
}

// Route sends the questions for some zones to some servers.
type Route struct {
	Zones []string // presentation form; "." is every name
	// Servers are asked in order, as resolv.conf(5) has it: the next gets only what the ones
	// before leave unanswered. At most 64.
	Servers  []Server
	Protocol Protocol
}

// Server is one server.
type Server struct {
	Addr netip.AddrPort
	// Balanced: several endpoints answer under the address, and each new port may lead
	// to another, as behind a ClusterIP.
	Balanced bool
	// Domain, in wire form, is one that the server knows by itself. It is asked for that, too, when it seems to be
	// dead: others that it asks may be. Empty: none is known.
	Domain string
}

// Protocol says over which transports a route's servers are asked.
type Protocol uint8

// The protocols.
const (
	Auto    Protocol = iota // UDP, and TCP where an answer is truncated or UDP goes unanswered
	UDPOnly                 // a truncated answer becomes an Error with reason Truncated
	TCPOnly
)

// Timeouts say what happens while no answer comes.
type Timeouts struct {
	Hedge time.Duration // after each query: the same server is asked again; 0: about three smoothed round trips
	Retry time.Duration // after the first query: the next server is asked, or TCP; 0: 700 ms
	Total time.Duration // after the call of Exchange: it gives up; 0: 1.5 s
}

const (
	defaultRetry = 700 * time.Millisecond
	defaultTotal = 1500 * time.Millisecond
	maxServers   = 64 // an exchange keeps them in one word
)

// Budget says how many questions may be asked again, in per cent of a route's questions; both
// together no more than the larger of the two. Those that help earn others. Zero is none.
type Budget struct {
	Hedge int
	Retry int
}

// newRoutes makes the routes, and the servers, which they share.
func (f *Forwarder) newRoutes() error {
	for i, c := range f.config.Routes {
		if len(c.Servers) == 0 || len(c.Servers) > maxServers {
			return fmt.Errorf("route %d: %d servers, want 1 to %d", i, len(c.Servers), maxServers)
		}
		r := &route{protocol: c.Protocol, budget: newBudget(f.config.Budget), young: make(chan struct{}, maxYoung)}
		f.all = append(f.all, r)
		for _, s := range c.Servers {
			srv := f.servers[s.Addr]
			if srv == nil {
				srv = &server{f: f, addr: s.Addr}
				f.servers[s.Addr] = srv
			}
			srv.balanced, srv.domain = srv.balanced || s.Balanced, cmp.Or(srv.domain, s.Domain)
			r.servers = append(r.servers, srv)
		}
		for _, zone := range c.Zones {
			name, err := dnswire.ParseName(zone)
			if err == nil && f.routes[string(name)] != nil {
				err = errors.New("two routes")
			}
			if err != nil {
				return fmt.Errorf("route %d: zone %q: %w", i, zone, err)
			}
			f.routes[string(name)] = r
		}
	}
	return nil
}
