package cache

// Stats describes the cache's contents. Hits and misses are counted by the resolver, which can
// distinguish client queries from its own lookups.
type Stats struct {
	Size  int64 // the budget in bytes
	Bytes int64 // in use

	Protected SegmentStats // answers in regular use
	Probation SegmentStats // other positive answers
	Negative  SegmentStats // other NXDOMAIN and NODATA answers
	Large     SegmentStats // answers longer than 1,232 bytes
	Failures  SegmentStats
}

// SegmentStats describes one segment of the cache.
type SegmentStats struct {
	Entries   int // fresh and expired
	Bytes     int64
	Evictions uint64 // cumulative
}

// Entries returns the number of answers, fresh and expired.
func (s *Stats) Entries() int {
	return s.Protected.Entries + s.Probation.Entries + s.Negative.Entries + s.Large.Entries
}

// Evictions returns how many answers and failures were removed to stay within the budget.
func (s *Stats) Evictions() uint64 {
	return s.Probation.Evictions + s.Negative.Evictions + s.Large.Evictions + s.Failures.Evictions
}

// Stats returns a snapshot of the cache's statistics.
func (c *Cache) Stats() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	of := func(id segmentID) SegmentStats {
		s := &c.segments[id]
		return SegmentStats{Entries: s.lru.Len(), Bytes: s.bytes, Evictions: s.evictions}
	}
	return Stats{
		Size: c.segments[probation].limit, Bytes: c.segments.bytes(),
		Protected: of(protected), Probation: of(probation), Negative: of(negative), Large: of(large), Failures: of(failures),
	}
}
