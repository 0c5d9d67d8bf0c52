package resolver

import (
	"slices"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// maxAliases is the longest chain of ExternalName Services that is followed. It ends a loop.
const maxAliases = 8

// isExternal provides [upstream.Query.External].
func (s *Settings) isExternal(name []byte) bool {
	return s.Cluster != nil && (!s.Cluster.Contains(name) || s.Cluster.ExternalName(name) != nil)
}

// hidesFailure reports whether an ExternalName Service has lost its records only because CoreDNS could
// not resolve its target. CoreDNS returns NOERROR then, so the target has to confirm the loss.
func (r *Resolver) hidesFailure(f *flight, resp upstream.Response) bool {
	s, target := f.settings, f.query
	if s.Cluster == nil || resp.Rcode != dns.RcodeSuccess || s.Cluster.ExternalName(target.Name) == nil {
		return false
	}
	if old, ok := r.anyCached(f.key, r.cache.Now()); !ok || old.entry.Kind() != cache.Positive || hasData(resp) {
		return false
	}
	for range maxAliases {
		if next := s.Cluster.ExternalName(target.Name); next != nil {
			target.Name = next
		}
	}
	target.External = s.isExternal(target.Name)
	confirmation, err := s.Forwarder.Exchange(r.ctx, target)
	return err != nil || confirmation.Wire == nil && confirmation.Block == 0 || hasData(confirmation)
}

// hasData reports whether a response has records of the type in its question.
func hasData(resp upstream.Response) (found bool) {
	_ = resp.Decode(func(m *dns.Msg) { // an error response has none
		found = slices.ContainsFunc(m.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype == m.Question[0].Qtype })
	})
	return found
}
