package cache

import (
	"time"

	"github.com/miekg/dns"
)

// maxPeriod caps every duration of a TTLPolicy (RFC 8767 section 4).
const maxPeriod = 7 * 24 * time.Hour

// TTLPolicy limits how long a response is cached. The durations must not be negative.
type TTLPolicy struct {
	Positive time.Duration // maximum TTL of a positive response
	Negative time.Duration // maximum TTL of NXDOMAIN and NODATA
	Stale    time.Duration // how long after expiry a response may be served stale; 0 disables that
	// OutageStale replaces Stale in an outage; see [Cache.SetOutage]. It has no
	// effect if Stale is 0, or at least as long.
	OutageStale time.Duration
}

// outageStale returns the stale window in an outage.
func (p TTLPolicy) outageStale() time.Duration {
	if p.Stale == 0 {
		return 0
	}
	return max(p.Stale, p.OutageStale)
}

// Min returns the smaller value of each limit.
func (p TTLPolicy) Min(o TTLPolicy) TTLPolicy {
	return TTLPolicy{
		Positive:    min(p.Positive, o.Positive),
		Negative:    min(p.Negative, o.Negative),
		Stale:       min(p.Stale, o.Stale),
		OutageStale: min(p.OutageStale, o.OutageStale),
	}
}

// Policy decides by name how responses are cached. Its functions receive lowercased wire-format
// names, and must be safe for concurrent use.
type Policy struct {
	// TTL is called for the qname and every CNAME target. The smallest limits apply.
	TTL func(name []byte) TTLPolicy

	// LimitData, if not nil, may lower those limits for a response that answers with more than its
	// CNAME chain. owner is the last CNAME target, or else the qname.
	LimitData func(owner []byte, limits TTLPolicy) TTLPolicy

	// Lifetime, if not nil, may replace the time for which a response is fresh, within the limits.
	// The TTLs in replies are then not aged, as if each came from the upstream. chain holds the
	// qname and the CNAME targets, and ttl is the response's own lifetime, which is not 0. m is
	// read-only.
	Lifetime func(chain [][]byte, m *dns.Msg, ttl time.Duration) (lifetime time.Duration, replaced bool)

	// MinTTL raises each lower TTL, and with it the time for which the response is fresh. The
	// limits take precedence.
	MinTTL time.Duration

	// Rotate reports whether the address records for a qname are rotated in each reply.
	// Otherwise they keep the upstream's order. If it is nil, they are always rotated.
	Rotate func(name []byte) bool
}

// Fixed returns a Policy with the same limits for every name.
func Fixed(p TTLPolicy) Policy {
	return Policy{TTL: func([]byte) TTLPolicy { return p }}
}
