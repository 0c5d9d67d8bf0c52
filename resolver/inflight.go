package resolver

import (
	"bytes"
	"context"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// inflight is one question under way, with all clients that wait for it. waiters, stale and
// finished are guarded by inflightTable.mu, the others do not change.
type inflight struct {
	key      string
	question upstream.Query
	settings *Settings // as they were when it began
	ahead    bool      // no client has asked it
	renews   bool      // an entry that is about to expire
	waiters  []*waiter
	// stale, once stale.ok, is what clients that come now are answered
	// with: the stale timer has run out (RFC 8767 section 5).
	stale    outcome
	finished bool
}

// waiter is a client that waits for an inflight question.
type waiter struct {
	src     source
	to      unix.RawSockaddrInet6 // over UDP
	q       dnswire.Query
	query   []byte // header and question as sent
	arrived time.Duration
	c       *counters
}

// newWaiter returns the waiter of a query. The query and the local address lie
// in the reader's buffers, which the next batch overwrites: it has copies.
func newWaiter(s *scratch, msg []byte, src *source, now time.Duration, c *counters) *waiter {
	w := &waiter{src: *src, q: s.q, query: bytes.Clone(msg[:s.q.QuestionEnd()]), arrived: now, c: c}
	if src.from != nil {
		w.src.from, w.to = nil, *src.from
	}
	w.src.local = bytes.Clone(src.local)
	return w
}

// inflightTable has the questions under way, and the admission to it.
type inflightTable struct {
	mu        sync.Mutex
	byKey     map[string]*inflight
	ahead     int                // of them, those that no client has asked: they take from nobody
	waiters   int                // queries
	perClient map[netip.Addr]int // queries that wait
}

// waitersPerQuestion bounds all waiters by a multiple of Limits.InFlight:
// waiting on a question that is under way costs no question, but it does cost
// memory (about 0.4 KiB).
const waitersPerQuestion = 8

// admit says whether one more query of the client may wait, and start a question if there is
// none. Fairness between clients is enforced only under pressure, from half of the total on:
// a proxy with 500 clusters rightly asks 1,000 names at once when it starts. The caller holds
// mu, as for all that follow.
func (f *inflightTable) admit(l *Limits, client netip.Addr, start bool) (Shed, bool) {
	asked, most := len(f.byKey)-f.ahead, l.InFlight*waitersPerQuestion
	switch {
	case start && asked >= l.InFlight:
		return ShedInFlight, false
	case f.waiters >= most:
		return ShedWaiters, false
	case (start && asked >= l.InFlight/2 || f.waiters >= most/2) && f.perClient[client] >= l.InFlightPerClient:
		return ShedClient, false
	}
	return 0, true
}

// wait has a query wait for the question.
func (f *inflightTable) wait(fl *inflight, w *waiter) {
	fl.waiters = append(fl.waiters, w)
	f.waiters++
	f.perClient[w.src.peer.Addr()]++
}

// take returns and forgets the question's waiters.
func (f *inflightTable) take(fl *inflight) []*waiter {
	waiters := fl.waiters
	fl.waiters = nil
	f.waiters -= len(waiters)
	for _, w := range waiters {
		client := w.src.peer.Addr()
		if f.perClient[client]--; f.perClient[client] == 0 {
			delete(f.perClient, client)
		}
	}
	return waiters
}

// finish takes the question out of the table and returns who waits for it.
func (f *inflightTable) finish(fl *inflight) []*waiter {
	f.mu.Lock()
	defer f.mu.Unlock()
	fl.finished = true
	delete(f.byKey, fl.key)
	if fl.ahead {
		f.ahead--
	}
	return f.take(fl)
}

// start enters a new question and has it worked on; the caller holds the table's mu.
func (r *Resolver) start(fl *inflight) {
	r.inflight.byKey[fl.key] = fl
	if fl.ahead {
		r.inflight.ahead++
	}
	r.running.Go(func() { r.resolve(fl) })
}

// startAhead starts a question that no client waits for, if there is room: it gives way to
// clients, and nothing of it starts in the upper half of the total.
func (r *Resolver) startAhead(key []byte, renews bool, question func() upstream.Query) (started bool) {
	f, s := &r.inflight, r.settings.Load()
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.byKey[string(key)] != nil || r.draining.Load() || len(f.byKey) >= s.Limits.InFlight/2 {
		return false
	}
	r.start(&inflight{key: string(key), question: question(), settings: s, ahead: true, renews: renews})
	return true
}

// join makes the query wait for the same question in flight, starting it if
// there is none. Where that is not admitted, or the stale timer has run out
// already, it appends the answer: what is not admitted is not to be had in time
// either, and a stale answer does for it.
func (r *Resolver) join(s *scratch, msg []byte, src *source, now time.Duration, dst []byte) (reply []byte, waits bool) {
	s.c.misses.Add(1)
	client, settings := src.peer.Addr(), r.settings.Load()
	if _, tapped := src.replier.(tapQuery); tapped && settings.down(s.key[:s.q.NameLen]) {
		if _, stale := r.cache.Stale(s.key, now); !stale {
			return dst, false // the tap gives the query back; a question of ours would double the load
		}
	}
	f := &r.inflight
	f.mu.Lock()
	fl := f.byKey[string(s.key)]
	if fl != nil && fl.stale.ok {
		o := fl.stale
		f.mu.Unlock()
		return r.hit(s, msg, src, &o, now, dst), false
	}
	start := fl == nil
	if reason, ok := f.admit(&settings.Limits, client, start); !ok {
		f.mu.Unlock()
		if e, stale := r.cache.Stale(s.key, now); stale {
			return r.hit(s, msg, src, &outcome{entry: e, ok: true, stale: true}, now, dst), false
		}
		return r.shed(s, msg, src, dst, reason), false
	}
	if start {
		fl = &inflight{key: string(s.key), question: question(s, msg), settings: settings}
		r.start(fl)
	}
	c := &r.missCounters
	if s.explains {
		c = s.c // nobody asked
	}
	f.wait(fl, newWaiter(s, msg, src, now, c))
	f.mu.Unlock()
	if start && !s.explains {
		r.lookAhead(client, fl.question, now)
	}
	return dst, true
}

// resolve works on one question until it is answered. What was stored between a
// client's look into the cache and the question's start answers it, but for an entry that
// is to be renewed.
func (r *Resolver) resolve(fl *inflight) {
	key := []byte(fl.key)
	now := r.cache.Now()
	if !fl.renews {
		if e, kind := r.cache.Lookup(key, now); kind == cache.Positive || kind == cache.Negative {
			r.answerAll(r.inflight.finish(fl), now, outcome{entry: e, ok: true})
			return
		}
	}
	if _, expired := r.cache.Stale(key, now); expired || fl.renews {
		patience := fl.settings.StaleAfter
		if fl.settings.down(fl.question.Name) {
			patience = 0
		}
		// Clients wait for a renewal only when the entry has expired meanwhile.
		e, _ := r.cache.Peek(key, now)
		timer := time.AfterFunc(max(patience, e.TTL(now)), func() { r.answerStale(fl) })
		defer timer.Stop()
	}
	o := r.ask(r.ctx, fl.settings, key, fl.question)
	r.answerAll(r.inflight.finish(fl), r.cache.Now(), o)
}

// answerStale answers those who wait with the stale entry, while the question
// goes on: the client response timer of RFC 8767 section 5.
func (r *Resolver) answerStale(fl *inflight) {
	e, ok := r.cache.Stale([]byte(fl.key), r.cache.Now())
	if !ok {
		return
	}
	o := outcome{entry: e, ok: true, stale: true}
	f := &r.inflight
	f.mu.Lock()
	if fl.finished {
		f.mu.Unlock()
		return
	}
	fl.stale = o
	waiters := f.take(fl)
	f.mu.Unlock()
	r.answerAll(waiters, r.cache.Now(), o)
}

// ask asks the forwarder and stores what comes back. A failure is remembered
// apart from answers (RFC 9520) and covered by a stale entry where there is
// one (RFC 8767 section 4: a failure is no reason to lose what we knew).
func (r *Resolver) ask(ctx context.Context, s *Settings, key []byte, q upstream.Query) outcome {
	if s.withoutAAAA(q) {
		return r.noAAAA(s, key, q)
	}
	ans, err := s.Forwarder.Exchange(ctx, q)
	now := r.cache.Now()
	var failure cache.Failure
	switch {
	case err != nil:
		failure = failureOf(err)
	case ans.Msg.Rcode == int(dnswire.RcodeNoError) || ans.Msg.Rcode == int(dnswire.RcodeNXDomain):
		e, _ := r.cache.Put(key, ans.Msg, now, s.CachePolicy)
		if e.Kind() != cache.Miss {
			return outcome{entry: e, ok: true}
		}
		failure = cache.Failure{Rcode: dnswire.RcodeServFail, EDE: dnswire.EDEInvalidData, Text: "upstream " + ans.Server.String() + ": unusable answer"}
	default:
		failure = failureAnswer(&ans)
	}
	return r.failed(key, failure, now)
}

// failed remembers a failure, and covers it by a stale entry.
func (r *Resolver) failed(key []byte, failure cache.Failure, now time.Duration) outcome {
	r.cache.PutFailure(key, failure, now)
	if e, ok := r.cache.Stale(key, now); ok {
		return outcome{entry: e, ok: true, stale: true}
	}
	return outcome{failure: failure}
}

// answerAll answers an inflight question's waiters with the same outcome.
func (r *Resolver) answerAll(waiters []*waiter, now time.Duration, o outcome) {
	if len(waiters) == 0 {
		return
	}
	buf := r.buffers.Get().(*[]byte)
	for _, w := range waiters {
		if o.stale {
			w.c.hits[HitStale].Add(1)
		}
		msg, rcode := r.encode((*buf)[:0], w.query, &w.q, w.src.transport, now, &o)
		w.c.response(rcode)
		r.observe(&w.src, w.query, &w.q, rcode, &o, now-w.arrived, fromUpstream)
		w.src.replier.reply(w, msg)
		w.c.duration(now-w.arrived, 1)
		*buf = msg
	}
	r.buffers.Put(buf)
}
