package resolver

import (
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// stale returns the stale answer to q: its expired entry, or else the response that follows from the last
// known Services. A Service also overrides an expired NXDOMAIN, which a lagging CoreDNS may have sent.
func (r *Resolver) stale(s *Settings, key []byte, q upstream.Query, now time.Duration) (cache.Entry, bool) {
	last, ok := r.cache.Stale(key, now)
	if !ok || !exists(last) {
		if e, derived := r.fromServices(s, key, q, now); derived && (!ok || exists(e)) {
			return e, true
		}
	}
	return last, ok
}

// fromServices returns the response that follows from the last known Services. It is never stored, and
// overrides neither a fresh entry nor a refusal.
func (r *Resolver) fromServices(s *Settings, key []byte, q upstream.Query, now time.Duration) (cache.Entry, bool) {
	if !s.derivable(q) {
		return cache.Entry{}, false
	}
	limits := s.CachePolicy.TTL(q.Name)
	outage := r.inOutage(s, q.Name)
	_, kind := r.cache.Peek(key, now)
	rcode, _ := r.cache.LastError(key, now)
	if limits.Stale == 0 || isFresh(kind) || rcode == dnswire.RcodeRefused {
		return cache.Entry{}, false
	}
	m := s.Cluster.StaleResponse(q.Name, q.Type, outage)
	// Cuts are turned off where CoreDNS has names that the Services do not explain.
	if m == nil || m.Rcode == dns.RcodeNameError && !s.Cuts && !outage {
		return cache.Entry{}, false
	}
	return cache.Pack(key, m, now, cache.Fixed(limits)), true
}

// inOutage reports whether the upstream is known to be unable to answer name.
func (r *Resolver) inOutage(s *Settings, name []byte) bool {
	if s.Forwarder.Down(name) {
		return true
	}
	return r.outage.Load() && s.Cluster != nil && s.Cluster.Contains(name)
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
	if e, ok := r.stale(s, q.key, q.target, now); ok && failure.Rcode != dnswire.RcodeRefused {
		return outcome{entry: e, source: SourceStale}, true
	}
	return r.anyCached(q.key, now)
}

// lastError returns the error that kube-dns last gave for a key, to be repeated while it is unreachable.
// glibc continues its search after such a response, but gives up after an ICMP error or a timeout.
func (r *Resolver) lastError(key []byte, now time.Duration) (outcome, bool) {
	rcode, ok := r.cache.LastError(key, now)
	return outcome{source: SourceUpstream, failure: cache.Failure{
		Rcode: rcode, EDE: dnswire.EDECachedError, Text: "upstream is unreachable; this was its last response",
	}}, ok
}

// staleAfterFailure replaces [Settings.StaleAfter] for a name whose last refresh failed, because a
// lookup waits once for each search step. It lets an upstream that has recovered answer first, even
// after one retransmission.
const staleAfterFailure = 75 * time.Millisecond

// staleAfter returns how long the clients of a flight wait before they get a stale answer.
func (r *Resolver) staleAfter(f *flight, now time.Duration) time.Duration {
	s := f.settings
	if !r.cache.RefreshFailed(f.key, failureScope(f.query.TCP, f.throttled)) {
		return s.StaleAfter
	}
	if _, ok := r.stale(s, f.key, f.query, now); !ok {
		return s.StaleAfter
	}
	return min(s.StaleAfter, staleAfterFailure)
}

// knownToFail reports whether the upstream is expected to fail q's target, whoever asks.
func (r *Resolver) knownToFail(s *Settings, q *query) bool {
	return r.inOutage(s, q.target.Name) || r.cache.RefreshFailed(q.key, failureScope(q.target.TCP, false))
}

// serveStale answers a flight's waiters from a stale answer or an earlier error, if it can.
func (r *Resolver) serveStale(f *flight) {
	s, now := f.settings, r.cache.Now()
	if e, ok := r.stale(s, f.key, f.query, now); ok {
		r.complete(r.flights.takeOverdue(f), outcome{entry: e, source: SourceStale})
		return
	}
	_, hasError := r.lastError(f.key, now)
	if hasError && s.Forwarder.Down(f.query.Name) {
		r.complete(r.flights.takeOverdue(f), declined(ReasonUnusable, textUnusable))
		return
	}
	if r.flights.reinjectOverdue(f) && hasError {
		time.AfterFunc(ReinjectAfter, func() { r.serveStale(f) }) // a health check may be about to end
	}
}
