package cache

import (
	"slices"

	"github.com/miekg/dns"
)

// rotation returns by how many positions n address records are rotated. Like CoreDNS's loadbalance
// plugin, this spreads clients that use the first address. It depends only on the query ID, so the
// datapath computes the same order. Fibonacci hashing also spreads sequential IDs evenly.
func rotation(id uint16, n int) int {
	const fibonacci = 0x9e3779b1 // a prime near 2^32 divided by the golden ratio
	hash := uint32(id) * fibonacci
	return int(uint64(hash) * uint64(n) >> 32) // scales it to [0, n)
}

// addressSet returns the index and size of the first A or AAAA RRset of a section, given its RRsets
// and the length of each packed record. Only adjacent records of equal length can be rotated in
// place, so n is 0 for others.
func addressSet(section []dns.RR, sets []rrset, lengths []int) (first, n int) {
	i := slices.IndexFunc(sets, func(set rrset) bool {
		t := set[0].Header().Rrtype
		return t == dns.TypeA || t == dns.TypeAAAA
	})
	if i < 0 {
		return 0, 0
	}

	set := sets[i]
	first = slices.Index(section, set[0])
	n = len(set)
	adjacent := slices.Equal(section[first:first+n], set)
	setLengths := lengths[first : first+n]
	if !adjacent || slices.Min(setLengths) != slices.Max(setLengths) {
		return 0, 0
	}
	return first, n
}

// rotate rewrites the address records in msg. kept is their number, which in a truncated reply is
// less than in the entry.
func (e Entry) rotate(msg []byte, kept int, id uint16) {
	first, n := e.addresses()
	by := rotation(id, n)
	size := e.ttlOff(first+1) - e.ttlOff(first)
	start := e.recordEnd(first) - size
	set := e.body()[start-e.firstRecord():][:n*size]

	dst := msg[start:][:kept*size]
	copied := copy(dst, set[by*size:])
	copy(dst[copied:], set)
}
