package cache

import (
	"fmt"
	"net/netip"
	"sync"
	"time"

	"github.com/miekg/dns"
)

// MinSize is the smallest cache size in bytes, enough for about 1,000 typical entries.
const MinSize = 256 << 10

// Cache is a DNS cache. It is safe for concurrent use. Its keys come from [AppendKey], and its
// now arguments from [Cache.Now].
type Cache struct {
	created time.Time

	mu        sync.Mutex
	segments  segments
	outage    bool
	recovered time.Duration // when the last outage ended
}

// New returns an empty cache with a budget of size bytes. It fails if size is below [MinSize].
func New(size int64) (*Cache, error) {
	if size < MinSize {
		return nil, fmt.Errorf("cache size %d: less than %d bytes", size, MinSize)
	}
	return &Cache{created: time.Now(), segments: newSegments(size)}, nil
}

// Now returns the monotonic time since the cache was created.
func (c *Cache) Now() time.Duration { return time.Since(c.created) }

// Put packs a response as [Pack] does and stores it. It returns the entry, and whether Lookup will
// find it fresh.
//
// A usable response always supersedes the key's previous answer and failure, even if its TTL is 0
// or it is too large to store. An unusable one changes nothing and gives the zero Entry.
//
// client has caused the query, and is charged if the answer moves to the reserve. The zero address
// keeps the owner of the previous answer.
func (c *Cache) Put(client netip.Addr, key []byte, msg *dns.Msg, now time.Duration, p Policy) (e Entry, cached bool) {
	e, size := pack(key, msg, now, p)
	if e.Kind() == Miss {
		return e, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return e, c.putLocked(client, key, newItem(e, size), now)
}

// putLocked replaces the key's answer and failure, and reports whether the item is stored and
// fresh.
func (c *Cache) putLocked(client netip.Addr, key []byte, it *item, now time.Duration) bool {
	if failure := c.segments.failure(key); failure != nil {
		c.segments.remove(failure)
	}
	if old := c.segments.answer(key); old != nil {
		c.segments.remove(old)
		// A refresh counts as a use. Otherwise names with short TTLs would rarely be protected.
		it.uses = min(old.uses+1, protectAfter)
		it.owner = old.owner
	}
	it.owner = c.segments.reserve.ownerAfter(it.owner, client)

	if now >= it.entry().outageStaleUntil() {
		return false
	}
	stored := c.segments.add(it)
	return stored && now < it.entry().expires()
}

// Lookup returns what to answer a query with, and counts a use of the entry. In order of priority:
//
//	a fresh answer                                        Positive or Negative
//	an active failure, and an answer in its stale window  Stale
//	an active failure                                     Failed, with the zero Entry
//	otherwise                                             Miss, with the zero Entry
func (c *Cache) Lookup(key []byte, now time.Duration) (Entry, Kind) {
	c.mu.Lock()
	defer c.mu.Unlock()
	it, kind := c.lookup(key, now)
	if it == nil {
		return Entry{}, kind
	}
	e := it.entry() // before hit is set, so that it shows only earlier lookups
	it.hit = true
	it.uses = min(it.uses+1, protectAfter)
	c.segments.touch(it)
	return e, kind
}

// Peek is like Lookup, but does not affect eviction or prefetching.
func (c *Cache) Peek(key []byte, now time.Duration) (Entry, Kind) {
	c.mu.Lock()
	defer c.mu.Unlock()
	it, kind := c.lookup(key, now)
	if it == nil {
		return Entry{}, kind
	}
	return it.entry(), kind
}

// Stale returns the key's answer if it has expired and is within its stale window (RFC 8767
// section 5). Send it with [ReplyOptions.Stale].
func (c *Cache) Stale(key []byte, now time.Duration) (Entry, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	it := c.answer(key, now)
	if it == nil || now < it.entry().expires() {
		return Entry{}, false
	}
	c.segments.touch(it) // not a use: Put counts the refresh that follows
	return it.entry(), true
}

// Remove removes the key's answer, whether it is fresh or stale.
func (c *Cache) Remove(key []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if it := c.segments.answer(key); it != nil {
		c.segments.remove(it)
	}
}

// Invalidate removes the answers and failures for which [Entry.Matches] is true, and returns their
// number. It scans the whole cache. Entries stored during the call may remain.
func (c *Cache) Invalidate(match func(name string) bool) (removed int) {
	c.scan(match, func(it *item) {
		if c.segments.remove(it) {
			removed++
		}
	})
	return removed
}

// Expire is like Invalidate, but keeps the answers: those that are still fresh expire now, which
// starts their stale window. It does not change failures.
func (c *Cache) Expire(match func(name string) bool, now time.Duration) {
	c.scan(match, func(it *item) {
		e := it.entry()
		if e.Kind() == Failed || now >= e.expires() {
			return
		}
		wasStored := c.segments.remove(it)
		if wasStored {
			expired := *it
			expired.blob = e.expiredAt(now).blob
			c.segments.add(&expired)
		}
	})
}

// scan calls f, with the lock held, for each item that matches. The item may no longer be stored.
func (c *Cache) scan(match func(name string) bool, f func(*item)) {
	c.mu.Lock()
	items := c.segments.all()
	c.mu.Unlock()
	for _, it := range items {
		if (Entry{blob: it.blob}).Matches(match) { // it.entry would read it.hit without the lock
			c.mu.Lock()
			f(it)
			c.mu.Unlock()
		}
	}
}

func (c *Cache) lookup(key []byte, now time.Duration) (*item, Kind) {
	it := c.answer(key, now)
	switch {
	case it != nil && now < it.entry().expires():
		return it, it.entry().Kind()
	case c.activeFailure(key, now) == nil:
		return nil, Miss
	case it != nil:
		return it, Stale
	default:
		return nil, Failed
	}
}

// answer returns the key's fresh or stale answer, or nil. It removes one that is too old even for
// an outage.
func (c *Cache) answer(key []byte, now time.Duration) *item {
	it := c.segments.answer(key)
	if it == nil || now < it.entry().expires() {
		return it
	}
	if now >= it.entry().outageStaleUntil() {
		c.segments.remove(it)
		return nil
	}
	if now >= it.entry().staleUntil() && !c.outage {
		return nil
	}
	return it
}
