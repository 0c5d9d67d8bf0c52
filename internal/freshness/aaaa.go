package freshness

import (
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/corefile"
	"github.com/dnsguard/dnsguard/resolver/search"
)

// aaaaEffect returns what the Corefile's rules for AAAA do to a query.
func (r *Rules) aaaaEffect(name []byte, qtype uint16) corefile.AAAAEffect {
	if qtype != dns.TypeAAAA {
		return corefile.AAAAUnchanged
	}
	return r.AAAA.Effect(name)
}

// templateRcode returns the rcode of a template's negative response, if the effect is one.
func templateRcode(effect corefile.AAAAEffect) (rcode int, ok bool) {
	switch effect {
	case corefile.AAAANoData:
		return dns.RcodeSuccess, true
	case corefile.AAAANXDomain:
		return dns.RcodeNameError, true
	default:
		return 0, false
	}
}

// withEffect returns CoreDNS's response for n, given the kubernetes plugin's response m, which must
// have come from n.Response for s. It returns nil if the response is not known.
func withEffect(effect corefile.AAAAEffect, m *dns.Msg, n search.ClusterName, s search.Service) *dns.Msg {
	switch effect {
	case corefile.AAAAUnchanged:
		return m
	case corefile.AAAAAsA:
		rewritten := n.Response(dns.TypeA, s)
		rewritten.Question = m.Question
		return rewritten
	case corefile.AAAANoData, corefile.AAAANXDomain:
		negative := n.Response(dns.TypeAAAA, search.Service{Absent: true})
		negative.Rcode, _ = templateRcode(effect)
		return negative
	default:
		return nil
	}
}
