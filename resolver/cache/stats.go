package cache

// Stats describes the cache's contents. Hits and misses are counted by the resolver, which can
// distinguish client queries from its own lookups.
type Stats struct {
	Size  int64 // the budget in bytes
	Bytes int64 // in use

	entries   int
	evictions uint64
}

// Entries returns the number of answers, fresh and expired.
func (s *Stats) Entries() int { return s.entries }

// Evictions returns how many answers and failures were removed to stay within the budget.
func (s *Stats) Evictions() uint64 { return s.evictions }

// Stats returns a snapshot of the cache's statistics.
func (c *Cache) Stats() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := Stats{Size: c.segments[probation].limit, Bytes: c.segments.bytes()}
	for id := range numSegments {
		s.evictions += c.segments[id].evictions
		if id != failures {
			s.entries += c.segments[id].lru.Len()
		}
	}
	return s
}
