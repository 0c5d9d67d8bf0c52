package cache

import (
	"encoding/binary"
	"time"
)

// Failure is a cached resolution failure (RFC 9520).
type Failure struct {
	Rcode uint16 // usually SERVFAIL
	EDE   uint16 // extended error code (RFC 8914)
	Text  string // extended error text, truncated to 64 bytes
	Scope Scope  // the queries that it applies to
	// Unconfirmed marks a failure that may be transient, such as a timeout after a lost packet.
	Unconfirmed bool
	// Stale is set only if the failure is an error response from the upstream. It is how long
	// [Cache.LastError] returns that response's rcode.
	Stale time.Duration
	// OutageStale replaces Stale in an outage, as in [TTLPolicy].
	OutageStale time.Duration
}

// Scope is a non-empty set of up to four classes of query, one per low bit. The caller defines the
// classes: a name may fail for some queries and not for others.
type Scope uint8

// Contains reports whether s has every class of other.
func (s Scope) Contains(other Scope) bool { return s&other == other }

// An rcode has at most 12 bits. A failure's scope is stored above it.
const rcodeWidth = 12

func (e Entry) scope() Scope { return Scope(e.flags() >> rcodeWidth) }

// Offsets in the body of a failure's blob.
const (
	failureEDE       = 0 // uint16
	failureLastRcode = 2 // uint16: the rcode for LastError
	failureText      = 4 // the rest
)

const (
	// RFC 9520 section 3.2 allows 1 s to 5 min. Most libcs retry after 5 s, and that retry
	// should reach the upstream.
	firstBackoff = time.Second
	maxBackoff   = 5 * time.Second
	// backoffReset is how long after a failure has expired the backoff starts over.
	backoffReset = 30 * time.Second
	maxText      = 64 // the most that dnswire sends
)

// PutFailure caches a failure for 1 s, doubling up to 5 s while it recurs. One that is Unconfirmed
// takes effect only if it recurs. An active failure can gain scope, but is not otherwise extended.
// PutFailure never changes the key's answer.
func (c *Cache) PutFailure(key []byte, f Failure, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()

	h := header{stored: now, kind: Failed}
	if !f.Unconfirmed {
		h.ttl = firstBackoff
	}
	var last lastError
	if f.Stale > 0 {
		last.rcode = f.Rcode
		last.until = now + min(f.Stale, maxPeriod)
		last.outageUntil = now + min(f.OutageStale, maxPeriod)
	}
	failed := f.Scope

	if old := c.segments.failure(key); old != nil {
		old.failed |= failed
		failed = old.failed
		e := old.entry()
		if f.Stale == 0 {
			last = e.lastError() // no response this time, so the previous one remains the last
		}
		active := c.isActive(old, now)
		recurs := e.scope()&f.Scope != 0
		switch {
		case active && e.scope().Contains(f.Scope):
			return // already cached
		case active && f.Unconfirmed && !recurs:
			return // too little evidence to widen the scope
		case active: // widen the scope, but keep the expiry
			h.stored = e.Stored()
			h.ttl = e.ttl()
			f.Scope |= e.scope()
		case recurs && now < e.expires()+backoffReset:
			h.ttl = min(max(2*e.ttl(), firstBackoff), maxBackoff)
		}
		c.segments.remove(old)
	}

	expires := h.stored + h.ttl
	h.flags = f.Rcode | uint16(f.Scope)<<rcodeWidth
	h.stale = max(0, last.until-expires)
	h.outageStale = last.outageUntil - expires

	body := binary.BigEndian.AppendUint16(nil, f.EDE)
	body = binary.BigEndian.AppendUint16(body, last.rcode)
	body = append(body, f.Text[:min(len(f.Text), maxText)]...)

	e, size := newEntry(&h, key, nil, body, nil)
	it := newItem(e, size)
	it.failed = failed
	c.segments.add(it)
}

// RefreshFailed reports whether the key has failed for all of scope since its last answer was
// stored, even if that failure is no longer active.
func (c *Cache) RefreshFailed(key []byte, scope Scope) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	it := c.segments.failure(key)
	return it != nil && it.failed.Contains(scope)
}

// Failure returns the key's active failure if it applies to all of scope, whether or not the key
// also has an answer.
func (c *Cache) Failure(key []byte, scope Scope, now time.Duration) (Failure, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	it := c.activeFailure(key, now)
	if it == nil || !it.entry().scope().Contains(scope) {
		return Failure{}, false
	}
	e := it.entry()
	return Failure{
		Rcode: e.flags() & (1<<rcodeWidth - 1),
		Scope: e.scope(),
		EDE:   be16(e.body(), failureEDE),
		Text:  e.body()[failureText:],
	}, true
}

// LastError returns the rcode of the key's last response, if that was an error whose
// [Failure.Stale] has not passed. Later failures without a response do not replace it.
func (c *Cache) LastError(key []byte, now time.Duration) (rcode uint16, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	it := c.segments.failure(key)
	if it == nil {
		return 0, false
	}
	last := it.entry().lastError()
	until := last.until
	if c.outage {
		until = last.outageUntil
	}
	if now >= until {
		return 0, false
	}
	c.segments.touch(it)
	return last.rcode, true
}

// lastError is what a failure holds for [Cache.LastError]. The zero value means no error response.
type lastError struct {
	rcode       uint16
	until       time.Duration // the end of its stale window
	outageUntil time.Duration // the same in an outage
}

// lastError decodes a failure. A window of length 0 had ended before the failure was stored.
func (e Entry) lastError() lastError {
	last := lastError{rcode: be16(e.body(), failureLastRcode)}
	if e.staleUntil() > e.expires() {
		last.until = e.staleUntil()
	}
	if e.outageStaleUntil() > e.expires() {
		last.outageUntil = e.outageStaleUntil()
	}
	return last
}

func (c *Cache) activeFailure(key []byte, now time.Duration) *item {
	if it := c.segments.failure(key); it != nil && c.isActive(it, now) {
		return it
	}
	return nil
}

// isActive reports whether a failure has neither expired nor been followed by the end of an outage.
func (c *Cache) isActive(failure *item, now time.Duration) bool {
	e := failure.entry()
	return now < e.expires() && e.Stored() >= c.recovered
}
