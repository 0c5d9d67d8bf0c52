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
	// Throttled marks a failure that the limits of the querying client may have caused.
	Throttled bool
}

// flagThrottled is stored above a failure's rcode, which has at most 12 bits.
const flagThrottled = 1 << 15

const (
	// RFC 9520 section 3.2 allows 1 s to 5 min. Most libcs retry after 5 s, and that retry
	// should reach the upstream.
	firstBackoff = time.Second
	maxBackoff   = 5 * time.Second
	// backoffReset is how long after a failure has expired the backoff starts over.
	backoffReset = 30 * time.Second
	maxText      = 64 // the most that dnswire sends
)

// PutFailure caches a failure for 1 s, doubling up to 5 s while it recurs. It has no effect while
// an earlier failure is active, unless only that one is Throttled. It never changes the key's answer.
func (c *Cache) PutFailure(key []byte, f Failure, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := header{stored: now, ttl: firstBackoff, flags: f.Rcode, kind: Failed}
	if f.Throttled {
		h.flags |= flagThrottled
	}
	if old := c.segments.failure(key); old != nil {
		switch e := old.entry(); {
		case now < e.expires() && (f.Throttled || e.flags()&flagThrottled == 0):
			return
		case now < e.expires()+backoffReset:
			h.ttl = min(2*e.ttl(), maxBackoff)
		}
		c.segments.remove(old)
	}
	body := append(binary.BigEndian.AppendUint16(nil, f.EDE), f.Text[:min(len(f.Text), maxText)]...)
	c.segments.add(newItem(newEntry(&h, key, nil, body, nil)))
}

// Failure returns the key's active failure, whether or not the key also has an answer.
func (c *Cache) Failure(key []byte, now time.Duration) (Failure, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	it := c.activeFailure(key, now)
	if it == nil {
		return Failure{}, false
	}
	e := it.entry()
	return Failure{
		Rcode: e.flags() &^ flagThrottled, Throttled: e.flags()&flagThrottled != 0,
		EDE: be16(e.body(), 0), Text: e.body()[2:],
	}, true
}

func (c *Cache) activeFailure(key []byte, now time.Duration) *item {
	if it := c.segments.failure(key); it != nil && now < it.entry().expires() {
		return it
	}
	return nil
}
