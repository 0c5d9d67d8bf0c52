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
	"github.com/dnsguard/dnsguard/resolver/search"
)

const (
	// ShortLifetime applies to responses that can change without an event on the Service watch.
	ShortLifetime = 2 * time.Second
	// burstLifetime replaces ShortLifetime for a headless Service that CoreDNS does not cache. A
	// client that got the address of a deleted pod would wait for its whole connect timeout. This
	// only absorbs bursts, and limits a question to 10 upstream queries a second.
	burstLifetime = 100 * time.Millisecond
	// confirmedLifetime is the limit for changes that the watch does not report, such as a rewrite
	// rule's. It is the TTL of kubeadm's Corefile.
	confirmedLifetime = 30 * time.Second
	// maxExtension is the largest ratio of a lifetime to the TTL. With 6, CoreDNS's default TTL of
	// 5 s gets the whole confirmedLifetime. But a response from CoreDNS's cache may have only 1 s
	// left. Clients get that TTL for as long as we keep the response, and so query more often. Such
	// a response is kept for 6 s instead of 30.
	maxExtension = 6
	// maxChain ends a loop of ExternalName Services. It is the number of names in the longest chain
	// that CoreDNS 1.15 resolves within a zone; see maxCnameChainLength in plugin/backend_lookup.go.
	maxChain = 12
)

// evidence is what the watch says about the part of a response that concerns one name.
type evidence uint8

const (
	none      evidence = iota // the watch says nothing, so the TTL applies
	confirmed                 // the response matches the watch, which would report a change
	volatile                  // the answer contradicts the watch, or can change without an event
)

// Lifetime returns how long the response m stays fresh, as the cache's Policy.Lifetime. chain holds
// the queried name, followed by the targets of its CNAME records.
func (t *Tracker) Lifetime(chain [][]byte, m *dns.Msg, ttl time.Duration) (lifetime time.Duration, replaced bool) {
	var last evidence
	for i, name := range chain {
		var target []byte
		if i+1 < len(chain) {
			target = chain[i+1]
		}
		last = t.judge(name, target, m)
		if last == volatile {
			limit := t.volatileLifetime(chain[0])
			return min(ttl, limit), ttl > limit
		}
	}
	if last == confirmed && len(chain) == 1 {
		return max(ttl, min(maxExtension*ttl, confirmedLifetime)), true
	}
	return ttl, false
}

// volatileLifetime returns the lifetime of the volatile responses for a queried name.
//
// It must not depend on the response. If NXDOMAIN were kept for longer than addresses, a moment
// without a ready pod would fail lookups for all that time. ExternalName Services are therefore
// followed in the watch, because CoreDNS omits the CNAME while its target has no address.
func (t *Tracker) volatileLifetime(name []byte) time.Duration {
	if uncached, _ := t.rules.Load().Uncached.Match(name); !uncached {
		return ShortLifetime
	}
	for range maxChain {
		n := t.parse(name)
		s, _ := t.serviceOf(n)
		if s.Type == kube.ServiceHeadless {
			return burstLifetime
		}
		if s.Type != kube.ServiceExternalName || n.Place != search.ServiceName {
			break
		}
		name = wireName(s.ExternalName)
	}
	return ShortLifetime
}

// judge compares the watch with what m says about name: a CNAME to target or, if that is nil, its
// rcode and addresses.
func (t *Tracker) judge(name, target []byte, m *dns.Msg) evidence {
	rules := t.rules.Load()
	n := rules.parse(name)
	s, current := t.serviceOf(n)

	qtype := m.Question[0].Qtype
	effect := rules.aaaaEffect(name, qtype)
	if effect == corefile.AAAAAsA {
		qtype = dns.TypeA
	}
	rcode, hasTemplate := templateRcode(effect)
	fromTemplate := hasTemplate && m.Rcode == rcode && len(m.Answer) == 0
	nxdomain := target == nil && m.Rcode == dns.RcodeNameError
	knownAbsent := current && (n.Place == search.LastStep || s.Type == kube.ServiceAbsent)

	switch {
	case fromTemplate && !rules.alwaysForwards(name):
		return confirmed // the answer does not depend on the Services
	case nxdomain && knownAbsent:
		if rules.alwaysForwards(name) { // the answer may come from another server
			return none
		}
		return confirmed
	case n.Place == search.PodName && rules.Dependencies.Pods:
		return volatile
	case n.Service == "":
		return none
	case !current, rules.Dependencies.Services:
		return volatile
	case n.Place == search.BelowService, nxdomain:
		return volatile // the answer may depend on EndpointSlices, which are too expensive to watch
	case s.Type == kube.ServiceExternalName:
		return judgeExternalName(s, target, qtype, m)
	case s.Type == kube.ServiceClusterIP && target == nil:
		return judgeClusterIP(s, name, qtype, m)
	default:
		return volatile
	}
}

// judgeExternalName compares an ExternalName Service with the target of its CNAME in m.
func judgeExternalName(s kube.Service, target []byte, qtype uint16, m *dns.Msg) evidence {
	// CoreDNS answers NODATA for an ExternalName Service both if the target has no such record and
	// if the target could not be resolved. That response also lacks the CNAME, so invalidating the
	// target would not remove it from the cache. A response is therefore kept for its TTL only if
	// it has data, and a CNAME to the target that the watch shows.
	hasData := slices.ContainsFunc(m.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype == qtype })
	if hasData && slices.Equal(target, wireName(s.ExternalName)) {
		return none
	}
	return volatile
}

// judgeClusterIP compares a ClusterIP Service with the records for its name in m.
func judgeClusterIP(s kube.Service, name []byte, qtype uint16, m *dns.Msg) evidence {
	if qtype != dns.TypeA && qtype != dns.TypeAAAA {
		if len(m.Answer) > 0 {
			return volatile // SRV records depend on the ports, which are not compared
		}
		return none
	}
	if slices.Equal(addresses(m, name), inFamily(s.ClusterIPs, qtype == dns.TypeA)) {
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

// Contains reports whether name is in one of the cluster's zones.
func (t *Tracker) Contains(name []byte) bool { return t.parse(name).Place != search.Outside }

// ExternalName returns the target of the ExternalName Service that name belongs to, or nil.
func (t *Tracker) ExternalName(name []byte) []byte {
	if s, _ := t.serviceOf(t.parse(name)); s.Type == kube.ServiceExternalName {
		return wireName(s.ExternalName)
	}
	return nil
}
