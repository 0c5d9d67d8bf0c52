package resolver

import (
	"net/netip"
	"slices"
	"sync"
	"time"
)

// flight is one upstream query and the client queries that wait for it.
type flight struct {
	target    target // its Client is charged a slot until the flight ends
	settings  *Settings
	prefetch  bool          // refreshes an entry that is still fresh
	since     *invalidation // the latest invalidation when the flight started
	started   time.Time
	throttled bool // its Client was throttled when it started

	// Guarded by flightTable.mu.
	waiters []*query
	starter *query // the waiter that started it, which is not charged a second slot
	overdue bool   // the stale timer has resumed its waiters
}

func newFlight(s *Settings, t *target) *flight {
	f := &flight{target: t.clone(), settings: s, started: time.Now()}
	f.target.External = s.isExternal(f.target.Name)
	return f
}

// flightKey identifies the queries that may share a flight. Those over TCP and UDP do not, because
// only one of the two may work behind CoreDNS.
type flightKey struct {
	key string
	tcp bool
}

func (t *target) flightKey() flightKey { return flightKey{key: string(t.key), tcp: t.TCP} }

// invalidation is a call to Invalidate, in a list from older to newer. A response must not be
// cached if a name in its CNAME chain was invalidated during the flight. Those names are known only
// at the end, so the flight then goes through the calls made since it started. The list has no
// head: an element becomes garbage when all older flights have ended.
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
	joinable map[flightKey]*flight // the newest flight for each question, unless it has been invalidated
	charged  map[netip.Addr]int    // slots in use by client: flights started plus flights joined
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
	overShare := t.charged[client] >= l.InFlightPerClient
	needsReserve := (start && len(t.all) >= l.InFlight/2) || t.waiters >= maxWaiters/2

	switch {
	case start && len(t.all) >= l.InFlight:
		return ShedInFlight, false
	case t.waiters >= maxWaiters:
		return ShedWaiters, false
	case overShare && needsReserve:
		return ShedClient, false
	}
	return 0, true
}

// mayPrefetchLocked reports whether a prefetch may start. Prefetches stay within their client's
// share, and leave the last quarter of the table to clients' own queries.
func (t *flightTable) mayPrefetchLocked(l Limits, target *target) bool {
	if t.closed || t.joinable[target.flightKey()] != nil {
		return false
	}
	return len(t.all) < l.InFlight*3/4 && t.charged[target.Client] < l.InFlightPerClient
}

// findLocked returns the flight that q may share, or nil.
func (t *flightTable) findLocked(s *Settings, q *query) *flight {
	if q.target.Subnet != nil {
		return nil
	}
	f := t.joinable[q.target.flightKey()]
	if f != nil && f.throttled && !t.throttledLocked(s, q.Client) {
		return nil // otherwise a pod could impose its limits on others by querying their names first
	}
	return f
}

// addLocked registers a new flight, and charges its client.
func (t *flightTable) addLocked(f *flight) {
	f.throttled = t.throttledLocked(f.settings, f.target.Client)
	f.since = t.latest
	t.all[f] = struct{}{}
	t.charged[f.target.Client]++
	if f.target.Subnet == nil {
		t.joinable[f.target.flightKey()] = f
	}
}

// addWaiterLocked hands q over to f. It belongs to whoever takes it off again.
func (t *flightTable) addWaiterLocked(f *flight, q *query) {
	if q != f.starter {
		t.charged[q.Client]++
	}
	f.waiters = append(f.waiters, q)
	t.waiters++
}

func (t *flightTable) throttledLocked(s *Settings, client netip.Addr) bool {
	return s.Forwarder.Throttled(client, t.charged[client])
}

func (t *flightTable) throttled(s *Settings, client netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.throttledLocked(s, client)
}

// releaseLocked frees one of client's slots.
func (t *flightTable) releaseLocked(client netip.Addr) {
	t.charged[client]--
	if t.charged[client] == 0 {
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

// earlyWaiters returns the Responders of f's waiters that can be reinjected early, and whether f is
// still running. They make system calls, so the caller uses them without the lock.
func (t *flightTable) earlyWaiters(f *flight) (responders []Responder, running bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, q := range f.waiters {
		if q.earlyTimer != nil {
			responders = append(responders, q.responder)
		}
	}
	_, running = t.all[f]
	return responders, running
}

// answeredElsewhere reports whether all of f's waiters have had a response from kube-dns after an
// early reinjection. It is false for a flight without waiters, which is needed to refresh the
// cache.
func (t *flightTable) answeredElsewhere(f *flight) bool {
	var checks []func() bool // they take the datapath's locks, so they run without ours
	t.mu.Lock()
	for _, q := range f.waiters {
		checks = append(checks, q.Answered)
	}
	t.mu.Unlock()

	for _, answered := range checks {
		if answered == nil || !answered() {
			return false
		}
	}
	return len(checks) > 0
}

// finish removes a flight and returns its waiters.
func (t *flightTable) finish(f *flight) []*query {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.all, f)
	if t.joinable[f.target.flightKey()] == f {
		delete(t.joinable, f.target.flightKey())
	}
	t.releaseLocked(f.target.Client)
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
		if match(id.key[:len(f.target.Name)]) {
			delete(t.joinable, id)
		}
	}
}

func (t *flightTable) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
}
