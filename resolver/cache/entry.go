package cache

import (
	"encoding/binary"
	"math"
	"strings"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// Kind is the result of a lookup.
type Kind uint8

// The results of [Cache.Lookup].
const (
	Miss     Kind = iota
	Positive      // a fresh answer with data
	Negative      // a fresh NXDOMAIN or NODATA
	Stale         // an expired answer, to be sent with ReplyOptions.Stale
	Failed        // the query failed recently; Cache.Failure has the cause
)

// String returns the kind's name.
func (k Kind) String() string {
	return [...]string{"miss", "positive", "negative", "stale", "failure"}[k]
}

// Entry is a packed response. It is immutable and stays valid after eviction. The zero Entry
// replies with SERVFAIL.
type Entry struct {
	blob string
	hit  bool // an earlier Lookup has returned it too
}

// A blob consists of:
//
//	header   the fields at the offsets below
//	key      see AppendKey
//	offsets  for each record, the offset of its TTL in a message (uint16)
//	body     the records in wire format; for a failure, see failureEDE
//	targets  the names other than the qname that Matches tests, each after a length byte
const (
	blobStored  = 0  // int64: nanoseconds on the cache's clock
	blobTTL     = 8  // uint32: milliseconds from then to expiry
	blobStale   = 12 // uint32: milliseconds from expiry to the end of the stale window
	blobFlags   = 16 // uint16: storedFlags, flagFixedTTLs and flagDangling
	blobCounts  = 18 // 3 uint16: records per section
	blobNameLen = 24 // uint8: length of the qname in bytes
	blobKind    = 25 // uint8
	blobAddrs   = 26 // 2 uint16: index and number of the address records that rotate
	blobTargets = 30 // uint16: length of the targets in bytes
	blobOutage  = 32 // uint32: the milliseconds to which outages can extend blobStale
	blobHeader  = 36
)

// Lengths in bytes of the fixed parts of a record (RFC 1035 sections 4.1.3 and 4.1.4).
const (
	pointerLen   = 2
	typeClassLen = 4
	ttlLen       = 4
	rdlengthLen  = 2
)

// The sections of a message.
const (
	answer = iota
	authority
	additional
	numSections
)

const (
	rcodeMask uint16 = 0xf // RFC 1035 section 4.1.1
	// storedFlags are the header bits that replies copy from the upstream's response.
	storedFlags = dnswire.FlagAA | dnswire.FlagAD | rcodeMask
	// flagFixedTTLs takes the place of the Z bit; see Policy.Lifetime.
	flagFixedTTLs uint16 = 1 << 6
	// flagDangling takes the place of the TC bit; see Entry.Dangling.
	flagDangling = dnswire.FlagTC
)

// header is the unpacked form of a blob's header.
type header struct {
	stored, ttl, stale time.Duration
	outageStale        time.Duration
	flags              uint16
	counts             [numSections]uint16
	kind               Kind

	firstAddr, addrs int
}

// newEntry assembles a blob. size is the length of its allocation.
func newEntry(h *header, key, offsets, body, targets []byte) (e Entry, size int) {
	var p [blobHeader]byte
	binary.BigEndian.PutUint64(p[blobStored:], uint64(h.stored))
	binary.BigEndian.PutUint32(p[blobTTL:], millis(h.ttl))
	binary.BigEndian.PutUint32(p[blobStale:], millis(h.stale))
	binary.BigEndian.PutUint32(p[blobOutage:], millis(max(h.stale, h.outageStale)))
	binary.BigEndian.PutUint16(p[blobFlags:], h.flags)
	for i, count := range h.counts {
		binary.BigEndian.PutUint16(p[blobCounts+2*i:], count)
	}
	p[blobNameLen] = byte(len(keyName(key)))
	p[blobKind] = byte(h.kind)
	binary.BigEndian.PutUint16(p[blobAddrs:], uint16(h.firstAddr))
	binary.BigEndian.PutUint16(p[blobAddrs+2:], uint16(h.addrs))
	binary.BigEndian.PutUint16(p[blobTargets:], uint16(len(targets)))

	var b strings.Builder
	b.Grow(blobHeader + len(key) + len(offsets) + len(body) + len(targets))
	for _, part := range [...][]byte{p[:], key, offsets, body, targets} {
		b.Write(part)
	}
	return Entry{blob: b.String()}, b.Cap()
}

// recordsStart returns the offset of the first record in a message with a qname of nameLen bytes.
func recordsStart(nameLen int) int { return dnswire.HeaderLen + nameLen + typeClassLen }

// millis returns d, which is at most maxPeriod, in whole milliseconds.
func millis(d time.Duration) uint32 { return uint32(d / time.Millisecond) }

// These are encoding/binary's functions for strings. Each compiles to a single load.

func be16(s string, i int) uint16 {
	s = s[i : i+2]
	return uint16(s[1]) | uint16(s[0])<<8
}

func be32(s string, i int) uint32 {
	s = s[i : i+4]
	return uint32(s[3]) | uint32(s[2])<<8 | uint32(s[1])<<16 | uint32(s[0])<<24
}

func be64(s string, i int) uint64 {
	s = s[i : i+8]
	return uint64(s[7]) | uint64(s[6])<<8 | uint64(s[5])<<16 | uint64(s[4])<<24 |
		uint64(s[3])<<32 | uint64(s[2])<<40 | uint64(s[1])<<48 | uint64(s[0])<<56
}

// Stored returns when the response was received, on the cache's clock. The Entry must not be zero.
func (e Entry) Stored() time.Duration {
	return time.Duration(be64(e.blob, blobStored))
}

func (e Entry) ttl() time.Duration {
	return time.Duration(be32(e.blob, blobTTL)) * time.Millisecond
}

func (e Entry) expires() time.Duration { return e.Stored() + e.ttl() }

// expiredAt returns a copy of e that expires at t.
func (e Entry) expiredAt(t time.Duration) Entry {
	blob := []byte(e.blob)
	binary.BigEndian.PutUint32(blob[blobTTL:], millis(max(0, t-e.Stored())))
	return Entry{blob: string(blob)}
}

// staleUntil returns the end of the stale window if there is no outage.
func (e Entry) staleUntil() time.Duration {
	return e.expires() + time.Duration(be32(e.blob, blobStale))*time.Millisecond
}

// outageStaleUntil returns the end of the stale window in an outage.
func (e Entry) outageStaleUntil() time.Duration {
	return e.expires() + time.Duration(be32(e.blob, blobOutage))*time.Millisecond
}

func (e Entry) flags() uint16 { return be16(e.blob, blobFlags) }

// count returns the number of records in a section.
func (e Entry) count(section int) uint16 { return be16(e.blob, blobCounts+2*section) }

func (e Entry) records() int {
	return int(e.count(answer)) + int(e.count(authority)) + int(e.count(additional))
}

// addresses returns which address records rotate.
func (e Entry) addresses() (first, n int) {
	return int(be16(e.blob, blobAddrs)), int(be16(e.blob, blobAddrs+2))
}

func (e Entry) keyEnd() int { return blobHeader + int(e.blob[blobNameLen]) + keySuffixLen }

func (e Entry) key() string { return e.blob[blobHeader:e.keyEnd()] }

// name returns the lowercased qname.
func (e Entry) name() string { return e.blob[blobHeader:][:e.blob[blobNameLen]] }

func (e Entry) qtype() uint16 { return be16(e.blob, e.keyEnd()-keySuffixLen) }

// firstRecord returns the offset of the first record in a message.
func (e Entry) firstRecord() int { return recordsStart(int(e.blob[blobNameLen])) }

// recordEnd returns the offset in a message that follows the i-th record.
func (e Entry) recordEnd(i int) int {
	rdata := e.ttlOff(i) + ttlLen + rdlengthLen
	rdlength := be16(e.body(), rdata-rdlengthLen-e.firstRecord())
	return rdata + int(rdlength)
}

// ttlOff returns the offset of the i-th record's TTL in a message.
func (e Entry) ttlOff(i int) int { return int(be16(e.blob, e.keyEnd()+2*i)) }

func (e Entry) body() string { return e.blob[e.keyEnd()+2*e.records() : e.bodyEnd()] }

func (e Entry) bodyEnd() int { return len(e.blob) - int(be16(e.blob, blobTargets)) }

// Matches reports whether match is true for the qname, a target in its CNAME chain or the ancestor
// that it was derived from. Names are passed in lowercased wire format. The Entry must not be zero.
func (e Entry) Matches(match func(name string) bool) bool {
	for targets := e.blob[e.bodyEnd():]; targets != ""; {
		end := 1 + int(targets[0])
		if match(targets[1:end]) {
			return true
		}
		targets = targets[end:]
	}
	return match(e.name())
}

// Kind returns Positive or Negative, even after expiry, or Miss for the zero Entry.
func (e Entry) Kind() Kind {
	if e.blob == "" {
		return Miss
	}
	return Kind(e.blob[blobKind])
}

// Rcode returns the response code, which is SERVFAIL for the zero Entry.
func (e Entry) Rcode() uint16 {
	if e.blob == "" {
		return dnswire.RcodeServFail
	}
	return e.flags() & rcodeMask
}

// Answers returns the number of records in the answer section. The Entry must not be zero.
func (e Entry) Answers() int { return int(e.count(answer)) }

// Dangling reports whether the response has a [DanglingTarget]. The Entry must not be zero.
func (e Entry) Dangling() bool { return e.flags()&flagDangling != 0 }

// Len returns the length in bytes of the untruncated reply to a query without EDNS.
func (e Entry) Len() int {
	if e.blob == "" {
		return 0
	}
	return e.firstRecord() + len(e.body())
}

// TTL returns the time until expiry. It is not positive for an expired or uncacheable
// entry.
func (e Entry) TTL(now time.Duration) time.Duration {
	if e.blob == "" {
		return 0
	}
	return e.expires() - now
}

// ClientTTL returns for how long a client may keep a reply. It differs from [Entry.TTL] only for a
// fresh entry whose lifetime was set by [Policy.Lifetime].
func (e Entry) ClientTTL(now time.Duration) time.Duration {
	left := e.TTL(now)
	if left <= 0 || e.flags()&flagFixedTTLs == 0 || e.records() == 0 {
		return left
	}
	v := e.View()
	smallest := uint32(math.MaxUint32)
	for _, offset := range v.TTLs {
		smallest = min(smallest, be32(v.Records, int(offset)))
	}
	return time.Duration(smallest) * time.Second
}

// minPrefetch is the shortest TTL that is prefetched. Below it the prefetch window is
// under a second, and a caching upstream would only return the remainder of the same
// TTL.
const minPrefetch = 10 * time.Second

// PrefetchDue reports whether the entry should be refreshed now: it is positive, in the
// last tenth of its TTL, and has been hit more than once.
func (e Entry) PrefetchDue(now time.Duration) bool {
	left := e.TTL(now)
	if !e.hit || e.Kind() != Positive || e.ttl() < minPrefetch {
		return false
	}
	return left > 0 && left <= e.ttl()/10
}
