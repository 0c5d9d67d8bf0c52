package datapath

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf"
)

// Answer is an answer as a cache keeps it, for queries of class IN without DO and CD.
type Answer struct {
	Flags  uint16    // AA, AD and the rcode
	Counts [3]uint16 // records in the answer, authority and additional section
	Body   string    // the records, whose names may point to the question
	TTLs   []uint16  // their offsets in Body, one a record
	// First is the first of the address records that rotate, and Rotating their number, if
	// more than one.
	First, Rotating int
	Age, Left       time.Duration // since it was stored, and until it expires
}

// answers are those that the kernel has.
type answers struct {
	kernel *ebpf.Map
	hits   []uint64 // by slot; the kernel adds to them

	mu    sync.Mutex // guards what follows
	slots []slot
	index map[programQuestion]uint32
	hand  uint32 // where the search for a slot goes on
}

// slot is what we remember of an answer in the kernel.
type slot struct {
	question programQuestion // the zero question: none
	version  int64
	expires  uint64
	hits     uint64 // when they were last read
	hot      bool   // there were new ones then
}

func (a *answers) init(kernel *ebpf.Map, hits []uint64) {
	a.kernel, a.hits, a.index = kernel, hits, map[programQuestion]uint32{}
}

// optRecord is the OPT record of answers: at most 1,232 octets for us (DNS flag day 2020).
const optRecord = "\x00\x00\x29\x04\xd0\x00\x00\x00\x00\x00\x00"

// Learn gives the kernel the answer to a question, whose name is in wire form and lower case, unless
// it has that version. What it cannot hold is left out: the daemon answers that.
func (t *Tap) Learn(name []byte, qtype uint16, version int64, answer func() *Answer) error {
	var q programQuestion
	now := t.now()
	if len(name) > len(q.Name) {
		return nil
	}
	copy(q.Name[:], name)
	q.Type = bits.ReverseBytes16(qtype)
	if t.answers.has(q, version, now) {
		return nil
	}
	a := answer()
	e := programAnswer{Stored: now - uint64(a.Age), Expires: now + uint64(a.Left)} //nolint:gosec // positive
	if !e.pack(a) {
		return nil
	}
	return t.answers.put(q, &e, version, now)
}

// has reports whether the kernel has a version of an answer.
func (a *answers) has(q programQuestion, version int64, now uint64) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	i, ok := a.index[q]
	return ok && a.slots[i].version == version && a.slots[i].expires > now
}

// maxBody is BODYMAX of tap.c.
const maxBody = 500

// pack fills in what depends on the answer alone, and reports whether it fits.
func (e *programAnswer) pack(a *Answer) bool {
	if len(a.Body) > maxBody || len(a.TTLs) > len(e.Ttl) {
		return false
	}
	e.Flags = bits.ReverseBytes16(a.Flags)
	for i, n := range a.Counts {
		e.Counts[i] = bits.ReverseBytes16(n)
	}
	e.Records, e.Length = uint16(len(a.TTLs)), uint16(len(a.Body)) //nolint:gosec // checked
	copy(e.Ttl[:], a.TTLs)
	copy(e.Body[copy(e.Body[:], a.Body):], optRecord)
	return a.Rotating < 2 || e.packAddresses(a)
}

// packAddresses notes where the addresses that rotate are. They must lie at equal distances.
func (e *programAnswer) packAddresses(a *Answer) bool {
	const data = 6 // from the TTL to the RDATA
	set := a.TTLs[a.First : a.First+a.Rotating]
	e.First, e.Step, e.Rotating = set[0]+data, set[1]-set[0], uint16(len(set)) //nolint:gosec // checked
	e.Size = binary.BigEndian.Uint16([]byte(a.Body[set[0]+4:]))
	for i, ttl := range set {
		if ttl != set[0]+uint16(i)*e.Step { //nolint:gosec // checked
			return false
		}
	}
	return true
}

func (a *answers) put(q programQuestion, e *programAnswer, version int64, now uint64) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	i, ok := a.index[q]
	if !ok {
		i = a.freeSlot(now)
	}
	e.Question, e.Slot, e.Version, e.Check = q, i, now, now
	if err := a.kernel.Put(q, e); err != nil {
		return fmt.Errorf("write an answer into the kernel: %w", err)
	}
	a.index[q] = i
	a.slots[i] = slot{question: q, version: version, expires: e.Expires, hits: atomic.LoadUint64(&a.hits[i]), hot: true}
	return nil
}

// freeSlot returns a free slot: a new one, or that of the next answer that has expired or was not
// asked for lately.
func (a *answers) freeSlot(now uint64) uint32 {
	if len(a.slots) < len(a.hits) {
		a.slots = append(a.slots, slot{})
		return uint32(len(a.slots) - 1) //nolint:gosec // at most len(a.hits)
	}
	for {
		a.hand = (a.hand + 1) % uint32(len(a.slots)) //nolint:gosec // at most len(a.hits)
		s := &a.slots[a.hand]
		if !s.hot || s.expires <= now {
			a.drop(a.hand)
			return a.hand
		}
		s.hot = false
	}
}

// drop takes an answer away from the kernel.
func (a *answers) drop(i uint32) {
	if q := a.slots[i].question; q != (programQuestion{}) {
		_ = a.kernel.Delete(q)
		delete(a.index, q)
		a.slots[i] = slot{}
	}
}

// Forget takes all answers away from the kernel about whose names, in wire form and lower
// case, about returns true.
func (t *Tap) Forget(about func(name string) bool) {
	a := &t.answers
	a.mu.Lock()
	defer a.mu.Unlock()
	for i := range a.slots {
		if q := a.slots[i].question; q != (programQuestion{}) && about(string(q.Name[:nameLen(q.Name[:])])) {
			a.drop(uint32(i)) //nolint:gosec // at most len(a.hits)
		}
	}
}

// sweep drops what has expired, and calls used for each answer that was given since the last sweep.
func (a *answers) sweep(now uint64, used func(name []byte, qtype uint16)) {
	var hot []programQuestion
	a.mu.Lock()
	for i := range a.slots {
		s := &a.slots[i]
		if s.question == (programQuestion{}) {
			continue
		}
		if hits := atomic.LoadUint64(&a.hits[i]); hits != s.hits {
			s.hits, s.hot = hits, true
			hot = append(hot, s.question)
		}
		if s.expires <= now {
			a.drop(uint32(i)) //nolint:gosec // at most len(a.hits)
		}
	}
	a.mu.Unlock()
	for _, q := range hot {
		name := q.Name[:nameLen(q.Name[:])]
		used(name, bits.ReverseBytes16(q.Type))
	}
}

// nameLen returns the length of the wire-form name that b begins with.
func nameLen(b []byte) int {
	i := 0
	for b[i] != 0 {
		i += int(b[i]) + 1
	}
	return i + 1
}
