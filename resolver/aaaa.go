package resolver

import (
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// suppressesAAAA reports whether AAAAZone makes the answer to q NODATA. Validating clients (DO)
// are exempt, because they would reject the unsigned response. The ipv6hint of HTTPS records is
// left in place: clients without IPv6 ignore it (RFC 9460 section 7.3).
func (s *Settings) suppressesAAAA(q upstream.Query) bool {
	if s.AAAAZone == nil || q.DO {
		return false
	}
	return q.Type == dnswire.TypeAAAA && q.Class == dnswire.ClassIN && !dnswire.IsSubdomain(q.Name, s.AAAAZone)
}

// noData synthesizes a NODATA response (RFC 2308 section 2.2). NXDOMAIN would also negate the
// name's A records. The SOA is owned by the root so that it covers every name.
func noData(q upstream.Query) *dns.Msg {
	const (
		ttl    = 300                 // seconds
		origin = "dnsguard.invalid." // reserved by RFC 6761 section 6.4
	)
	m := new(dns.Msg).SetQuestion(dnswire.NameString(q.Name), q.Type)
	m.Response = true
	m.RecursionAvailable = true
	m.Ns = []dns.RR{&dns.SOA{
		Hdr:     dns.RR_Header{Name: ".", Rrtype: dns.TypeSOA, Class: q.Class, Ttl: ttl},
		Ns:      origin,
		Mbox:    "hostmaster." + origin,
		Serial:  1,
		Refresh: 3600,
		Retry:   600,
		Expire:  86400,
		Minttl:  ttl,
	}}
	return m
}
