package resolver

import (
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// stale returns the stale answer to q: its expired entry or, if there is no entry, the response that
// follows from the last known Services. That one is never stored, and does not override a refusal.
func (r *Resolver) stale(s *Settings, key []byte, q upstream.Query, now time.Duration) (cache.Entry, bool) {
	if e, ok := r.cache.Stale(key, now); ok || !s.derivable(q) || !s.Cluster.Contains(q.Name) {
		return e, ok
	}
	limits := s.CachePolicy.TTL(q.Name)
	if _, kind := r.cache.Peek(key, now); isFresh(kind) || limits.Stale == 0 {
		return cache.Entry{}, false
	}
	m := s.Cluster.StaleResponse(q.Name, q.Type, limits.Stale, s.Forwarder.Down(q.Name))
	if rcode, _ := r.cache.LastError(key, now); m == nil || rcode == dnswire.RcodeRefused {
		return cache.Entry{}, false
	}
	return cache.Pack(key, m, now, cache.Fixed(limits)), true
}

// anyCached returns a stale or a fresh entry. A failed query can have a fresh one if it bypassed the
// cache because of its client subnet.
func (r *Resolver) anyCached(key []byte, now time.Duration) (outcome, bool) {
	if e, ok := r.cache.Stale(key, now); ok {
		return outcome{entry: e, source: SourceStale}, true
	}
	e, kind := r.cache.Peek(key, now)
	return outcome{entry: e, source: SourceCache}, isFresh(kind)
}

// substitute returns the answer that takes the place of a failure of q's target.
func (r *Resolver) substitute(s *Settings, q *query, failure cache.Failure, now time.Duration) (outcome, bool) {
	if dnswire.IsBlock(failure.EDE) {
		return outcome{}, false
	}
	if o, ok := r.anyCached(q.key, now); ok || failure.Rcode == dnswire.RcodeRefused {
		return o, ok
	}
	e, ok := r.stale(s, q.key, q.target, now)
	return outcome{entry: e, source: SourceStale}, ok
}

// lastError returns the error that kube-dns last gave for a key, to be repeated while it is unreachable.
// glibc continues its search after such a response, but gives up after an ICMP error or a timeout.
func (r *Resolver) lastError(key []byte, now time.Duration) (outcome, bool) {
	rcode, ok := r.cache.LastError(key, now)
	return outcome{source: SourceUpstream, failure: cache.Failure{
		Rcode: rcode, EDE: dnswire.EDECachedError, Text: "upstream is unreachable; this was its last response",
	}}, ok
}

// serveStale answers a flight's waiters from a stale answer or an earlier error, if it can.
func (r *Resolver) serveStale(f *flight) {
	s, now := f.settings, r.cache.Now()
	if e, ok := r.stale(s, f.key, f.query, now); ok {
		r.complete(r.flights.takeOverdue(f), outcome{entry: e, source: SourceStale})
		return
	}
	_, hasError := r.lastError(f.key, now)
	if hasError && s.Forwarder.Down(f.query.Name) && !s.Forwarder.HasFallback(f.query.Name) {
		r.complete(r.flights.takeOverdue(f), declined(ReasonUnusable, textUnusable))
		return
	}
	if r.flights.reinjectOverdue(f) && hasError {
		time.AfterFunc(ReinjectAfter, func() { r.serveStale(f) }) // a health check may be about to end
	}
}
