package freshness

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/corefile"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/search"
)

const (
	// ShortLifetime applies to responses that can change without an event on the Service watch.
	ShortLifetime = 2 * time.Second
	// confirmedLifetime is the limit for changes that the watch does not report, such as a rewrite
	// rule's. It is the TTL of kubeadm's Corefile.
	confirmedLifetime = 30 * time.Second
	// maxExtension gives that lifetime to CoreDNS's default TTL of 5 s. A TTL that its cache has nearly
	// used up makes clients query more often, and so must not be repeated for as long.
	maxExtension = 6
	// headlessStale limits stale answers that hold pod addresses, which other pods soon reuse.
	headlessStale = 5 * time.Minute
	// headlessOutageStale is their limit in an outage. It is the default of CoreDNS's serve_stale.
	headlessOutageStale = time.Hour
)

// evidence is what the watch says about the part of a response that concerns one name.
type evidence uint8

const (
	none      evidence = iota // the TTL applies
	confirmed                 // the watch would report a change
	volatile                  // it would not, or CoreDNS has yet to see one
)

// Lifetime implements [cache.Policy.Lifetime].
func (t *Tracker) Lifetime(chain [][]byte, m *dns.Msg, ttl time.Duration) (lifetime time.Duration, replaced bool) {
	var last evidence
	for i, name := range chain {
		var target []byte
		if i+1 < len(chain) {
			target = chain[i+1]
		}
		if last = t.judge(name, target, m); last == volatile {
			return min(ttl, ShortLifetime), ttl > ShortLifetime
		}
	}
	if last == confirmed && len(chain) == 1 {
		return max(ttl, min(maxExtension*ttl, confirmedLifetime)), true
	}
	return ttl, false
}

// judge compares the watch with what m says about name: a CNAME to target or, if that is nil, its
// rcode and addresses.
func (t *Tracker) judge(name, target []byte, m *dns.Msg) evidence {
	rules, qtype, nxdomain := t.rules.Load(), m.Question[0].Qtype, target == nil && m.Rcode == dns.RcodeNameError
	n := rules.parse(name)
	s, current := t.serviceOf(n)
	effect := rules.aaaaEffect(name, qtype)
	if effect == corefile.AAAAAsA {
		qtype = dns.TypeA
	}
	switch rcode, fromTemplate := templateRcode(effect); {
	case fromTemplate && m.Rcode == rcode && len(m.Answer) == 0 && !rules.alwaysForwards(name):
		return confirmed // it does not depend on the Services
	case current && nxdomain && (n.Place == search.LastStep || s.Type == kube.ServiceAbsent):
		if rules.alwaysForwards(name) { // it may come from another server
			return none
		}
		return confirmed
	case n.Place == search.PodName && rules.Dependencies.Pods:
		return volatile
	case n.Service == "":
		return none
	case !current, rules.Dependencies.Services:
		return volatile
	case n.Place == search.BelowService, nxdomain: // EndpointSlices are not watched: they cost far more than Services
		return volatile
	case s.Type == kube.ServiceExternalName:
		// A response without data may hide a failure, or depend on a target that it does not name.
		hasData := slices.ContainsFunc(m.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype == qtype })
		if hasData && slices.Equal(target, wireName(s.ExternalName)) {
			return none
		}
	case s.Type != kube.ServiceClusterIP, target != nil:
		return volatile
	case qtype != dns.TypeA && qtype != dns.TypeAAAA:
		if len(m.Answer) == 0 { // SRV records depend on the ports
			return none
		}
	case slices.Equal(addresses(m, name), inFamily(s.ClusterIPs, qtype == dns.TypeA)):
		return confirmed
	}
	return volatile
}

// addresses returns the addresses of name in the answer section.
func addresses(m *dns.Msg, name []byte) (addrs []netip.Addr) {
	for _, rr := range m.Answer {
		var addr netip.Addr
		switch rr := rr.(type) {
		case *dns.A:
			addr, _ = netip.AddrFromSlice(rr.A.To4())
		case *dns.AAAA:
			addr, _ = netip.AddrFromSlice(rr.AAAA)
		}
		if strings.EqualFold(rr.Header().Name, dnswire.NameString(name)) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

func inFamily(addrs []netip.Addr, ipv4 bool) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(addrs), func(a netip.Addr) bool { return a.Is4() != ipv4 })
}

// wireName returns nil for an invalid name.
func wireName(text string) []byte {
	name, _ := dnswire.ParseName(text)
	return name
}

// Limit lowers the configured limits for a name as far as its Service requires.
func (t *Tracker) Limit(name []byte, p cache.TTLPolicy) cache.TTLPolicy {
	n := t.parse(name)
	if s, _ := t.serviceOf(n); n.Service != "" && (s.Type == kube.ServiceHeadless || s.Type == kube.ServiceUnknown) {
		p.Stale = min(p.Stale, headlessStale)
	}
	return p
}

// LimitData implements [cache.Policy.LimitData]. It limits the stale answers that may hold pods'
// addresses, because a reused address can lead to another tenant's pod. Negative answers for the same
// names must outlast them in an outage, since they include search steps.
func (t *Tracker) LimitData(owner []byte, p cache.TTLPolicy) cache.TTLPolicy {
	if !t.namesPods(owner) {
		return p
	}
	p.Stale = min(p.Stale, headlessStale)
	p.OutageStale = min(p.OutageStale, headlessOutageStale)
	if t.rules.Load().Strict {
		p.OutageStale = p.Stale
	}
	return p
}

// namesPods reports whether the records of name may come from a Service's endpoints.
func (t *Tracker) namesPods(name []byte) bool {
	n := t.parse(name)
	if n.Service == "" {
		return false
	}
	switch s, _ := t.serviceOf(n); s.Type {
	case kube.ServiceExternalName:
		return false
	case kube.ServiceClusterIP:
		isPort := name[1] == '_' // its SRV record points to the Service
		return n.Place == search.BelowService && !isPort
	default: // also an absent Service, which CoreDNS may have seen before the watch
		return true
	}
}

// Contains reports whether name is in one of the cluster's zones.
func (t *Tracker) Contains(name []byte) bool { return t.parse(name).Place != search.Outside }

// ExternalName returns the target of the ExternalName Service that name belongs to, or nil.
func (t *Tracker) ExternalName(name []byte) []byte {
	if s, _ := t.serviceOf(t.parse(name)); s.Type == kube.ServiceExternalName {
		return wireName(s.ExternalName)
	}
	return nil
}
