package cache

import "time"

// outageClock measures the total duration of outages, like a stopwatch.
type outageClock struct {
	running bool
	started time.Duration // on the cache's clock
	before  time.Duration // the total up to then
}

func (c *outageClock) elapsed(now time.Duration) time.Duration {
	if !c.running {
		return c.before
	}
	return c.before + max(0, now-c.started) // the caller may have read now before the start
}

// recoveredSince reports whether an outage has ended since the clock showed reading, and no other has begun.
func (c *outageClock) recoveredSince(reading time.Duration) bool {
	return !c.running && c.before > reading
}

// SetOutage says whether the upstream is in an outage from now on. Stale answers do not age meanwhile:
// their stale window grows by the length of each outage, up to [TTLPolicy.OutageStale]. One whose
// window has already ended does not return, and fresh answers expire as usual. Cached failures
// end with the outage.
func (c *Cache) SetOutage(outage bool, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.outages = outageClock{running: outage, started: now, before: c.outages.elapsed(now)}
}

// staleUntil returns the end of an item's stale window, as extended by the outages up to now. It
// requires c.mu.
func (c *Cache) staleUntil(it *item, now time.Duration) time.Duration {
	e := it.entry()
	extension := c.outages.elapsed(now) - it.earlierOutages
	return min(e.staleUntil()+max(0, extension), e.outageStaleUntil())
}
