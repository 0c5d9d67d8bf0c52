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
// resolve its target. CoreDNS returns NOERROR then, so hidesFailure asks the upstream for the target.
func (r *Resolver) hidesFailure(f *flight, resp upstream.Response) bool {
	if resp.Rcode != dns.RcodeSuccess || resp.Positive || resp.Truncated {
		return false
	}
	if old, ok := r.anyCached(f.target.key, r.cache.Now()); !ok || old.entry.Kind() != cache.Positive {
		return false
	}

	s := f.settings
	q := f.target.Query
	q.Name = s.unresolvedTarget(f.target.Name, resp)
	if bytes.Equal(q.Name, f.target.Name) {
		return false // not an alias
	}
	q.External = s.isExternal(q.Name)
	confirmation, err := s.Forwarder.Exchange(r.ctx, q)
	if err != nil {
		return true
	}
	negative := confirmation.Wire != nil && !confirmation.Positive && !confirmation.Truncated
	blocked := confirmation.Block != 0
	return !negative && !blocked
}

// unresolvedTarget returns the last known name of an alias whose response has no data, or name itself
// if nothing is left to resolve. The file and template plugins return the CNAME records that they have.
// The kubernetes plugin omits that of an ExternalName Service, so the watch supplies it.
func (s *Settings) unresolvedTarget(name []byte, resp upstream.Response) []byte {
	_ = resp.Decode(func(m *dns.Msg) { // handleResponse reports an invalid response
		if end := cache.DanglingTarget(m); end != nil {
			name = end
		}
	})
	if s.Cluster == nil {
		return name
	}
	for range maxAliases {
		next := s.Cluster.ExternalName(name)
		if next == nil {
			break
		}
		name = next
	}
	return name
}
