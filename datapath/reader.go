package datapath

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"time"
)

// batchLen bounds how many misses are answered together.
const batchLen = 64

// reader takes misses from the ring and hands them to the handler.
type reader struct {
	t       *Tap
	queries []*Query
	buffers [batchLen][]byte
	out     *batch
	twins   map[netip.Addr]bool // proven clients, while the upstream is down
	twinsAt time.Duration
}

func newReader(t *Tap) *reader {
	r := &reader{t: t, out: newBatch(batchLen)}
	for i := range r.buffers {
		r.buffers[i] = make([]byte, 2048)
	}
	return r
}

// read serves what is in the ring.
func (r *reader) read() {
	for {
		began := r.t.since()
		r.t.reading.Store(int64(began))
		r.queries = r.queries[:0]
		if r.t.ring.take(batchLen, r.take) == 0 {
			r.t.reading.Store(0)
			return
		}
		for i, q := range r.queries {
			r.serve(q, r.buffers[i])
		}
		n := len(r.out.headers)
		r.t.handler.Served(n, r.t.since()-began)
		if n > 0 {
			r.out.send(r.t.direct, (*Query).sent)
		}
		atomic.StoreUint64(&r.t.control.Read, r.t.now())
	}
}

// take takes a miss out of the ring. With too many under way it is given back at once.
func (r *reader) take(m []byte) {
	if q := r.t.take(m); q != nil {
		r.queries = append(r.queries, q)
	} else {
		r.t.giveBackRecord(m)
	}
}

func (r *reader) serve(q *Query, buf []byte) {
	if q.unproven && !r.inherits(q) {
		q.drop()
		return
	}
	answer, keeps := r.t.handler.Serve(q, buf[maxHeaders:maxHeaders])
	if keeps {
		return // perhaps it has been answered already
	}
	if len(answer) > 0 && &answer[0] != &buf[maxHeaders : maxHeaders+1][0] {
		buf = append(buf[:maxHeaders], answer...)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case !Good(answer):
		q.held = false
		q.giveBack(false)
	case q.state == shared:
		_ = q.send(buf[:maxHeaders+len(answer)]) // else the ordinary answer does
		q.release()
	default:
		r.out.add(q.link, q.frame.reply(buf[:maxHeaders+len(answer)]), q)
	}
}

// sent ends a query whose answer was sent with a batch.
func (q *Query) sent(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.held = false
	if err == nil {
		q.release()
	} else {
		q.giveBack(false)
	}
}

// twinsFor is how long the reader uses what it has read of the proofs.
const twinsFor = time.Second

// inherits reports whether a client without a proof has a twin with one, and gives it that.
func (r *reader) inherits(q *Query) bool {
	if r.t.conf.Twins == nil {
		return false
	}
	if now := r.t.since(); r.twins == nil || now-r.twinsAt > twinsFor {
		r.twins, r.twinsAt = map[netip.Addr]bool{}, now
		clients, _ := r.t.Clients() // as many as could be read
		for _, c := range clients {
			r.twins[c.Address] = r.twins[c.Address] || c.Proven
		}
	}
	client := q.Client().Addr()
	proven := func(twin netip.Addr) bool { return r.twins[twin] }
	if !slices.ContainsFunc(r.t.conf.Twins(client), proven) || !isBehind(client, q.link) {
		return false
	}
	key := programClient{Link: uint32(q.link)} //nolint:gosec // an interface's index
	key.Address.A, key.Server.A = q.frame.ends()
	return r.t.objects.Proofs.Put(key, programProof{Seen: r.t.now()}) == nil
}
