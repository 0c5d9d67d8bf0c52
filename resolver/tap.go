package resolver

import (
	"bytes"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// tapReader serves what a tap takes off pods' links.
type tapReader struct {
	r   *Resolver
	t   *datapath.Tap
	c   counters
	s   *scratch
	key []byte

	used *scratch // the other goroutine's, for Used
}

func newTapReader(r *Resolver, t *datapath.Tap) *tapReader {
	u := &tapReader{r: r, t: t}
	u.s, u.used = newScratch(&u.c), newScratch(&u.c)
	return u
}

// ServeTap answers the queries that the tap takes, until it is closed.
func (r *Resolver) ServeTap(t *datapath.Tap) error {
	u := newTapReader(r, t)
	r.mu.Lock()
	r.taps = append(r.taps, u)
	r.mu.Unlock()
	defer r.dropTap(u)
	return t.Serve(u)
}

// dropTap lets go of a closed tap, which has much memory, and keeps what it has counted.
func (r *Resolver) dropTap(u *tapReader) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.taps = slices.DeleteFunc(r.taps, func(other *tapReader) bool { return other == u })
	u.count(&r.closedTaps)
}

// tapQuery is the replier of one query.
type tapQuery struct{ *datapath.Query }

func (q tapQuery) reply(w *waiter, msg []byte) {
	if !q.Answer(msg) { // the ordinary path does, and that response is not ours
		w.c.responses[msg[3]&15].Add(^uint64(0))
	}
}

// Serve implements datapath.Handler.
func (u *tapReader) Serve(q *datapath.Query, dst []byte) (answer []byte, keeps bool) {
	msg, now := q.Message(), u.r.cache.Now()
	src := source{transport: UDP, replier: tapQuery{q}, peer: q.Client()}
	answer, keeps = u.r.work(u.s, msg, false, &src, now, dst)
	if len(answer) > 0 && !datapath.Good(answer) { // the ordinary path answers, as in reply
		u.s.responses[answer[3]&15]--
		return nil, false
	}
	if !keeps && len(answer) > 0 && u.s.q.NameLen > 0 {
		// Who asks again is worth a place in the kernel.
		u.key = cache.AppendKey(u.key[:0], u.s.q.Name(msg), u.s.q.Type, dnswire.ClassIN, false, false)
		if bytes.Equal(u.key, u.s.key) { // neither DO nor CD
			u.learn(u.key, now)
		}
	}
	return answer, keeps
}

// learn gives the kernel the fresh answer to a question, if there is one.
func (u *tapReader) learn(key []byte, now time.Duration) {
	e, kind := u.r.cache.Peek(key, now)
	if kind != cache.Positive && kind != cache.Negative {
		return
	}
	name := key[:len(key)-5] // type, class and flags are behind it
	// A kernel without memory has room for what matters: the daemon answers.
	_ = u.t.Learn(name, uint16(key[len(name)])<<8|uint16(key[len(name)+1]), int64(e.Stored()), func() *datapath.Answer {
		v := e.View()
		return &datapath.Answer{
			Flags: v.Flags, Counts: v.Counts, Body: v.Records, TTLs: v.TTLs, First: v.First, Rotating: v.Rotating,
			Age: max(0, now-v.Stored), Left: e.TTL(now),
		}
	})
}

// Served implements datapath.Handler.
func (u *tapReader) Served(n int, took time.Duration) {
	u.s.publish()
	u.c.duration(took, uint64(n)) //nolint:gosec // a batch
}

// Retry implements datapath.Handler.
func (u *tapReader) Retry(q *datapath.Query) bool {
	f, ok := u.r.settings.Load().Forwarder.(interface{ Retry(name []byte) bool })
	if !ok {
		return true // no budget
	}
	var query dnswire.Query
	msg := q.Message()
	return dnswire.ParseQuery(msg, &query) != dnswire.Accept || f.Retry(dnswire.AppendLower(nil, query.Name(msg)))
}

// Used implements datapath.Handler: what the kernel answers is used in the cache, too, and renewed before
// it expires.
func (u *tapReader) Used(name []byte, qtype uint16) {
	now := u.r.cache.Now()
	s := u.used
	s.key = cache.AppendKey(s.key[:0], name, qtype, dnswire.ClassIN, false, false)
	if e, kind := u.r.cache.Lookup(s.key, now); kind == cache.Positive || kind == cache.Negative {
		if e.PrefetchDue(now) {
			u.r.prefetch(&u.c, s.key, now, func() upstream.Query {
				return upstream.Query{Name: bytes.Clone(name), Type: qtype, Class: dnswire.ClassIN}
			})
		}
		u.learn(s.key, now)
	}
}

// count adds what the kernel has answered: at once, and as often as clients have asked.
func (u *tapReader) count(s *Stats) {
	s.add(&u.c)
	h := u.t.Hits()
	s.Hits[HitPositive] += h.Positive
	s.Hits[HitNegative] += h.NoData + h.NXDomain
	s.Responses[dnswire.RcodeNoError] += h.Positive + h.NoData
	s.Responses[dnswire.RcodeNXDomain] += h.NXDomain
	all := h.Positive + h.NoData + h.NXDomain
	s.Queries[UDP] += all
	s.Duration.Counts[0] += all
}
