//go:build linux

package server

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/resolver"
)

// Access is what a client may do.
type Access uint8

// The levels of access.
const (
	Deny      Access = iota // drop the datagram, or close the connection
	CacheOnly               // see resolver.Request.CacheOnly
	Allow
)

// Limits are the numbers of TCP connections at which HasCapacity becomes false. Connections that
// arrive nevertheless are served, up to 256 beyond Conns. After that, each new one displaces the
// oldest connection of the client that has the most.
type Limits struct {
	Conns          int
	ConnsPerClient int
}

// Config configures a Server. All functions are optional, and are called concurrently.
type Config struct {
	Limits Limits
	// Readers is the number of UDP sockets per address (SO_REUSEPORT); 0 means 1.
	Readers int
	// ReceiveBuffer is the kernel memory of each UDP socket in bytes; 0 keeps the system's
	// default. With CAP_NET_ADMIN it may exceed net.core.rmem_max.
	ReceiveBuffer int
	// Control is called for each socket before it is bound.
	Control func(fd int) error
	// Admit maps a peer to the client that it stands for and decides its access. It is called for
	// each connection and each query, and may block only for TCP. age is that of the connection, or
	// 0 for UDP. By default every peer is its own client and is allowed.
	Admit func(peer netip.AddrPort, t resolver.Transport, age time.Duration) (client netip.Addr, a Access)
	// Recheck provides [resolver.Request.Recheck] for TCP queries whose access is CacheOnly.
	Recheck func(peer netip.AddrPort, done func(allowed bool))
	// OnCapacity is called when a client, or with the zero address the total, crosses the threshold
	// of HasCapacity in either direction.
	OnCapacity func(client netip.Addr)
}

// Server serves a resolver on a changing set of addresses. It is safe for concurrent use.
type Server struct {
	resolver *resolver.Resolver
	config   Config
	running  sync.WaitGroup // readers, listeners, connections and pending UDP queries

	shutdown   chan struct{}             // closed by Shutdown
	drainUntil atomic.Pointer[time.Time] // set by Shutdown, under mu
	admitting  chan struct{}             // one element per connection that waits for Config.Admit

	sendErrors, rejectedTotal, rejectedClient atomic.Uint64

	mu        sync.Mutex
	bindings  []*binding
	conns     map[*conn]struct{}
	perClient map[netip.Addr]*usage
	accepted  uint64 // connections so far
	backlog   int    // the sum of conn.backlog
	outage    bool   // see SetOutage
}

// New returns a Server without any address.
func New(r *resolver.Resolver, c Config) *Server {
	if c.Admit == nil {
		c.Admit = func(peer netip.AddrPort, _ resolver.Transport, _ time.Duration) (netip.Addr, Access) {
			return peer.Addr(), Allow
		}
	}
	if c.OnCapacity == nil {
		c.OnCapacity = func(netip.Addr) {}
	}
	return &Server{
		resolver:  r,
		config:    c,
		shutdown:  make(chan struct{}),
		admitting: make(chan struct{}, maxBurst),
		conns:     map[*conn]struct{}{},
		perClient: map[netip.Addr]*usage{},
	}
}

// Listen serves addr over UDP and TCP and returns the bound address, which differs only for port
// 0. Errors wrap the errno and name a remedy. After Shutdown the error is net.ErrClosed.
func (s *Server) Listen(ctx context.Context, addr netip.AddrPort) (netip.AddrPort, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.drainUntil.Load() != nil {
		return netip.AddrPort{}, fmt.Errorf("listen on %v: %w", addr, net.ErrClosed)
	}
	b, err := listen(ctx, addr, &s.config)
	if err != nil {
		return netip.AddrPort{}, err
	}
	for _, socket := range b.udp {
		u, err := newUDPReader(s, socket)
		if err != nil {
			b.close()
			return netip.AddrPort{}, listenError("udp", addr, err)
		}
		b.readers = append(b.readers, u)
		s.running.Go(u.run)
	}
	s.running.Go(func() { s.accept(b.tcp) })
	s.bindings = append(s.bindings, b)
	return b.addr, nil
}

// Remove closes the sockets of an address that Listen returned. Established connections stay
// open; pending UDP responses are lost.
func (s *Server) Remove(addr netip.AddrPort) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.IndexFunc(s.bindings, func(b *binding) bool { return b.addr == addr }); i >= 0 {
		s.bindings[i].close()
		s.bindings = slices.Delete(s.bindings, i, i+1)
	}
}

