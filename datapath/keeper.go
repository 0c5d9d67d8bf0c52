package datapath

import (
	"bytes"
	"hash/crc32"
	"sync/atomic"
	"time"
)

const (
	// keepEvery is how often the keeper looks, and writes the heartbeat. An idle node pays for it.
	keepEvery = 100 * time.Millisecond
	// stuckAfter is how long the reader may take for a batch, or leave misses unread. It
	// answers 64 in a millisecond; the rest is a machine that is short of CPU.
	stuckAfter = 250 * time.Millisecond
	// Silence is how long a client waits for us alone.
	Silence = 700 * time.Millisecond
	// openFor is how long a query may be open while the heartbeat goes on.
	openFor = 2 * time.Second
	// lostAfter is when a query is forgotten that the kernel does not take back. Its client has
	// asked again, and without a heartbeat that went the ordinary way.
	lostAfter = 10 * time.Second
	// sparingFor is how long misses go the ordinary way after the upstream was in trouble.
	sparingFor = 5 * time.Second
	// sweepEvery is how often hits are read.
	sweepEvery = time.Second
)

// keep gives back the queries that nobody answers in time, and writes the heartbeat while that
// works. If it stops, the heartbeat does, and the kernel leaves queries alone.
func (t *Tap) keep() {
	tick := time.NewTicker(keepEvery)
	defer tick.Stop()
	closing := t.closing
	for swept := t.since(); ; {
		stopped := closing == nil // the heartbeat: the kernel takes no more
		select {
		case <-tick.C:
		case <-closing:
			closing = nil
			tick.Reset(time.Millisecond)
		}
		stuck := t.stuck()
		if stuck { // first the heartbeat, or the kernel would take more queries that wait
			atomic.StoreUint64(&t.control.Alive, 0)
			for t.ring.take(batchLen, t.giveBackRecord) > 0 {
			}
		}
		unread := t.ring.unread() // before: what is read meanwhile is open
		oldest := t.endOverdue(stuck)
		if closing == nil {
			atomic.StoreUint64(&t.control.Alive, 0)
		} else if !stuck && oldest < openFor {
			atomic.StoreUint64(&t.control.Alive, t.now())
		}
		if stopped && oldest == 0 && !unread && t.idle() {
			close(t.ended)
			return
		}
		if now := t.since(); now-swept >= sweepEvery {
			swept = now
			t.answers.sweep(t.now(), t.handler.Used)
		}
	}
}

// idle reports whether the handler has answered all that it has kept: also what was given back, since our
// answer may be the first.
func (t *Tap) idle() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.free) == len(t.queries)
}

// stuck reports whether the reader stands still.
func (t *Tap) stuck() bool {
	if began := t.reading.Load(); began != 0 {
		return t.since()-time.Duration(began) > stuckAfter
	}
	last := max(atomic.LoadUint64(&t.control.Waiting), atomic.LoadUint64(&t.control.Read))
	return t.ring.unread() && last+uint64(stuckAfter) < t.now()
}

// endOverdue gives back the queries that have waited for too long, or all. It returns the age of
// the oldest that is still open; 0: there is none.
func (t *Tap) endOverdue(all bool) (oldest time.Duration) {
	t.mu.Lock()
	queries := t.queries
	if len(t.free) == len(queries) {
		queries = nil
	}
	t.mu.Unlock()
	for _, q := range queries {
		oldest = max(oldest, q.endOverdue(all))
	}
	return oldest
}

func (q *Query) endOverdue(now bool) time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	age := q.t.since() - q.taken
	if q.state == open && (now || !q.held || age >= Silence) {
		q.giveBack(q.held)
	}
	if q.state == open && !q.held && age > lostAfter {
		q.release()
	}
	if q.state != open {
		return 0
	}
	return age
}

// giveBackRecord gives back a miss that was only read.
func (t *Tap) giveBackRecord(m []byte) {
	r := record(m)
	if r.shared() {
		return
	}
	f := frame(append([]byte(nil), r.frame()...))
	f.seal()
	_ = t.back.send(r.link(), f) // else its client asks again
}

// inVain reports whether the upstream has answered nothing since the query was taken, nor another name's
// before: one name may be dead by itself.
func (q *Query) inVain() bool {
	t := q.t
	if t.since()-q.taken < Silence || t.answered.Load() >= int64(q.taken) {
		return false
	}
	name, _, _ := bytes.Cut(q.Message()[dnsHeader:], []byte{0})
	hash := crc32.ChecksumIEEE(name)
	before := t.unanswered.Swap(hash)
	return before != 0 && before != hash
}

// spareUpstream lets misses go the ordinary way for a while.
func (t *Tap) spareUpstream() {
	// One that is down is not spared: its clients would go without our expired answers.
	if atomic.LoadUint64(&t.control.Down) == 0 {
		atomic.StoreUint64(&t.control.Sparing, t.at(t.since()+sparingFor))
	}
}
