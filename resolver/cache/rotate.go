package cache

import (
	"slices"

	"github.com/miekg/dns"
)

// rotation returns by how many positions n address records are rotated. Like CoreDNS's loadbalance
// plugin, this spreads clients that use the first address. It depends only on the query ID, so the
// datapath computes the same order. Fibonacci hashing also spreads sequential IDs evenly.
func rotation(id uint16, n int) int {
	return int(uint64(uint32(id)*0x9e3779b1) * uint64(n) >> 32)
}

// addressSet returns the index and size of the first A or AAAA RRset of a section, given its RRsets
// and the length of each packed record. Only adjacent records of equal length can be rotated in place,
// so n is 0 for others.
func addressSet(section []dns.RR, sets []rrset, lengths []int) (first, n int) {
	i := slices.IndexFunc(sets, func(set rrset) bool {
		t := set[0].Header().Rrtype
		return t == dns.TypeA || t == dns.TypeAAAA
	})
	if i < 0 {
		return 0, 0
	}
	first, n = slices.Index(section, sets[i][0]), len(sets[i])
	if l := lengths[first:][:n]; !slices.Equal(section[first:][:n], sets[i]) || slices.Min(l) != slices.Max(l) {
		return 0, 0
	}
	return first, n
}

// rotate rewrites the address records of a reply. It holds kept of them, which are fewer than the
// entry's if it is truncated.
func (e Entry) rotate(msg []byte, kept int, id uint16) {
	first, n := e.addresses()
	k := rotation(id, n)
	size := e.ttlOff(first+1) - e.ttlOff(first)
	start := e.recordEnd(first) - size
	set := e.body()[start-e.firstRecord():][:n*size]
	msg = msg[start:][:kept*size]
	copy(msg[copy(msg, set[k*size:]):], set)
}
