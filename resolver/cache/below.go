package cache

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// Below derives the entry for key from e, which is NXDOMAIN for an ancestor of key's name and has
// no answer records (RFC 8020). It has e's records and flags, and expires with e or as limits
// require. It [Entry.Matches] the ancestor too, so that it is invalidated with it. rcode is
// NXDOMAIN, or NOERROR for a NODATA response.
//
// Below returns the zero Entry if the records cannot be encoded for the longer name.
func (e Entry) Below(key []byte, rcode uint16, limits TTLPolicy) Entry {
	e, _ = e.below(key, rcode, limits)
	return e
}

// PutBelow is like [Entry.Below], and also stores the result while ancestor is in the cache, if
// only as a stale answer. It reports whether Lookup will find the result fresh. client is as for
// Put.
func (c *Cache) PutBelow(
	client netip.Addr, key []byte, ancestor Entry, rcode uint16, limits TTLPolicy, now time.Duration,
) (Entry, bool) {
	e, size := ancestor.below(key, rcode, limits)
	c.mu.Lock()
	defer c.mu.Unlock()
	it := c.segments.answer([]byte(ancestor.key()))
	if it == nil || it.blob != ancestor.blob || e.Kind() == Miss {
		return e, false
	}
	return e, c.putLocked(client, key, newItem(e, size), now)
}

// below also returns the entry's size on the heap. The ancestor is a suffix of the new qname, so
// every compression pointer moves by the same distance.
func (e Entry) below(key []byte, rcode uint16, limits TTLPolicy) (_ Entry, size int) {
	ancestor := e.name()
	from := e.firstRecord()
	shift := len(keyName(key)) - len(ancestor)
	if e.Len()+shift > dnswire.MaxMsgLen {
		return Entry{}, 0
	}

	msg := append(make([]byte, from, e.Len()), e.body()...)
	var offsets []byte
	start := from
	for i := range e.records() {
		end, ok := e.relocateRecord(msg, i, start, 0, shift)
		if !ok {
			return Entry{}, 0
		}
		offsets = binary.BigEndian.AppendUint16(offsets, uint16(e.ttlOff(i)+shift))
		start = end
	}

	h := header{
		stored:      e.Stored(),
		ttl:         min(e.ttl(), limits.Negative),
		stale:       min(e.staleUntil()-e.expires(), limits.Stale),
		outageStale: min(e.outageStaleUntil()-e.expires(), limits.outageStale()),
		flags:       e.flags()&^rcodeMask | rcode,
		kind:        Negative,
	}
	for section := range h.counts {
		h.counts[section] = e.count(section)
	}
	targets := slices.Concat([]byte{byte(len(ancestor))}, []byte(ancestor))
	return newEntry(&h, key, offsets, msg[from:], targets)
}
