package resolver

import (
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// derivable reports whether the response to q may follow from another, or from the Services. Neither
// would have signatures or a client subnet.
func (s *Settings) derivable(q upstream.Query) bool {
	return s.Cluster != nil && isAddress(q.Type) && q.Class == dnswire.ClassIN && !q.DO && q.Subnet == nil && !s.suppressesAAAA(q)
}

// cut returns the NXDOMAIN cut (RFC 8020) that decides q, lowercased and in wire form, or nil. rcode is
// as for [Cluster.Cut].
func (s *Settings) cut(q upstream.Query) (cut []byte, rcode uint16) {
	if !s.Cuts || !s.derivable(q) {
		return nil, 0
	}
	return s.Cluster.Cut(q.Name, q.Type)
}

func cutKey(cut []byte, q upstream.Query) []byte {
	return cache.AppendKey(nil, cut, dnswire.TypeA, q.Class, q.DO, q.CD)
}

// lookupCut answers a miss from the cached NXDOMAIN for its cut. Most search steps share a few cuts,
// such as com.cluster.local. If the cut is not cached, it becomes q's target until leaveCut.
func (r *Resolver) lookupCut(s *Settings, q *query, o *outcome, now time.Duration) (found bool) {
	cut, rcode := s.cut(q.target)
	if cut == nil {
		return false
	}
	last, hasStale := r.cache.Stale(q.key, now)
	if hasStale && (last.Rcode() != rcode || last.Answers() > 0) {
		return false // CoreDNS does not, or not yet, run the Corefile that we have read
	}
	q.belowRcode = rcode
	key, target := cutKey(cut, q.target), q.target
	target.Name, target.Type = key[:len(cut)], dnswire.TypeA
	switch e, kind := r.cache.Lookup(key, now); {
	case kind == cache.Miss:
		if hasStale { // the stale timer of the cut's flight knows only the cut's stale answer
			if _, covered := r.stale(s, key, target, now); !covered {
				return false
			}
		}
		q.savedTarget, q.savedKey, q.target, q.key = q.target, q.key, target, key
	case isFresh(kind) && !exists(e):
		*o = outcome{entry: r.storeBelow(s, q, e, now), source: SourceCache}
		return !o.failed()
	}
	return false
}

// leaveCut restores q's target, and turns the outcome for the cut into that for the target. It returns
// false if the target has to be forwarded itself, because the cut got a response other than NXDOMAIN.
func (r *Resolver) leaveCut(s *Settings, q *query, o *outcome, now time.Duration) (done bool) {
	q.target, q.key, q.savedKey = q.savedTarget, q.savedKey, nil
	switch {
	case o.failed():
		return o.reason != ReasonNone || noResponse(o.failure)
	case exists(o.entry), o.truncated:
		return false
	}
	o.entry = r.storeBelow(s, q, o.entry, now)
	return !o.failed()
}

// storeBelow returns the entry for q's target that follows from the NXDOMAIN for its cut. It is cached
// like a response, unless the cut is not cached, an invalidation is running, or q is CacheOnly.
func (r *Resolver) storeBelow(s *Settings, q *query, cut cache.Entry, now time.Duration) cache.Entry {
	limits := s.CachePolicy.TTL(q.target.Name)
	if q.CacheOnly || !r.storeMu.TryRLock() {
		return cut.Below(q.key, q.belowRcode, limits)
	}
	defer r.storeMu.RUnlock()
	if r.scanning {
		return cut.Below(q.key, q.belowRcode, limits)
	}
	_, replaces := r.anyCached(q.key, now)
	e, stored := r.cache.PutBelow(q.key, cut, q.belowRcode, limits, now)
	if stored && replaces {
		r.putKernelLocked(q.target, e, now)
	}
	return e
}
