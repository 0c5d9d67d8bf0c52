package resolver

import (
	"bytes"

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

// hidesFailure reports whether an alias has lost its cached records only because CoreDNS could not
// resolve its target. CoreDNS returns NOERROR then, so the target has to confirm the loss.
func (r *Resolver) hidesFailure(f *flight, resp upstream.Response) bool {
	if resp.Rcode != dns.RcodeSuccess || resp.Positive || resp.Truncated {
		return false
	}
	if old, ok := r.anyCached(f.target.key, r.cache.Now()); !ok || old.entry.Kind() != cache.Positive {
		return false
	}
	s, target := f.settings, f.target.Query
	if target.Name = s.unresolvedTarget(f.target.Name, resp); bytes.Equal(target.Name, f.target.Name) {
		return false
	}
	target.External = s.isExternal(target.Name)
	confirmation, err := s.Forwarder.Exchange(r.ctx, target)
	denied := confirmation.Wire != nil && !confirmation.Positive && !confirmation.Truncated
	return err != nil || !denied && confirmation.Block == 0
}

// unresolvedTarget returns the last known name of an alias whose response has no data, or name itself
// if nothing is left to resolve. The file and template plugins return the CNAME records that they have.
// The kubernetes plugin omits that of an ExternalName Service, so the watch supplies it.
func (s *Settings) unresolvedTarget(name []byte, resp upstream.Response) []byte {
	_ = resp.Decode(func(m *dns.Msg) { // forward reports an invalid response
		if end := cache.DanglingTarget(m); end != nil {
			name = end
		}
	})
	for i := 0; i < maxAliases && s.Cluster != nil; i++ {
		if next := s.Cluster.ExternalName(name); next != nil {
			name = next
		}
	}
	return name
}
