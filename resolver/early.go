package resolver

import (
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// Transparent reports whether kube-dns would answer a query as the Resolver does, apart from
// search-list expansion. It is false for a malformed one.
func (r *Resolver) Transparent(msg []byte) bool {
	var h dnswire.Query
	if dnswire.ParseQuery(msg, &h) != dnswire.Accept {
		return false
	}
	return r.settings.Load().transparent(upstream.Query{Name: dnswire.AppendLower(nil, h.Name(msg)), Type: h.Type, Class: h.Class, DO: h.DO})
}

func (s *Settings) transparent(q upstream.Query) bool {
	return s.Forwarder.ViaService(q.Name) && !s.suppressesAAAA(q)
}

// transparent reports whether q can be reinjected without changing its answer.
func (q *query) transparent(s *Settings) bool {
	return q.Reinject != ReinjectNever && q.expansion == nil && s.transparent(q.target)
}

// scheduleEarly starts the timer for the early reinjection of a query that joins a flight. One with a
// stale answer, an earlier error or a fallback server waits for the stale timer instead: in an outage, an
// ICMP error from a dead endpoint would reach the client first.
func (r *Resolver) scheduleEarly(s *Settings, q *query, f *flight) {
	if !q.transparent(s) {
		return
	}
	responder, waited := q.responder, q.Held+r.cache.Now()-q.arrived
	q.early = time.AfterFunc(ReinjectAfter-waited, func() {
		now := r.cache.Now()
		_, hasAnswer := r.stale(s, f.key, f.query, now)
		_, hasError := r.lastError(f.key, now)
		atFallback := s.Forwarder.Down(f.query.Name) && s.Forwarder.HasFallback(f.query.Name)
		if !hasAnswer && !hasError && !atFallback {
			responder.Respond(Result{Action: ReinjectEarly})
		}
	})
}

// answeredWhileHeld reports whether the client has had a response from kube-dns, because the caller
// reinjected the query before it called Resolve.
func (q *query) answeredWhileHeld() bool { return q.Held > 0 && q.Answered != nil && q.Answered() }

func (q *query) stopEarly() {
	if q.early != nil {
		q.early.Stop()
		q.early = nil
	}
}

// reinjectOverdue reinjects those waiters of a flight that have a timer for it, whatever is cached. It
// reports whether the flight is still running.
func (t *flightTable) reinjectOverdue(f *flight) (running bool) {
	var responders []Responder // they make system calls, so they run without the lock
	t.mu.Lock()
	for _, q := range f.waiters {
		if q.early != nil {
			responders = append(responders, q.responder)
		}
	}
	_, running = t.all[f]
	t.mu.Unlock()
	for _, responder := range responders {
		responder.Respond(Result{Action: ReinjectEarly})
	}
	return running
}

// answeredElsewhere provides [upstream.Query.Unneeded]. A flight without waiters refreshes the cache,
// and is always needed.
func (t *flightTable) answeredElsewhere(f *flight) bool {
	var checks []func() bool // they take the datapath's locks, so they run without ours
	t.mu.Lock()
	for _, q := range f.waiters {
		checks = append(checks, q.Answered)
	}
	t.mu.Unlock()
	return len(checks) > 0 && !slices.ContainsFunc(checks, func(answered func() bool) bool { return answered == nil || !answered() })
}
