package freshness

import (
	"time"

	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/search"
)

const (
	// headlessStale limits stale answers that hold pod addresses, which other pods soon reuse.
	headlessStale = 5 * time.Minute
	// headlessOutageStale is their limit in an outage. It is the default of CoreDNS's serve_stale.
	headlessOutageStale = time.Hour
)

// podDependence says which responses for a name may depend on a Service's pods. That limits how
// long they are served after their expiry:
//
//	                negative response   response with data
//	noResponses     as configured       as configured
//	dataResponses   as configured       5 min, or 1 h in an outage
//	allResponses    5 min               5 min, or 1 h in an outage
//
// In an outage, negative responses keep their configured limit. They include the search steps, so
// they must outlast the data that those lead to. With [Rules.Strict], an outage does not extend the
// 5 min of a response with data.
//
// The cache applies [Tracker.LimitName] to both columns, and then [Tracker.LimitData] to the
// second.
type podDependence uint8

const (
	noResponses podDependence = iota
	dataResponses
	allResponses
)

func (t *Tracker) podDependence(name []byte) podDependence {
	n := t.parse(name)
	if n.Service == "" {
		return noResponses
	}
	s, _ := t.serviceOf(n)
	switch s.Type {
	case kube.ServiceHeadless, kube.ServiceUnknown:
		return allResponses
	case kube.ServiceExternalName:
		return noResponses
	case kube.ServiceClusterIP:
		isPort := name[1] == '_' // as in _http._tcp, whose SRV record points to the Service
		if n.Place == search.BelowService && !isPort {
			return dataResponses
		}
		return noResponses
	default: // an absent Service, which CoreDNS may have seen before the watch
		return dataResponses
	}
}

// LimitName lowers the limits of every response for a name under a Service that may be headless.
// Such a name appears and disappears with the pods.
func (t *Tracker) LimitName(name []byte, p cache.TTLPolicy) cache.TTLPolicy {
	if t.podDependence(name) == allResponses {
		p.Stale = min(p.Stale, headlessStale)
	}
	return p
}

// LimitData implements [cache.Policy.LimitData]. It lowers the limits of a response that may hold
// pods' addresses, even in an outage, because a reused address can lead to another tenant's pod.
func (t *Tracker) LimitData(owner []byte, p cache.TTLPolicy) cache.TTLPolicy {
	if t.podDependence(owner) == noResponses {
		return p
	}
	p.Stale = min(p.Stale, headlessStale)
	p.OutageStale = min(p.OutageStale, headlessOutageStale)
	if t.rules.Load().Strict {
		p.OutageStale = p.Stale
	}
	return p
}
