package resolver

import (
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// aaaaNegativeTTL is how long a denial of IPv6 addresses holds, in seconds:
// the policy does not change from one minute to the next.
const aaaaNegativeTTL = 300

// withoutAAAA reports whether the policy answers the question: IPv6 addresses
// of a name outside the zone that keeps them. A validating client (DO) is
// spared: to it, our unsigned denial would be bogus. HTTPS and SVCB records
// stay as they are, ipv6hint included: a hint is tried beside A and AAAA (RFC
// 9460 section 7.3), and a client without IPv6 passes over it.
func (s *Settings) withoutAAAA(q upstream.Query) bool {
	return s.AAAAZone != nil && q.Type == dnswire.TypeAAAA && !q.DO && !dnswire.IsSubdomain(q.Name, s.AAAAZone)
}

// noAAAA answers NODATA (RFC 2308 section 2.2): the name may well exist, so it
// is never NXDOMAIN, which would deny its IPv4 addresses too (RFC 4074 section
// 4.2). The SOA record is the root's name and ours: it covers every name.
func (r *Resolver) noAAAA(s *Settings, key []byte, q upstream.Query) outcome {
	m := new(dns.Msg).SetQuestion(nameText(q.Name), q.Type)
	m.Response, m.RecursionAvailable = true, true
	m.Ns = []dns.RR{&dns.SOA{
		Hdr: dns.RR_Header{Name: ".", Rrtype: dns.TypeSOA, Class: q.Class, Ttl: aaaaNegativeTTL},
		Ns:  policyZone, Mbox: "hostmaster." + policyZone, Serial: 1, Refresh: 3600, Retry: 600, Expire: 86400, Minttl: aaaaNegativeTTL,
	}}
	e, _ := r.cache.Put(key, m, r.cache.Now(), s.CachePolicy)
	return outcome{entry: e, ok: true}
}

// policyZone is a name that nobody can own (RFC 6761 section 6.4).
const policyZone = "dnsguard.invalid."
