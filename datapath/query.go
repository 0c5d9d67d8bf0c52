package datapath

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Query is a DNS query that was taken off a pod's link.
type Query struct {
	t *Tap

	mu    sync.Mutex // guards what follows, but for the frame while the handler has the query
	state state
	held  bool // the handler will call Answer
	taken time.Duration
	link  int
	// unproven tells that its client has no proof. The query is ours only if it inherits one.
	unproven bool
	frame    frame
	buf      [frameMax]byte
}

// frameMax is FRAMEMAX of tap.c.
const frameMax = 512

// state tells what becomes of a query.
type state uint8

const (
	idle   state = iota // none: its memory is free
	open                // its client waits for us alone
	shared              // it went the ordinary way, too: its client gets the first answer
)

// Message is the DNS message as it was sent, valid until the query is answered.
func (q *Query) Message() []byte { return q.frame.message() }

// Client is the address and the port that the query came from.
func (q *Query) Client() netip.AddrPort { return q.frame.client() }

// Answer ends a query that the handler has kept. The client gets the message, or, where that
// is no good answer, the one that the ordinary path has for it: then Answer returns false. It
// keeps nothing of msg.
func (q *Query) Answer(msg []byte) bool {
	buf := q.t.buffers.Get().(*[]byte)
	defer q.t.buffers.Put(buf)
	*buf = append((*buf)[:maxHeaders], msg...)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.held = false
	if Good(msg) {
		q.t.answered.Store(int64(q.t.since()))
		q.t.unanswered.Store(0)
		if q.send(*buf) == nil {
			q.release()
			return true
		}
	}
	q.giveBack(true)
	return false
}

// Good reports whether a client is to get the answer. Who else is asked may know better than
// to fail, or may have reasons to refuse.
func Good(msg []byte) bool {
	const noError, nxDomain = 0, 3
	return len(msg) >= dnsHeader && len(msg) <= maxMessage && (msg[3]&15 == noError || msg[3]&15 == nxDomain)
}

// dnsHeader is the length of a message's header: tap.c has seen to it that queries have one.
const dnsHeader = 12

// maxMessage is the longest message that a frame takes; most links take less, and say so.
const maxMessage = 65535 - ip4Len - udpLen

// send sends the message in buf[maxHeaders:]. The caller holds the lock.
func (q *Query) send(buf []byte) error {
	if q.link == 0 {
		return nil // the client is on the node, and has another answer: this one is learnt
	}
	s := q.t.direct
	if q.state == shared {
		s = q.t.late
	}
	return s.send(q.link, q.frame.reply(buf))
}

// giveBack gives the query back, unless it went the ordinary way before. Where the kernel does
// not take it, it stays open, and the keeper tries again. asked tells that the upstream has had
// the question. The caller holds the lock.
func (q *Query) giveBack(asked bool) {
	again := false
	if asked && q.inVain() { // first, or the client's next question may be quicker
		q.t.spareUpstream()
	}
	if q.state == open {
		q.frame.seal()
		if err := q.t.back.send(q.link, q.frame); err != nil && !gone(err) {
			return
		}
		q.state = shared
		again = asked
	}
	if again && !q.t.handler.Retry(q) {
		q.t.spareUpstream()
	}
	if !q.held {
		q.release()
	}
}

// gone reports whether an error says that there is no such link any more, nor a client.
func gone(err error) bool {
	return errors.Is(err, unix.ENXIO) || errors.Is(err, unix.ENODEV) || errors.Is(err, unix.ENETDOWN)
}

// drop forgets a query that goes the ordinary way.
func (q *Query) drop() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.release()
}

// release frees the query's memory. The caller holds the lock.
func (q *Query) release() {
	q.state = idle
	q.t.mu.Lock()
	q.t.free = append(q.t.free, q)
	q.t.mu.Unlock()
}

// maxQueries bounds the queries that are under way, and their memory (600 octets each).
const maxQueries = 8192

// record is struct miss of tap.c.
type record []byte

const recordFrame = 16 // where its frame begins

func (r record) word(i int) uint32 { return binary.NativeEndian.Uint32(r[4*i:]) }
func (r record) link() int         { return int(r.word(0)) }
func (r record) frame() frame      { return frame(r[recordFrame : recordFrame+r.word(1)]) }
func (r record) shared() bool      { return r.word(2)&1 != 0 }
func (r record) unproven() bool    { return r.word(2)&2 != 0 }

// take makes a query of a record; nil if there are too many.
func (t *Tap) take(r record) *Query {
	t.mu.Lock()
	var q *Query
	if n := len(t.free); n > 0 {
		q, t.free = t.free[n-1], t.free[:n-1]
	} else if len(t.queries) < maxQueries {
		q = &Query{t: t}
		t.queries = append(t.queries, q)
	}
	t.mu.Unlock()
	if q == nil {
		return nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.state, q.held, q.taken, q.link = open, true, t.since(), r.link()
	if r.shared() {
		q.state = shared
	}
	q.unproven = r.unproven()
	q.frame = q.buf[:copy(q.buf[:], r.frame())]
	return q
}
