package resolver

import (
	"bytes"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/resolver/cache"
)

// A client often asks a companion question beside the one for the address that it needs, and waits
// for both. In an outage, a known address is of no use unless the companion gets a response too.

// companion is the response that lets such a lookup finish. The zero value means that there is
// none.
type companion struct {
	negative     cache.Entry // for AAAA, what the answer for A suggests; never stored
	grpcMetadata bool        // the client goes on after an error, so it gets one at once
}

func (c *companion) responds() bool { return present(c.negative) || c.grpcMetadata }

// companion returns the response of last resort for q's target. Since that is a guess, there is one
// only if the query could get no other.
func (r *Resolver) companion(s *Settings, q *query, now time.Duration) companion {
	if !r.unanswerable(s, q) {
		return companion{}
	}
	return companion{negative: r.negativeAAAA(&q.target, now), grpcMetadata: isGRPCMetadata(&q.target)}
}

// unanswerable reports whether a confirmed outage keeps both the Forwarder and reinjection from
// answering q.
func (r *Resolver) unanswerable(s *Settings, q *query) bool {
	switch name := q.target.Name; {
	case !r.outage.Load():
		return false
	case s.Forwarder.ServiceDown():
		return s.Forwarder.Down(name) || q.CacheOnly // such a client may not use the name's own servers
	default: // an unsynced CoreDNS still forwards the other names
		return s.Cluster != nil && s.Cluster.Contains(name)
	}
}

// negativeAAAATTL is short, because the name may have an IPv6 address that clients can use after
// the outage.
const negativeAAAATTL = time.Second

// negativeAAAA returns the answer to an AAAA question that follows from the cached answer for A, or
// the zero Entry. getaddrinfo needs both, but the name's earlier clients may have asked only for A,
// as Java does with preferIPv4Stack.
func (r *Resolver) negativeAAAA(t *target, now time.Duration) cache.Entry {
	if t.Type != dns.TypeAAAA || t.DO || t.Subnet != nil {
		return cache.Entry{}
	}
	a, ok := r.anyCached(cache.AppendKey(nil, t.Name, dns.TypeA, t.Class, t.DO, t.CD), now)
	if !ok {
		return cache.Entry{}
	}

	m := noData(t.Query)
	switch {
	case a.entry.Rcode() == dns.RcodeNameError:
		m.Rcode = dns.RcodeNameError
	case a.entry.Kind() != cache.Positive:
		return cache.Entry{} // the name may have only IPv6 addresses
	}
	return cache.Pack(t.key, m, now, cache.Fixed(cache.TTLPolicy{Negative: negativeAAAATTL}))
}

// isGRPCMetadata reports whether t is a question on which gRPC clients wait before they connect,
// although they accept an error. Other TXT and SRV questions must not be included: a mongodb+srv
// client, for example, fails or loses its options after an error.
func isGRPCMetadata(t *target) bool {
	switch t.Type {
	case dns.TypeTXT: // the service config (gRFC A2)
		return bytes.HasPrefix(t.Name, []byte("\x0c_grpc_config"))
	case dns.TypeSRV: // balancers (gRFC A5), asked for by every program that links grpclb
		return bytes.HasPrefix(t.Name, []byte("\x07_grpclb\x04_tcp"))
	}
	return false
}
