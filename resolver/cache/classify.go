package cache

import (
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// maxChain is the longest CNAME chain that is cached. Other resolvers stop at 10 (dnsmasq),
// 11 (Unbound), 13 (Knot) or 16 (BIND before 9.20).
const maxChain = 16

// class is the meaning of a response for its question (RFC 2308 section 2).
type class uint8

const (
	classUnusable class = iota // truncated, or an rcode other than NOERROR and NXDOMAIN
	classPositive              // the requested type exists at the end of the CNAME chain
	classNegative              // NXDOMAIN or NODATA, with an SOA record that covers the end of the chain
	classNoSOA                 // NXDOMAIN or NODATA without one, and therefore without a TTL
	classInvalid               // a looping or overlong chain, or NXDOMAIN with the requested data
)

// classify returns the class of a response with one question, and its CNAME chain: the qname,
// followed by each target.
func classify(m *dns.Msg) (class, []string) {
	usableRcode := m.Rcode == dns.RcodeSuccess || m.Rcode == dns.RcodeNameError
	if m.Truncated || !usableRcode {
		return classUnusable, nil
	}

	q := m.Question[0]
	chain := cnameChain(m)
	end := chain[len(chain)-1]
	owned := func(owner string) bool { return strings.EqualFold(owner, end) }
	covers := func(owner string) bool { return dns.IsSubDomain(owner, end) }
	found := find(m.Answer, q.Qtype, q.Qclass, owned) != nil
	switch {
	case len(chain) > 1+maxChain, found && m.Rcode == dns.RcodeNameError:
		return classInvalid, chain
	case found:
		return classPositive, chain
	case find(m.Ns, dns.TypeSOA, q.Qclass, covers) != nil:
		return classNegative, chain
	default:
		return classNoSOA, chain
	}
}

// DanglingTarget returns the end of a response's CNAME chain, lowercased and in wire format, if the
// response has neither data nor an SOA record for that name. Otherwise it returns nil.
func DanglingTarget(m *dns.Msg) []byte {
	if len(m.Question) != 1 {
		return nil
	}
	class, chain := classify(m)
	if !dangles(class, chain) {
		return nil
	}
	name, err := wireName(chain[len(chain)-1])
	if err != nil {
		return nil
	}
	return name
}

func dangles(c class, chain []string) bool { return c == classNoSOA && len(chain) > 1 }

// cnameChain follows the CNAME records from the qname, for at most maxChain+1 steps.
func cnameChain(m *dns.Msg) []string {
	q := m.Question[0]
	chain := []string{q.Name}
	atEnd := func(owner string) bool { return strings.EqualFold(owner, chain[len(chain)-1]) }
	for q.Qtype != dns.TypeCNAME && q.Qtype != dns.TypeANY && len(chain) <= 1+maxChain {
		cname, ok := find(m.Answer, dns.TypeCNAME, q.Qclass, atEnd).(*dns.CNAME)
		if !ok {
			break
		}
		chain = append(chain, cname.Target)
	}
	return chain
}

// find returns the first matching record, or nil. The type and class may be ANY.
func find(section []dns.RR, rrtype, rrclass uint16, owner func(string) bool) dns.RR {
	i := slices.IndexFunc(section, func(rr dns.RR) bool {
		h := rr.Header()
		typeMatches := rrtype == h.Rrtype || rrtype == dns.TypeANY
		classMatches := rrclass == h.Class || rrclass == dns.ClassANY
		return typeMatches && classMatches && owner(h.Name)
	})
	if i < 0 {
		return nil
	}
	return section[i]
}
