package resolver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// Forwarder answers questions that the cache cannot. Exchange returns an
// answer to exactly this question or an error, within its own total deadline.
type Forwarder interface {
	Exchange(ctx context.Context, q upstream.Query) (upstream.Response, error)
}

// Limits bound what is held for clients.
type Limits struct {
	InFlight          int // questions under way
	InFlightPerClient int // queries of one client address that wait, once half of InFlight is taken
	Conns             int // TCP connections
	ConnsPerClient    int // of one client address
}

// Settings are all that a configuration and the state of the cluster decide about
// answers. They do not change: Use has others take their place.
type Settings struct {
	Forwarder   Forwarder
	CachePolicy cache.Policy
	Limits      Limits
	StaleAfter  time.Duration // how long a client waits before it gets a stale answer; 1.2 s
	Prefetch    bool
	Search      *Search // nil: nothing is known of search lists
	// AAAAZone, a folded wire-form name, keeps IPv6 addresses to the names
	// at and below it: others have none, and nobody is asked. nil: all names
	// may have them.
	AAAAZone []byte
}

// down reports whether the servers for a name are known not to answer.
func (s *Settings) down(name []byte) bool {
	f, ok := s.Forwarder.(interface{ Down(name []byte) bool })
	return ok && f.Down(name)
}

func (s *Settings) validate() error {
	if s.Forwarder == nil {
		return errors.New("resolver: no Forwarder")
	}
	for name, n := range map[string]int{
		"InFlight": s.Limits.InFlight, "InFlightPerClient": s.Limits.InFlightPerClient,
		"Conns": s.Limits.Conns, "ConnsPerClient": s.Limits.ConnsPerClient,
	} {
		if n < 1 {
			return fmt.Errorf("resolver: Limits.%s is %d, must be at least 1", name, n)
		}
	}
	if s.StaleAfter <= 0 {
		return fmt.Errorf("resolver: StaleAfter is %v, must be positive", s.StaleAfter)
	}
	return nil
}

// Resolver answers queries, from sockets and from taps.
type Resolver struct {
	cache    *cache.Cache
	settings atomic.Pointer[Settings]
	draining atomic.Bool
	observer atomic.Pointer[observer]

	inflight inflightTable
	ahead    atomic.Uint64 // questions asked before their clients did
	buffers  sync.Pool     // *[]byte, for answers of inflight questions

	// ctx ends inflight questions that Shutdown will not wait for.
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup // readers, connections and inflight questions

	missCounters counters // of inflight questions
	tcpCounters  counters // of TCP connections

	mu         sync.Mutex
	endpoints  []*Endpoint
	readers    []*udpReader // of all endpoints
	conns      map[net.Conn]netip.Addr
	taps       []*tapReader
	closedTaps Stats // what taps had counted that are closed
}

// New returns a Resolver that serves nothing yet.
func New(c *cache.Cache, s Settings) (*Resolver, error) {
	r := &Resolver{cache: c, conns: map[net.Conn]netip.Addr{}}
	if err := r.Use(s); err != nil {
		return nil, err
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.closedTaps.Duration = Histogram{Bounds: durationBounds[:], Counts: make([]uint64, len(durationBounds)+1)}
	r.inflight.byKey = map[string]*inflight{}
	r.inflight.perClient = map[netip.Addr]int{}
	r.buffers.New = func() any { b := make([]byte, 0, 2048); return &b }
	return r, nil
}

// Use answers all queries to come by these settings. Questions under way end by those with
// which they began.
func (r *Resolver) Use(s Settings) error {
	if err := s.validate(); err != nil {
		return err
	}
	r.settings.Store(&s)
	return nil
}

// Serve starts to serve the endpoint, whose sockets are the resolver's from now on.
func (r *Resolver) Serve(ep *Endpoint) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.draining.Load() {
		return fmt.Errorf("serve %v: %w", ep.Addr, net.ErrClosed)
	}
	for _, conn := range ep.UDP {
		u, err := newUDPReader(r, conn)
		if err != nil {
			return fmt.Errorf("serve %v: %w", ep.Addr, err)
		}
		r.readers = append(r.readers, u)
		r.running.Go(u.run)
	}
	r.endpoints = append(r.endpoints, ep)
	r.running.Go(func() { r.accept(ep.TCP) })
	return nil
}

// Shutdown takes no new queries, answers those that had been received, and closes all
// sockets. When ctx ends first, what is still waiting is answered SERVFAIL, TCP connections
// are cut, and the context's error returned.
func (r *Resolver) Shutdown(ctx context.Context) error {
	past := time.Unix(1, 0)
	r.mu.Lock()
	r.draining.Store(true)
	for _, ep := range r.endpoints {
		_ = ep.TCP.Close()
		for _, conn := range ep.UDP {
			_ = conn.SetReadDeadline(past) // wakes the reader, which empties the queue
		}
	}
	for conn := range r.conns {
		_ = conn.SetReadDeadline(past)
	}
	r.mu.Unlock()
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.running.Wait()
	}()
	var err error
	select {
	case <-done:
	case <-ctx.Done():
		err = ctx.Err()
		r.cancel()
		r.mu.Lock()
		for conn := range r.conns {
			_ = conn.Close()
		}
		r.mu.Unlock()
		<-done
	}
	r.cancel()
	for _, ep := range r.endpoints {
		_ = ep.Close()
	}
	return err
}

// Forget drops what is cached about the names, in folded wire form, for which about returns
// true, also in the kernel. Questions under way may still bring answers that were asked for
// before.
func (r *Resolver) Forget(about func(name string) bool) {
	r.cache.Invalidate(about)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, u := range r.taps {
		u.t.Forget(about)
	}
}

// Stats returns the counters, summed over all goroutines, and the state.
func (r *Resolver) Stats() Stats {
	r.mu.Lock()
	s := r.closedTaps
	s.Duration.Counts = slices.Clone(s.Duration.Counts)
	for _, u := range r.readers {
		s.add(&u.c)
	}
	for _, ep := range r.endpoints {
		s.Drops = append(s.Drops, ep.drops())
	}
	for _, u := range r.taps {
		u.count(&s)
	}
	s.Conns = len(r.conns)
	r.mu.Unlock()
	s.add(&r.missCounters)
	s.add(&r.tcpCounters)
	s.Ahead = r.ahead.Load()
	r.inflight.mu.Lock()
	defer r.inflight.mu.Unlock()
	s.InFlight, s.Waiters = len(r.inflight.byKey), r.inflight.waiters
	return s
}
