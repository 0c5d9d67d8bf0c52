package cache

import (
	"math"
	"unsafe"

	"github.com/hashicorp/golang-lru/v2/simplelru"
)

type segmentID uint8

// Answers are searched for in this order.
const (
	protected segmentID = iota // answers used at least protectAfter times
	probation                  // other positive answers
	negative                   // other negative answers
	large                      // answers longer than largeAnswer, however often they are used
	failures
	numSegments

	reserved // not a segment: the answer is in the reserve
)

const (
	protectAfter = 2

	// largeAnswer is the length in bytes above which a reply needs TCP (DNS Flag Day 2020). A pod
	// that controls a zone could otherwise empty the cache with a few hundred 60 KB answers.
	largeAnswer = 1232

	// itemOverhead is the heap that an entry needs besides its blob: the item (32 bytes),
	// simplelru's list element (80) and an average map slot (48). See TestMemoryAccounting.
	itemOverhead = 160
)

// item is a stored entry. blob and bytes are immutable.
type item struct {
	blob    string
	owner   owner
	bytes   int32
	segment segmentID
	uses    uint8 // up to protectAfter; carried over to the answer that replaces it
	hit     bool  // Lookup has returned this very answer; see Entry.PrefetchDue
	failed  Scope // for a failure, its scope and those of the failures it replaced; see Cache.RefreshFailed
}

func newItem(e Entry, size int) *item {
	bytes := int32(size + itemOverhead) // a blob is below 100 KiB
	return &item{blob: e.blob, bytes: bytes}
}

func (it *item) entry() Entry { return Entry{blob: it.blob, hit: it.hit} }

// placement returns the segment that the item belongs in.
func (it *item) placement() segmentID {
	switch e := it.entry(); {
	case e.Kind() == Failed:
		return failures
	case e.Len() > largeAnswer:
		return large
	case it.uses >= protectAfter:
		return protected
	case e.Kind() == Negative:
		return negative
	default:
		return probation
	}
}

// segment is an LRU list with a limit in bytes.
type segment struct {
	lru          *simplelru.LRU[string, *item]
	bytes, limit int64
}

// segments is a segmented LRU with a reserve. It is not safe for concurrent use.
type segments struct {
	lists     [numSegments]segment
	reserve   *reserve
	size      int64 // the limit for all of them together
	evictions uint64
}

func newSegments(size int64) segments {
	s := segments{
		lists: [numSegments]segment{
			probation: {limit: size},
			protected: {limit: size / 5 * 3},
			negative:  {limit: size / 4},
			large:     {limit: size / 16},
			failures:  {limit: size / 32},
		},
		reserve: newReserve(size / 5),
		size:    size,
	}
	for id := range s.lists {
		s.lists[id].lru, _ = simplelru.NewLRU[string, *item](math.MaxInt, nil) // fails only for sizes below 1
	}
	return s
}

// answer returns the answer stored for key, or nil.
func (s *segments) answer(key []byte) *item {
	for id := range failures {
		if it := s.lists[id].find(key); it != nil {
			return it
		}
	}
	return itemOf(s.reserve.byKey[string(key)])
}

// failure returns the failure stored for key, or nil.
func (s *segments) failure(key []byte) *item { return s.lists[failures].find(key) }

func (s *segment) find(key []byte) *item {
	// string(key) would allocate on every query.
	it, _ := s.lru.Peek(unsafe.String(unsafe.SliceData(key), len(key))) // Peek does not retain the key
	return it
}

// add inserts an item with a new key and evicts as needed. It returns false if the item is larger
// than its segment.
func (s *segments) add(it *item) bool {
	it.segment = it.placement()
	seg := &s.lists[it.segment]
	if int64(it.bytes) > seg.limit {
		return false
	}
	seg.lru.Add(it.entry().key(), it)
	seg.bytes += int64(it.bytes)
	for seg.bytes > seg.limit {
		s.evict(seg)
	}
	for s.listBytes() > s.size-s.reserve.limit {
		s.evict(s.largerProbation())
	}
	return true
}

// largerProbation returns the larger segment of new answers. The other limits leave the two 10 % of
// the size.
func (s *segments) largerProbation() *segment {
	if s.lists[negative].bytes > s.lists[probation].bytes {
		return &s.lists[negative]
	}
	return &s.lists[probation]
}

// evict removes the least recently used item of a segment. A protected answer is demoted, and any
// other moves to the reserve.
func (s *segments) evict(seg *segment) {
	_, it, _ := seg.lru.GetOldest()
	s.remove(it)
	switch it.segment {
	case protected:
		it.uses = 0
		s.add(it)
	case failures:
		s.evictions++
	default:
		s.reserve.add(it)
		for s.reserve.bytes > s.reserve.limit {
			s.reserve.remove(s.reserve.victim())
			s.evictions++
		}
	}
}

// remove deletes an item, and reports whether it was still stored.
func (s *segments) remove(it *item) bool {
	if it.segment == reserved {
		return s.reserve.remove(it)
	}
	seg := &s.lists[it.segment]
	key := it.entry().key()
	if stored, _ := seg.lru.Peek(key); stored != it {
		return false
	}
	seg.bytes -= int64(it.bytes)
	return seg.lru.Remove(key)
}

// touch makes an item the most recently used one, and promotes it if it qualifies.
func (s *segments) touch(it *item) {
	if it.placement() == it.segment {
		s.lists[it.segment].lru.Get(it.entry().key())
		return
	}
	s.remove(it)
	s.add(it)
}

func (s *segments) listBytes() (total int64) {
	for id := range s.lists {
		total += s.lists[id].bytes
	}
	return total
}

func (s *segments) all() (items []*item) {
	for id := range s.lists {
		items = append(items, s.lists[id].lru.Values()...)
	}
	for _, e := range s.reserve.byKey {
		items = append(items, itemOf(e))
	}
	return items
}
