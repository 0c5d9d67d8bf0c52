package resolver

import (
	"time"

	"github.com/dnsguard/dnsguard/resolver/cache"
)

// missCacheOnly is miss for a query that must not be forwarded. If it returns false, q is waiting for
// [Request.Recheck] and no longer belongs to the caller.
func (r *Resolver) missCacheOnly(s *Settings, q *query, o *outcome, now time.Duration) (done bool) {
	*o = declined(ReasonCacheOnly, "dnsguard: client's access to kube-dns is unconfirmed")
	if q.Recheck == nil {
		return true
	}
	_, hasAnswer := r.substitute(s, q, cache.Failure{}, now)
	_, hasError := r.lastError(q.key, now)
	if hasAnswer || hasError {
		return true
	}
	q.suspend()
	q.Recheck(func(allowed bool) { go r.afterRecheck(q, allowed) })
	return false
}

// afterRecheck resumes a query that missCacheOnly has suspended.
func (r *Resolver) afterRecheck(q *query, allowed bool) {
	q.Recheck = nil
	q.CacheOnly = !allowed
	var o outcome
	if done := r.miss(r.settings.Load(), q, &o, r.cache.Now()); done {
		r.complete([]*query{q}, o)
	}
}
