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

// addressSet returns the index and size of the first A or AAAA RRset, given the length of each
// packed record. Records of different lengths cannot be rotated in place, so n is then 0.
func addressSet(sets []rrset, lengths []int) (first, n int) {
	for _, set := range sets {
		if t := set[0].Header().Rrtype; t == dns.TypeA || t == dns.TypeAAAA {
			if l := lengths[first:][:len(set)]; slices.Min(l) != slices.Max(l) {
				break
			}
			return first, len(set)
		}
		first += len(set)
	}
	return 0, 0
}

// rotate rewrites the address records of a reply. Its records start at from, and it holds kept
// address records, which are fewer than the entry's if it is truncated.
func (e Entry) rotate(msg []byte, from, kept int, id uint16) {
	first, n := e.addresses()
	k := rotation(id, n)
	ttl, body := e.ttlOff(first), e.body()
	size := e.ttlOff(first+1) - ttl
	start := ttl + 6 + int(be16(body, ttl+4-from)) - size
	set := body[start-from:][:n*size]
	msg = msg[start:][:kept*size]
	copy(msg[copy(msg, set[k*size:]):], set)
}