// HasCapacity reports whether more connections from client should be directed here. For the zero
// address it considers only the total.
func (s *Server) HasCapacity(client netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.withinTotalLocked() && s.withinShareLocked(client)
}

// SetOutage says whether the server that takes the excess connections is failing. HasCapacity then
// ignores [Limits.Conns], so that new connections displace those of the largest client instead of
// failing there.
func (s *Server) SetOutage(outage bool) {
	s.account(netip.Addr{}, func() { s.outage = outage })
}

func (s *Server) withinTotalLocked() bool { return s.outage || len(s.conns) < s.config.Limits.Conns }

func (s *Server) withinShareLocked(client netip.Addr) bool {
	conns := 0
	if u := s.perClient[client]; u != nil {
		conns = u.conns
	}
	return conns < s.config.Limits.ConnsPerClient
}

// account runs change under the lock, and then reports the thresholds that it crossed.
func (s *Server) account(client netip.Addr, change func()) {
	headroom := func() (total, own bool) {
		return s.withinTotalLocked(), s.withinShareLocked(client)
	}
	s.mu.Lock()
	totalBefore, ownBefore := headroom()
	change()
	total, own := headroom()
	s.mu.Unlock()

	if total != totalBefore {
		s.config.OnCapacity(netip.Addr{})
	}
	if own != ownBefore {
		s.config.OnCapacity(client)
	}
}

// CloseClient closes a client's connections without answering their pending queries.
func (s *Server) CloseClient(client netip.Addr) {
	s.eachConn(func(c *conn) {
		if c.client == client {
			c.close()
		}
	})
}

func (s *Server) eachConn(f func(*conn)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		f(c)
	}
}

// drainGrace is how long Shutdown keeps accepting and reading TCP. A client that has just
// connected has not sent its query yet, and glibc does not retry when the connection closes.
const drainGrace = 100 * time.Millisecond

// Shutdown stops reading, answers the queries already received and closes all sockets. If ctx
// ends first, it calls [resolver.Resolver.FailPending], allows 100 ms for those responses and
// returns ctx's error. Call it before shutting down the resolver.
func (s *Server) Shutdown(ctx context.Context) (err error) {
	until := time.Now().Add(drainGrace)
	s.mu.Lock()
	if previous := s.drainUntil.Swap(&until); previous == nil {
		close(s.shutdown)
	}
	bindings := s.bindings
	s.bindings = nil
	s.mu.Unlock()

	for _, b := range bindings {
		_ = b.tcp.SetDeadline(until)
		for _, socket := range b.udp {
			_ = socket.SetReadDeadline(time.Now()) // the reader empties the queue and returns
		}
	}
	s.eachConn(func(c *conn) { _ = c.socket.SetReadDeadline(until) })

	done := make(chan struct{})
	go func() {
		s.running.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-ctx.Done():
		err = ctx.Err()
		s.abort(done)
	}
	for _, b := range bindings {
		b.close()
	}
	return err
}

// abort ends the remaining work. It repeats because readers may still be adding queries.
func (s *Server) abort(done <-chan struct{}) {
	for {
		s.resolver.FailPending()
		select {
		case <-done:
			return
		case <-time.After(drainGrace):
			s.eachConn((*conn).close)
		}
	}
}

// Delay returns how far the Server is behind: the longest time for which a UDP socket has been
// serving its current batch, or has been more than half full. It grows while the resolver blocks,
// and under a load that is about to cost other clients their queries.
func (s *Server) Delay() (delay time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range s.bindings {
		for _, u := range b.readers {
			if since := u.busySince.Load(); since != 0 {
				delay = max(delay, time.Since(u.started)-time.Duration(since))
			}
		}
	}
	return delay
}

// Stats holds the Server's counters and gauges.
type Stats struct {
	Conns          int    // open TCP connections
	RejectedTotal  uint64 // displaced connections of clients within Limits.ConnsPerClient
	RejectedClient uint64 // displaced connections of clients beyond it
	SendErrors     uint64 // responses that could not be written
	Drops          []SocketDrops
}

// SocketDrops counts the datagrams that overflowed the receive buffers of an address.
type SocketDrops struct {
	Address string
	Drops   uint64
}

// Stats returns the current values.
func (s *Server) Stats() Stats {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := Stats{
		Conns:          len(s.conns),
		RejectedTotal:  s.rejectedTotal.Load(),
		RejectedClient: s.rejectedClient.Load(),
		SendErrors:     s.sendErrors.Load(),
	}
	for _, b := range s.bindings {
		st.Drops = append(st.Drops, b.drops())
	}
	return st
}
