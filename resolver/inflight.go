package resolver

import (
	"bytes"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// flight is one upstream query and the client queries that wait for it.
type flight struct {
	key       []byte
	query     upstream.Query // its Client is charged until the flight ends
	settings  *Settings
	prefetch  bool          // refreshes an entry that is still fresh
	since     *invalidation // the latest invalidation when the flight started
	started   time.Time
	throttled bool // its Client was throttled when it started

	// Guarded by flightTable.mu.
	waiters []*query
	starter *query // the waiter that is covered by the flight's own charge
	overdue bool   // the stale timer has fired
}

func newFlight(s *Settings, key []byte, q upstream.Query) *flight {
	key = bytes.Clone(key)
	q.Name = key[:len(q.Name):len(q.Name)]
	q.External = s.isExternal(q.Name)
	return &flight{key: key, query: q, settings: s, started: time.Now()}
}

// flightKey identifies the queries that may share a flight. Those over TCP and UDP do not, because
// only one of the two may work behind CoreDNS.
type flightKey struct {
	key string
	tcp bool
}

func (f *flight) id() flightKey { return flightKey{string(f.key), f.query.TCP} }

// joinTime is how long a flight can be joined. A later query may be a retransmission, which would
// have reached kube-dns without dnsguard, so it starts a flight of its own. The shortest timeout of
// glibc is 1 s.
const joinTime = 900 * time.Millisecond

// invalidation is a call to Invalidate, in a list from older to newer. A flight checks its result
// against the calls made since it started, because CNAME targets are not known any earlier.
// Elements become garbage when the flights that precede them end.
type invalidation struct {
	match func(name string) bool
	next  *invalidation
}

// invalidated reports whether name has been invalidated since the flight started. The caller holds
// Resolver.storeMu.
func (f *flight) invalidated(name string) bool {
	for i := f.since.next; i != nil; i = i.next {
		if i.match(name) {
			return true
		}
	}
	return false
}

// flightTable tracks flights and enforces Limits.
type flightTable struct {
	mu       sync.Mutex
	all      map[*flight]struct{}
	joinable map[flightKey]*flight
	charged  map[netip.Addr]int // slots in use by client: flights started plus flights joined
	waiters  int
	latest   *invalidation
	closed   bool
}

// waitersPerFlight bounds all waiters at this multiple of Limits.InFlight. A waiter costs no
// upstream query, but about 0.5 KiB of memory.
const waitersPerFlight = 8

// admitLocked decides whether a client's query may start a flight, or join one. A client may
// exceed its share while the table is less than half full, because a proxy legitimately resolves
// hundreds of names at startup. The other half is reserved for clients within their share.
func (t *flightTable) admitLocked(l Limits, client netip.Addr, start bool) (Shed, bool) {
	maxWaiters := l.InFlight * waitersPerFlight
	switch {
	case start && len(t.all) >= l.InFlight:
		return ShedInFlight, false
	case t.waiters >= maxWaiters:
		return ShedWaiters, false
	case t.charged[client] >= l.InFlightPerClient && (start && len(t.all) >= l.InFlight/2 || t.waiters >= maxWaiters/2):
		return ShedClient, false
	}
	return 0, true
}

func (t *flightTable) throttledLocked(s *Settings, client netip.Addr) bool {
	return s.Forwarder.Throttled(client, t.charged[client])
}

func (t *flightTable) throttled(s *Settings, client netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.throttledLocked(s, client)
}

func (t *flightTable) releaseLocked(client netip.Addr) {
	if t.charged[client]--; t.charged[client] == 0 {
		delete(t.charged, client)
	}
}

// takeLocked removes and returns the waiters of a flight that match, or all if match is nil.
func (t *flightTable) takeLocked(f *flight, match func(*query) bool) (taken []*query) {
	f.waiters = slices.DeleteFunc(f.waiters, func(q *query) bool {
		if match != nil && !match(q) {
			return false
		}
		if q == f.starter {
			f.starter = nil
		} else {
			t.releaseLocked(q.Client)
		}
		taken = append(taken, q)
		return true
	})
	t.waiters -= len(taken)
	return taken
}

func (t *flightTable) take(f *flight, match func(*query) bool) []*query {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.takeLocked(f, match)
}

// takeAll is takeLocked for all flights.
func (t *flightTable) takeAll(match func(*query) bool) (waiters []*query) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for f := range t.all {
		waiters = append(waiters, t.takeLocked(f, match)...)
	}
	return waiters
}

