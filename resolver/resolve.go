package resolver

import (
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
)

// Resolve handles one query and never waits for the network. An immediate reply is written to
// buf, which may be nil, grows as needed and must not overlap req.Msg.
//
// A bare 12-byte header serves as a health check: it gets FORMERR and is not counted.
func (r *Resolver) Resolve(req *Request, buf []byte) Result {
	q := r.queries.Get().(*query)
	q.reset(req)
	q.uncounted = len(q.Msg) == dnswire.HeaderLen
	res := r.start(q, buf[:0])
	if res.Action != Pending {
		r.queries.Put(q)
	}
	return res
}

// start parses a new query, and runs it until it is done or has to wait.
func (r *Resolver) start(q *query, buf []byte) Result {
	verdict := dnswire.ParseQuery(q.Msg, &q.header)
	if verdict == dnswire.Drop {
		r.counters.dropped.Add(1)
		return Result{Action: Drop}
	}
	if !q.uncounted {
		r.counters.queries[q.Transport].Add(1)
	}
	q.arrived = r.cache.Now()
	q.echoCookie()
	if rcode := rejectionRcode(verdict, &q.header); rcode != dnswire.RcodeNoError {
		rejection := outcome{failure: cache.Failure{Rcode: rcode}, source: SourceLocal}
		return r.immediateResult(q, &rejection, buf)
	}

	q.targetQuestion()
	end, o := r.run(q, stateCache, outcome{}, q.arrived)
	if end == stateWaiting {
		return Result{Action: Pending}
	}
	r.countLookup(q, &o)
	return r.immediateResult(q, &o, buf)
}

// Rejects reports whether [Resolver.Resolve] would answer msg with FORMERR, NOTIMP or BADVERS of
// its own, because the query is malformed or unsupported. CoreDNS answers many such queries, so a
// caller that can reinject msg should do that instead.
func Rejects(msg []byte) bool {
	var h dnswire.Query
	verdict := dnswire.ParseQuery(msg, &h)
	return verdict != dnswire.Drop && rejectionRcode(verdict, &h) != dnswire.RcodeNoError
}

// rejectionRcode returns the rcode with which a query is rejected, or NOERROR.
func rejectionRcode(verdict dnswire.Verdict, h *dnswire.Query) uint16 {
	switch verdict {
	case dnswire.FormErr:
		return dnswire.RcodeFormErr
	case dnswire.BadVers:
		return dnswire.RcodeBadVers
	case dnswire.NotImp:
		return dnswire.RcodeNotImp
	}
	switch h.Type {
	case dnswire.TypeAXFR, dnswire.TypeIXFR, dnswire.TypeTKEY, dnswire.TypeTSIG:
		return dnswire.RcodeNotImp // zone transfers and key exchanges need more than the question
	}
	return dnswire.RcodeNoError
}

// immediateResult ends a query that has not waited.
func (r *Resolver) immediateResult(q *query, o *outcome, buf []byte) Result {
	res := q.encode(buf, o, q.arrived)
	if res.Action == Reply && !q.answeredWhileHeld() {
		r.observe(q, o, res.Rcode, 0)
	}
	return res
}

// resume continues waiting queries, which the caller must own, in the state next and with the
// outcome o. Each either ends with a call to its Responder or waits again.
func (r *Resolver) resume(waiters []*query, next state, o outcome) {
	var buf []byte
	for _, q := range waiters {
		q.stopEarlyTimer()
		now := r.cache.Now()
		end, final := r.run(q, next, o, now)
		if end == stateWaiting {
			continue
		}

		r.countLookup(q, &final)
		res := q.encode(buf[:0], &final, now)
		first := q.responder.Respond(res)
		if first && res.Action == Reply {
			r.observe(q, &final, res.Rcode, now-q.arrived)
		}
		buf = res.Msg
		r.queries.Put(q)
	}
}
