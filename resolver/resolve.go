package resolver

import (
	"bytes"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// query is the state of one Request. It belongs to one goroutine at a time: the caller of Resolve
// until it joins a flight, then the goroutine that takes it off that flight.
type query struct {
	Request
	header    dnswire.Query
	arrived   time.Duration
	options   []byte      // EDNS options of the response
	responder Responder   // set once the query is pending
	early     *time.Timer // of its early reinjection, while it waits for a flight
	uncounted bool        // made by Explain or a health check

	// target is what is being looked up: the client's question, a step of its expansion, or the
	// NXDOMAIN cut of either. Its Name is a slice of key.
	target    upstream.Query
	key       []byte
	expansion *expansion
	// savedTarget and savedKey hold the target while its cut is looked up. savedKey is nil otherwise.
	savedTarget upstream.Query
	savedKey    []byte
	belowRcode  uint16 // the target's rcode if its cut does not exist
}

func (q *query) setTarget(name []byte, qtype uint16) {
	q.key = cache.AppendKey(q.key[:0], name, qtype, q.target.Class, q.target.DO, q.target.CD)
	q.target.Name, q.target.Type = q.key[:len(name)], qtype
}

// suspend prepares the query for outliving the call to Resolve.
func (q *query) suspend() {
	if q.responder == nil {
		q.responder = q.Defer()
		q.Msg = bytes.Clone(q.Msg[:q.header.QuestionEnd()])
	}
}

// outcome is the result of a lookup: an entry or a failure.
type outcome struct {
	entry     cache.Entry
	source    Source
	truncated bool   // entry is incomplete
	aliased   bool   // entry is for the name that an expansion has found
	subnet    []byte // the upstream's client subnet option
	failure   cache.Failure
	reason    Reason // why the failure qualifies for reinjection
}

func (o *outcome) failed() bool { return o.entry.Kind() == cache.Miss }

// declined returns the outcome of a query that is not forwarded. Its rcode is SERVFAIL because
// musl ignores REFUSED and waits for its 5 s timeout.
func declined(reason Reason, text string) outcome {
	return outcome{source: SourceLocal, reason: reason, failure: servFail(dnswire.EDEOther, text)}
}

const (
	textShutdown = "dnsguard: shutting down"
	textUnusable = "dnsguard: upstream is unusable"
)

// Resolve handles one query and never waits for the network. An immediate reply is written to
// buf, which may be nil, grows as needed and must not overlap req.Msg.
//
// A bare 12-byte header serves as a health check: it gets FORMERR and is not counted.
func (r *Resolver) Resolve(req *Request, buf []byte) Result {
	q := r.queries.Get().(*query)
	*q = query{Request: *req, key: q.key, options: q.options[:0]}
	res := r.resolve(q, buf[:0])
	if res.Action != Pending {
		r.queries.Put(q)
	}
	return res
}

func (r *Resolver) resolve(q *query, buf []byte) Result {
	h := &q.header
	verdict := dnswire.ParseQuery(q.Msg, h)
	if verdict == dnswire.Drop {
		r.counters.dropped.Add(1)
		return Result{Action: Drop}
	}
	q.uncounted = q.uncounted || len(q.Msg) == dnswire.HeaderLen
	if !q.uncounted {
		r.counters.queries[q.Transport].Add(1)
	}
	q.arrived = r.cache.Now()
	// A client that obtained a server cookie during fail-open discards responses without one.
	// Issuing our own would cause the same problem in reverse (design note 0021).
	if cookie := h.Cookie(q.Msg); len(cookie) > dnswire.ClientCookieLen {
		q.options = dnswire.AppendOption(q.options, dnswire.OptionCookie, cookie)
	}

	o := outcome{source: SourceLocal, failure: cache.Failure{Rcode: rejectionRcode(verdict, h)}}
	if o.failure.Rcode == dnswire.RcodeNoError {
		q.target = upstream.Query{Class: h.Class, DO: h.DO, CD: h.CD(), Client: q.Client, TCP: q.Transport == TCP, Subnet: bytes.Clone(h.Subnet(q.Msg))}
		q.setTarget(h.Name(q.Msg), h.Type)
		if !r.lookup(q, &o, q.arrived) || !r.advance(q, &o, q.arrived) {
			return Result{Action: Pending}
		}
		r.countLookup(q, &o)
	}
	res := q.encode(buf, &o, q.arrived)
	if res.Action == Reply && !q.answeredWhileHeld() {
		r.observe(q, &o, res.Rcode, 0)
	}
	return res
}

// rejectionRcode returns the rcode with which a query is rejected, or NOERROR.
func rejectionRcode(verdict dnswire.Verdict, h *dnswire.Query) uint16 {
	switch {
	case verdict == dnswire.FormErr:
		return dnswire.RcodeFormErr
	case verdict == dnswire.BadVers:
		return dnswire.RcodeBadVers
	case verdict == dnswire.NotImp, h.Class != dnswire.ClassIN && h.Class != dnswire.ClassCH:
		return dnswire.RcodeNotImp
	}
	switch h.Type {
	case dnswire.TypeAXFR, dnswire.TypeIXFR, dnswire.TypeMAILA, dnswire.TypeMAILB, dnswire.TypeTKEY, dnswire.TypeTSIG:
		return dnswire.RcodeNotImp // zone transfers and meta types (RFC 6895 section 3.1)
	}
	return dnswire.RcodeNoError
}

// lookup sets o to the outcome for q's target. If it returns false, q has joined a flight instead
// and no longer belongs to the caller.
func (r *Resolver) lookup(q *query, o *outcome, now time.Duration) (done bool) {
	if q.target.Subnet == nil && r.lookupCache(q, o, now) {
		return true
	}
	s := r.settings.Load()
	return r.lookupCut(s, q, o, now) || r.miss(s, q, o, now)
}

// miss is lookup for a target that is not cached.
func (r *Resolver) miss(s *Settings, q *query, o *outcome, now time.Duration) (done bool) {
	switch {
	case s.suppressesAAAA(q.target) && q.CacheOnly:
		*o = entryOutcome(cache.Pack(q.key, noData(q.target), now, s.CachePolicy), SourceUpstream)
		return true
	case s.suppressesAAAA(q.target):
		// The flight synthesizes NODATA, so the checks below do not apply.
	case now-q.arrived > stepTimeout && q.expansion != nil:
		*o = declined(ReasonNone, "dnsguard: search-list expansion timed out")
		return true
	case now-q.arrived > stepTimeout: // it has waited for its cut
		*o = declined(ReasonUnusable, textUnusable)
		return true
	case q.CacheOnly:
		return r.missCacheOnly(s, q, o, now)
	case s.Forwarder.Down(q.target.Name):
		// Health checks detect recovery. Forward only as a last resort.
		_, hasAnswer := r.substitute(s, q, cache.Failure{}, now)
		_, hasError := r.lastError(q.key, now)
		if hasAnswer || hasError || q.reinjectable(s) && !s.Forwarder.HasFallback(q.target.Name) {
			*o = declined(ReasonUnusable, textUnusable)
			return true
		}
	}
	return r.join(s, q, o, now)
}

func (r *Resolver) lookupCache(q *query, o *outcome, now time.Duration) (found bool) {
	e, kind := r.cache.Lookup(q.key, now)
	switch kind {
	case cache.Miss:
		return false
	case cache.Failed, cache.Stale:
		failure, active := r.cache.Failure(q.key, failureScope(q.target.TCP, true), now)
		*o = outcome{entry: e, source: SourceStale}
		if kind == cache.Failed {
			*o = outcome{source: SourceUpstream, failure: failure}
		}
		// Most failures apply to all clients, and then flights.mu is not needed.
		return active && (failure.Scope.Contains(failureScope(q.target.TCP, false)) || r.flights.throttled(r.settings.Load(), q.Client))
	}
	*o = outcome{entry: e, source: SourceCache}
	if !q.CacheOnly && e.PrefetchDue(now) {
		r.prefetch(q.key, q.target, now)
	}
	if q.Reinject != ReinjectNever { // the query passed the kernel cache, and missed
		r.fillKernel(q.key, q.target, now)
	}
	return true
}

// advance turns the outcome of a lookup into the query's final outcome. A cut or an expansion may need
// further lookups, so it can return false as lookup does.
func (r *Resolver) advance(q *query, o *outcome, now time.Duration) (done bool) {
	s := r.settings.Load()
	for {
		if q.savedKey != nil && !r.leaveCut(s, q, o, now) && !r.miss(s, q, o, now) {
			return false
		}
		if o.failed() {
			r.onFailure(s, q, o, now)
		} else if o.truncated && q.transparent(s) {
			o.reason = ReasonUnusable // the client's own query may get the whole answer
			return true
		}
		expanding := s.expanding || q.expansion != nil // a walk in progress outlives its settings
		if !expanding || !q.expand(s, o, now) {
			return true
		}
		if !r.lookup(q, o, now) {
			return false
		}
	}
}

// reinjectable reports whether q may go to kube-dns. A name with servers of its own does so only
// while it cannot use them, because kube-dns may not know it.
func (q *query) reinjectable(s *Settings) bool {
	if q.Reinject == ReinjectNever {
		return false
	}
	return q.CacheOnly || s.Forwarder.ViaService(q.target.Name) || s.Forwarder.Down(q.target.Name)
}

// onFailure decides what becomes of a failed lookup. Afterwards o is a stale answer, has a reason
// for reinjection, or is the failure to return.
func (r *Resolver) onFailure(s *Settings, q *query, o *outcome, now time.Duration) {
	reinject := q.reinjectable(s)
	notForwarded := o.reason == ReasonOverload || o.reason == ReasonShutdown
	if reinject && notForwarded && !r.knownToFail(s, q) {
		return // kube-dns has not failed, and its answer is better than a stale one
	}
	if answer, ok := r.substitute(s, q, o.failure, now); ok {
		*o = answer
		return
	}
	down := s.Forwarder.Down(q.target.Name)
	switch last, ok := r.lastError(q.key, now); {
	case ok && (down || o.failure.EDE == dnswire.EDENetworkError):
		*o = last
	case !reinject:
		o.reason = ReasonNone
	case down, o.reason == ReasonNone && noResponse(o.failure):
		o.reason = ReasonUnusable
	case o.failure.Rcode == dnswire.RcodeRefused && q.Reinject == ReinjectRefused:
		o.reason = ReasonRefused
	}
}

// noResponse reports whether a failure is not the upstream's own response. The client's path may
// work where the node's does not.
func noResponse(f cache.Failure) bool {
	return f.EDE == dnswire.EDENoReachable || f.EDE == dnswire.EDENetworkError || f.EDE == dnswire.EDEInvalidData
}

func isFresh(kind cache.Kind) bool { return kind == cache.Positive || kind == cache.Negative }

// complete resumes queries that were waiting for a flight.
func (r *Resolver) complete(waiters []*query, result outcome) {
	var buf []byte
	for _, q := range waiters {
		q.stopEarly()
		o, now := result, r.cache.Now()
		if !r.advance(q, &o, now) {
			continue
		}
		r.countLookup(q, &o)
		res := q.encode(buf[:0], &o, now)
		if q.responder.Respond(res) && res.Action == Reply {
			r.observe(q, &o, res.Rcode, now-q.arrived)
		}
		buf = res.Msg
		r.queries.Put(q)
	}
}

// encode returns the result for a final outcome, with the response appended to buf.
func (q *query) encode(buf []byte, o *outcome, now time.Duration) Result {
	if o.reason != ReasonNone {
		return Result{Action: Reinject, Reason: o.reason}
	}
	if o.subnet != nil {
		q.options = dnswire.AppendOption(q.options, dnswire.OptionSubnet, o.subnet)
	}
	opts := cache.ReplyOptions{Now: now, Limit: dnswire.MaxMsgLen, Stale: o.source == SourceStale, Options: q.options}
	if q.Transport == UDP {
		opts.Limit = int(min(q.header.UDPSize, dnswire.MaxUDPSize))
	} else if q.header.Keepalive {
		opts.Keepalive = q.Keepalive
	}
	if o.aliased {
		opts.Alias, opts.AliasTTL = true, q.expansion.ttl
	}
	if !o.failed() {
		msg := o.entry.AppendReply(buf, q.Msg, &q.header, opts)
		if o.truncated {
			dnswire.SetFlags(msg, dnswire.Flags(msg)|dnswire.FlagTC)
		}
		return Result{Action: Reply, Source: o.source, Rcode: o.entry.Rcode(), Msg: msg}
	}
	f := &o.failure
	return Result{Action: Reply, Source: o.source, Rcode: f.Rcode, Msg: dnswire.AppendError(buf, q.Msg, &q.header, f.Rcode, dnswire.OPT{
		Size: dnswire.UDPSize, HasEDE: f.Text != "", EDE: f.EDE, EDEText: f.Text, Keepalive: opts.Keepalive, Options: q.options,
	})}
}