// takeOverdue takes all waiters, and makes later queries use the stale answer instead of joining.
func (t *flightTable) takeOverdue(f *flight) []*query {
	t.mu.Lock()
	defer t.mu.Unlock()
	f.overdue = true
	return t.takeLocked(f, nil)
}

// finish removes a flight and returns its waiters.
func (t *flightTable) finish(f *flight) []*query {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.all, f)
	if t.joinable[f.id()] == f {
		delete(t.joinable, f.id())
	}
	t.releaseLocked(f.query.Client)
	return t.takeLocked(f, nil)
}

// invalidate keeps new queries from joining the flights for matching names. The caller holds
// Resolver.storeMu.
func (t *flightTable) invalidate(match func(name string) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.latest.next = &invalidation{match: match}
	t.latest = t.latest.next
	for id, f := range t.joinable {
		if match(id.key[:len(f.query.Name)]) {
			delete(t.joinable, id)
		}
	}
}

func (t *flightTable) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
}

// startFlightLocked registers f and starts its goroutine. The caller holds flights.mu.
func (r *Resolver) startFlightLocked(f *flight) {
	t := &r.flights
	t.all[f] = struct{}{}
	f.throttled = t.throttledLocked(f.settings, f.query.Client)
	t.charged[f.query.Client]++
	f.since = t.latest
	if f.query.Subnet == nil {
		t.joinable[f.id()] = f
	}
	r.running.Go(func() {
		o := r.forward(f)
		r.complete(t.finish(f), o)
	})
}

// join makes q wait for the flight for its target, starting one if needed. If q cannot or need
// not wait, join sets o and returns true.
func (r *Resolver) join(s *Settings, q *query, o *outcome, now time.Duration) (done bool) {
	t := &r.flights
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		*o = declined(ReasonShutdown, textShutdown)
		return true
	}
	var f *flight
	if q.target.Subnet == nil {
		f = t.joinable[flightKey{string(q.key), q.target.TCP}]
	}
	if f != nil && f.throttled && !t.throttledLocked(s, q.Client) {
		f = nil // otherwise a pod could impose its limits on others by querying their names first
	}
	if f != nil && (f.overdue || time.Since(f.started) >= joinTime) {
		switch e, stale := r.stale(s, q.key, q.target, now); {
		case stale && f.overdue:
			*o = outcome{entry: e, source: SourceStale}
			return true
		case !stale: // otherwise the stale timer is about to answer
			f = nil
		}
	}
	if shed, ok := t.admitLocked(s.Limits, q.Client, f == nil); !ok {
		r.counters.shed[shed].Add(1)
		*o = declined(ReasonOverload, shed.text())
		return true
	}
	q.suspend()
	if f == nil {
		f = newFlight(s, q.key, q.target)
		f.starter = q
		r.startFlightLocked(f)
	} else {
		t.charged[q.Client]++
	}
	r.scheduleEarly(s, q, f)
	f.waiters = append(f.waiters, q)
	t.waiters++
	return false
}

// mayPrefetchLocked reports whether a prefetch may start. Prefetches stay within their client's
// share, and leave the last quarter of the table to clients' own queries.
func (t *flightTable) mayPrefetchLocked(l Limits, key []byte, q upstream.Query) bool {
	return !t.closed && t.joinable[flightKey{string(key), q.TCP}] == nil && len(t.all) < l.InFlight*3/4 && t.charged[q.Client] < l.InFlightPerClient
}

// prefetch refreshes an entry that is about to expire, unless its upstream is failing.
func (r *Resolver) prefetch(key []byte, q upstream.Query, now time.Duration) {
	s := r.settings.Load()
	if _, failing := r.cache.Failure(key, failureScope(q.TCP, true), now); failing || !s.Prefetch || s.Forwarder.Down(q.Name) {
		return
	}
	r.flights.mu.Lock()
	defer r.flights.mu.Unlock()
	if r.flights.mayPrefetchLocked(s.Limits, key, q) {
		f := newFlight(s, key, q)
		f.prefetch = true
		r.startFlightLocked(f)
	}
}
