package cache

import "time"

// SetOutage says whether the upstream is in an outage from now on. [TTLPolicy.OutageStale] is then
// the stale window of every answer, whenever it was stored. Cached failures end with the outage.
func (c *Cache) SetOutage(outage bool, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.outage && !outage {
		c.recovered = now
	}
	c.outage = outage
}

// OutageOnly returns the key's answer if it is too old for [TTLPolicy.Stale], but not for
// [TTLPolicy.OutageStale]. The result does not depend on [Cache.SetOutage].
func (c *Cache) OutageOnly(key []byte, now time.Duration) (Entry, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	it := c.segments.answer(key)
	if it == nil || now < it.entry().staleUntil() || now >= it.entry().outageStaleUntil() {
		return Entry{}, false
	}
	return it.entry(), true
}
