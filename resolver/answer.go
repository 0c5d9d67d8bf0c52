package resolver

import (
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// source is where a query came from and where its answer goes.
type source struct {
	transport Transport
	replier   replier
	peer      netip.AddrPort         // over UDP, valid after setPeer
	from      *unix.RawSockaddrInet6 // over UDP: the peer, in the reader's buffers
	local     []byte                 // control message that names the local address, if any
}

// setPeer sets peer. Hits over UDP do without: they are sent to the raw address.
func (s *source) setPeer() {
	if s.from != nil {
		s.peer = sockaddr(s.from)
	}
}

// replier is what an answer leaves through for which its client had to wait. reply is called
// once for each query. It does not block and keeps nothing of msg.
type replier interface {
	reply(w *waiter, msg []byte)
}

// scratch is what one goroutine needs to work on one query after the other
// without allocating.
type scratch struct {
	c *counters
	tally
	q    dnswire.Query
	key  []byte
	long []byte // for an answer that is longer than the buffer of its query

	explains bool // the query is Explain's
}

func newScratch(c *counters) *scratch {
	return &scratch{c: c, key: make([]byte, 0, dnswire.MaxNameLen+32)}
}

// limit returns the largest answer in octets that the query's client takes.
func limit(q *dnswire.Query, t Transport) int {
	if t == TCP {
		return dnswire.MaxMsgLen
	}
	return int(min(q.UDPSize, dnswire.MaxUDPSize))
}

// answer works on the query in msg, which came from src at now. It appends the
// answer to dst; if there is none to append, the query deserves none or waits
// for an inflight question, whose end answers it: waits tells which. A hit over UDP for which dst
// has no room lies in the scratch instead, until the next one.
func (r *Resolver) answer(s *scratch, msg []byte, cut bool, src *source, now time.Duration, dst []byte) (reply []byte, waits bool) {
	reply, waits = r.work(s, msg, cut, src, now, dst)
	s.publish()
	return reply, waits
}

// work is answer for readers of batches: they publish what the scratch has counted once a batch.
// dst may be msg[:0], so that the answer takes the place of the query.
func (r *Resolver) work(s *scratch, msg []byte, cut bool, src *source, now time.Duration, dst []byte) (reply []byte, waits bool) {
	verdict := dnswire.ParseQuery(msg, &s.q)
	if verdict == dnswire.Drop {
		s.c.dropped.Add(1)
		return dst, false
	}
	s.queries[src.transport]++
	if cut && verdict == dnswire.Accept {
		verdict = dnswire.FormErr
	}
	switch verdict {
	case dnswire.FormErr:
		return r.refuse(s, msg, dst, dnswire.RcodeFormErr), false
	case dnswire.NotImp:
		return r.refuse(s, msg, dst, dnswire.RcodeNotImp), false
	case dnswire.BadVers:
		return r.refuse(s, msg, dst, dnswire.RcodeBadVers), false
	}
	if s.q.Class != dnswire.ClassIN {
		return r.refuse(s, msg, dst, dnswire.RcodeNotImp), false
	}
	switch s.q.Type {
	case dnswire.TypeAXFR, dnswire.TypeIXFR, dnswire.TypeMAILA, dnswire.TypeMAILB, dnswire.TypeTKEY, dnswire.TypeTSIG:
		// Zone transfers, and types that are no data (RFC 6895 section 3.1).
		return r.refuse(s, msg, dst, dnswire.RcodeNotImp), false
	}
	s.key = cache.AppendKey(s.key[:0], s.q.Name(msg), s.q.Type, s.q.Class, s.q.DO, s.q.CD())
	var o outcome
	if !r.lookUp(&o, s.key, now) {
		src.setPeer()
		return r.join(s, msg, src, now, dst)
	}
	return r.hit(s, msg, src, &o, now, dst), false
}

// lookUp sets o, which is zero, to what the cache has to say about a key, if anything.
func (r *Resolver) lookUp(o *outcome, key []byte, now time.Duration) (known bool) {
	var kind cache.Kind
	o.entry, kind = r.cache.Lookup(key, now)
	switch kind {
	case cache.Miss:
		return false
	case cache.Failed:
		o.failure, known = r.cache.Failure(key, now)
		return known
	}
	o.ok, o.stale = true, kind == cache.Stale
	return true
}

// hit appends the answer to a query that need not wait, and counts it.
func (r *Resolver) hit(s *scratch, msg []byte, src *source, o *outcome, now time.Duration, dst []byte) []byte {
	switch {
	case o.stale:
		s.hits[HitStale]++
	case !o.ok:
		s.hits[HitFailure]++
	case o.entry.Kind() == cache.Negative:
		s.hits[HitNegative]++
	default:
		s.hits[HitPositive]++
		if o.entry.PrefetchDue(now) {
			r.prefetch(s.c, s.key, now, func() upstream.Query { return question(s, msg) })
		}
	}
	long := src.transport == UDP && min(o.entry.Len(), limit(&s.q, UDP)) > cap(dst)
	if long {
		dst = s.long[:0]
	}
	dst, rcode := r.encode(dst, msg, &s.q, src.transport, now, o)
	if long {
		s.long = dst
	}
	s.response(rcode)
	r.observe(src, msg, &s.q, rcode, o, 0, fromCache)
	return dst
}

// outcome is what a query is answered with: an entry, fresh or stale, or a
// failure.
type outcome struct {
	entry   cache.Entry
	ok      bool
	stale   bool
	failure cache.Failure
}

// encode appends the answer to a query, for hits and misses alike, and returns
// the rcode for the caller to count.
func (r *Resolver) encode(dst, query []byte, q *dnswire.Query, t Transport, now time.Duration, o *outcome) (reply []byte, rcode uint16) {
	var keepalive time.Duration
	if t == TCP && q.Keepalive {
		keepalive = idleTimeout
	}
	if !o.ok {
		return dnswire.AppendError(dst, query, q, o.failure.Rcode, dnswire.OPT{
			Size: dnswire.UDPSize, HasEDE: true, EDE: o.failure.EDE, EDEText: o.failure.Text, Keepalive: keepalive,
		}), o.failure.Rcode
	}
	options := cache.ReplyOptions{Now: now, Limit: limit(q, t), Stale: o.stale, Keepalive: keepalive}
	return o.entry.AppendReply(dst, query, q, options), o.entry.Rcode()
}

// refuse appends an answer without records.
func (r *Resolver) refuse(s *scratch, msg, dst []byte, rcode uint16) []byte {
	s.response(rcode)
	return dnswire.AppendError(dst, msg, &s.q, rcode, dnswire.OPT{Size: dnswire.UDPSize})
}

// shed appends the answer to a query that is not worked on.
func (r *Resolver) shed(s *scratch, msg []byte, src *source, dst []byte, reason Shed) []byte {
	s.c.shed[reason].Add(1)
	s.response(dnswire.RcodeServFail)
	r.observe(src, msg, &s.q, dnswire.RcodeServFail, &outcome{failure: cache.Failure{Text: shedText[reason]}}, 0, fromNowhere)
	return dnswire.AppendError(dst, msg, &s.q, dnswire.RcodeServFail, dnswire.OPT{
		Size: dnswire.UDPSize, HasEDE: true, EDE: dnswire.EDEOther, EDEText: shedText[reason],
	})
}

var shedText = [NumShed]string{ //nolint:gochecknoglobals // a constant table
	ShedInFlight: "dnsguard: too many questions in flight",
	ShedClient:   "dnsguard: too many questions of this client in flight",
	ShedWaiters:  "dnsguard: too many clients waiting",
}
