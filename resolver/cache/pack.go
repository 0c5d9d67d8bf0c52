package cache

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// noSOATTL applies to a negative response without an SOA record, which has no TTL of its own. RFC 2308
// section 5 advises against caching those, lest two caches refresh each other forever. But CoreDNS's
// template and hosts plugins send them for every AAAA query, and our clients are stub resolvers.
const noSOATTL = 5 * time.Second

// Pack converts a response to the question in key into an Entry, without storing it. It modifies
// the TTLs and the case of owner names in msg.
//
// It returns the zero Entry if the response is unusable: truncated, for another question,
// with an rcode other than NOERROR and NXDOMAIN, or impossible to encode.
func Pack(key []byte, msg *dns.Msg, now time.Duration, p Policy) Entry {
	e, _ := pack(key, msg, now, p)
	return e
}

// pack also returns the entry's size on the heap.
func pack(key []byte, msg *dns.Msg, now time.Duration, p Policy) (e Entry, size int) {
	if len(msg.Question) != 1 {
		return Entry{}, 0
	}
	class, chain := classify(msg)
	if class == classUnusable {
		return Entry{}, 0
	}
	qname := key[:len(key)-keySuffixLen]
	longest := TTLPolicy{Positive: maxPeriod, Negative: maxPeriod, Stale: maxPeriod, OutageStale: maxPeriod}
	limits := p.TTL(qname).Min(longest)
	names, targets := [][]byte{qname}, []byte(nil)
	for _, target := range chain[1:] {
		name, err := wireName(target)
		if err != nil {
			return Entry{}, 0
		}
		names, limits = append(names, name), limits.Min(p.TTL(name))
		targets = append(append(targets, byte(len(name))), name...)
	}
	// CoreDNS's "rewrite type AAAA A" puts addresses in a response that counts as negative.
	aliases := len(chain) - 1
	hasData := len(msg.Answer) > aliases
	if hasData && p.LimitData != nil {
		limits = p.LimitData(names[len(names)-1], limits)
	}

	sets := [numSections][]rrset{group(msg.Answer, chain), group(msg.Ns, chain), group(msg.Extra, chain)}
	h := header{stored: now, kind: Negative}
	if class == classPositive {
		h.kind = Positive
	}
	ttl, limit := capTTLs(&sets, h.kind, limits), limits.Negative
	switch class {
	case classPositive:
		limit = limits.Positive
	case classNoSOA:
		ttl = min(ttl, noSOATTL)
	case classInvalid:
		limit = 0
	}
	if replaced := false; min(ttl, limit) > 0 && p.Lifetime != nil {
		if ttl, replaced = p.Lifetime(names, msg, ttl); replaced {
			h.flags = flagFixedTTLs
		}
	}
	// A response with TTL 0 is never fresh, but is kept as a stale answer. CoreDNS's serve_stale sends
	// one for every name that is queried less often than it expires.
	if h.ttl = min(ttl, limit); limit > 0 {
		h.stale = limits.Stale
		h.outageStale = limits.OutageStale
	}

	out := dns.Msg{
		MsgHdr: msg.MsgHdr, Compress: true, Question: msg.Question,
		Answer: withoutOPT(msg.Answer), Ns: withoutOPT(msg.Ns), Extra: withoutOPT(msg.Extra),
	}
	wire, err := out.Pack()
	if err != nil || len(wire) > dnswire.MaxMsgLen || !hasQuestion(wire, key) {
		return Entry{}, 0
	}
	h.flags |= dnswire.Flags(wire) & storedFlags
	_, h.counts[answer], h.counts[authority], h.counts[additional] = dnswire.Counts(wire)
	start := recordsStart(len(qname))
	offsets, lengths := scanRecords(wire, start)
	if p.Rotate == nil || p.Rotate(qname) {
		h.firstAddr, h.addrs = addressSet(out.Answer, sets[answer], lengths)
	}
	return newEntry(&h, key, offsets, wire[start:], targets)
}

