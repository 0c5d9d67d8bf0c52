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
	// TCP is the client's transport. A failure applies only to the transports on which it occurred.
	TCP bool
	// Throttled marks a failure that the limits of the querying client may have caused.
	Throttled bool
	// Unconfirmed marks a failure that chance may have caused, such as a timeout.
	Unconfirmed bool
	// Stale, if not 0, marks the upstream's own error response, and is how long [Cache.LastError] returns it.
	Stale time.Duration
}

// These flags are stored above a failure's rcode, which has at most 12 bits.
const (
	flagUDP = 1 << (13 + iota)
	flagTCP
	flagThrottled

	rcodeBits = 1<<12 - 1
)

func transportFlag(tcp bool) uint16 {
	if tcp {
		return flagTCP
	}
	return flagUDP
}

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
// takes effect only if it recurs. An active failure is not extended, unless only it is Throttled.
// PutFailure never changes the key's answer.
func (c *Cache) PutFailure(key []byte, f Failure, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	transport := transportFlag(f.TCP)
	h := header{stored: now, flags: f.Rcode | transport, kind: Failed}
	if !f.Unconfirmed {
		h.ttl = firstBackoff
	}
	if f.Throttled {
		h.flags |= flagThrottled
	}
	lastRcode, lastUntil := f.Rcode, now+min(f.Stale, maxPeriod)
	if old := c.segments.failure(key); old != nil {
		e := old.entry()
		if f.Stale == 0 {
			lastRcode, lastUntil = e.lastError()
		}
		switch active := now < e.expires(); {
		case active && e.flags()&transport == 0 && !f.Unconfirmed: // both transports fail
			h.ttl, h.flags = e.expires()-now, h.flags|e.flags()&^rcodeBits
		case active && (f.Throttled || e.flags()&flagThrottled == 0 || e.flags()&transport == 0):
			return
		case now < e.expires()+backoffReset && e.flags()&transport != 0:
			h.ttl = min(max(2*e.ttl(), firstBackoff), maxBackoff)
		}
		c.segments.remove(old)
	}
	h.stale = max(0, lastUntil-now-h.ttl)
	body := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, f.EDE), lastRcode)
	body = append(body, f.Text[:min(len(f.Text), maxText)]...)
	c.segments.add(newItem(newEntry(&h, key, nil, body, nil)))
}

// Failure returns the key's active failure on one transport, whether or not the key also has an answer.
func (c *Cache) Failure(key []byte, tcp bool, now time.Duration) (Failure, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	it := c.activeFailure(key, now)
	if it == nil || it.entry().flags()&transportFlag(tcp) == 0 {
		return Failure{}, false
	}
	e := it.entry()
	return Failure{
		Rcode: e.flags() & rcodeBits, TCP: tcp, Throttled: e.flags()&flagThrottled != 0,
		EDE: be16(e.body(), 0), Text: e.body()[4:],
	}, true
}

// LastError returns the rcode of the key's last response, if that was an error whose [Failure.Stale] has
// not passed. Later failures without a response do not replace it.
func (c *Cache) LastError(key []byte, now time.Duration) (rcode uint16, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	it := c.segments.failure(key)
	if it == nil {
		return 0, false
	}
	rcode, until := it.entry().lastError()
	if now >= until {
		return 0, false
	}
	c.segments.touch(it)
	return rcode, true
}

// lastError returns what a failure holds for [Cache.LastError]. until is 0 if that is nothing.
func (e Entry) lastError() (rcode uint16, until time.Duration) {
	if e.staleUntil() == e.expires() {
		return 0, 0
	}
	return be16(e.body(), 2), e.staleUntil()
}

func (c *Cache) activeFailure(key []byte, now time.Duration) *item {
	if it := c.segments.failure(key); it != nil && now < it.entry().expires() {
		return it
	}
	return nil
}