// wireName converts a name from miekg/dns's presentation format to lowercased wire format.
func wireName(text string) ([]byte, error) {
	var buf [dnswire.MaxNameLen]byte
	n, err := dns.PackDomainName(dns.Fqdn(text), buf[:], 0, nil, false)
	return dnswire.AppendLower(nil, buf[:n]), err
}

// withoutOPT returns a copy of a section without its OPT records.
func withoutOPT(section []dns.RR) []dns.RR {
	return slices.DeleteFunc(slices.Clone(section), func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeOPT })
}

// rrset is the records of a section that share owner name, type and class.
type rrset []dns.RR

// group returns the RRsets of a section, in order of first appearance and without OPT records. Owner
// names get the case that they have in the chain, because miekg/dns compresses case-sensitively.
func group(section []dns.RR, chain []string) (sets []rrset) {
	type id struct {
		name                   string
		rrtype, class, covered uint16
	}
	index := make(map[id]int)
	for _, rr := range section {
		h := rr.Header()
		k := id{name: dns.CanonicalName(h.Name), rrtype: h.Rrtype, class: h.Class}
		switch rr := rr.(type) {
		case *dns.OPT:
			continue
		case *dns.RRSIG:
			k.covered = rr.TypeCovered // RFC 4034 section 3
		}
		if i, ok := index[k]; ok {
			h.Name = sets[i][0].Header().Name
			sets[i] = append(sets[i], rr)
			continue
		}
		if i := slices.IndexFunc(chain, func(name string) bool { return strings.EqualFold(name, h.Name) }); i >= 0 {
			h.Name = chain[i]
		}
		index[k] = len(sets)
		sets = append(sets, rrset{rr})
	}
	return sets
}

// capTTLs gives each RRset a single TTL (RFC 2181 section 5.2) within the limits. The SOA record of
// a negative response gets the negative TTL (RFC 2308 section 3). It returns the smallest TTL
// before the limits were applied.
func capTTLs(sections *[numSections][]rrset, kind Kind, limits TTLPolicy) time.Duration {
	smallest := maxPeriod
	for section, sets := range sections {
		for _, set := range sets {
			ttl, limit := maxPeriod, limits.Positive
			for _, rr := range set {
				ttl = min(ttl, ttlDuration(rr.Header().Ttl))
				if soa, ok := rr.(*dns.SOA); ok && kind == Negative && section == authority {
					ttl, limit = min(ttl, ttlDuration(soa.Minttl)), limits.Negative
				}
			}
			for _, rr := range set {
				rr.Header().Ttl = seconds(min(ttl, limit))
			}
			smallest = min(smallest, ttl)
		}
	}
	return smallest
}

// ttlDuration treats a TTL with the top bit set as 0 (RFC 2181 section 8).
func ttlDuration(ttl uint32) time.Duration {
	if ttl > math.MaxInt32 {
		return 0
	}
	return time.Duration(ttl) * time.Second
}

func seconds(d time.Duration) uint32 { return uint32(d / time.Second) } // overflows after 136 years

// hasQuestion reports whether a packed message has the question in key.
func hasQuestion(wire, key []byte) bool {
	question, n := wire[dnswire.HeaderLen:], len(key)-keySuffixLen
	return len(question) >= n+4 && dnswire.EqualFold(question[:n], key[:n]) && bytes.Equal(question[n:n+4], key[n:n+4])
}

// scanRecords returns the TTL offset (as a big-endian uint16) and the length of each record from
// off on. The message must come from dns.Msg.Pack.
func scanRecords(wire []byte, off int) (offsets []byte, lengths []int) {
	for off < len(wire) {
		start := off
		for wire[off] != 0 && wire[off] < dnswire.Pointer {
			off += 1 + int(wire[off])
		}
		if wire[off] >= dnswire.Pointer {
			off++
		}
		ttl := off + 1 + 4 // after the name's last byte, the type and the class
		off = ttl + 6 + int(binary.BigEndian.Uint16(wire[ttl+4:]))
		offsets = binary.BigEndian.AppendUint16(offsets, uint16(ttl))
		lengths = append(lengths, off-start)
	}
	return offsets, lengths
}
