//go:build linux

package access

import (
	"math/rand/v2"
	"time"
)

// In an outage a client is treated according to its last verdict. The probes in this file keep that
// verdict current for clients that send no queries.

const (
	// idleInterval is the longest time between the probes of an allowed client. It is less than
	// strictForwardLimit, so that even an idle client can use direct servers when an outage begins.
	idleInterval = 4 * time.Minute
	// idleRetry is the time until an idle round that was inconclusive or impossible is tried again.
	idleRetry = 30 * time.Second
)

// nextIdleProbe returns when c is to be probed if it sends no query. It requires Table.mu.
func (c *client) nextIdleProbe() (due time.Time, ok bool) {
	if c.verdict == Allowed {
		return c.lastReply.Add(idleInterval - rand.N(idleInterval/4)), true
	}
	if c.verdict == Denied {
		// The network plugin may only have been late in admitting the pod. Further checks wait for
		// a query, because policy engines log the packets that they drop.
		for _, age := range []time.Duration{idleRetry, idleInterval} {
			if due := c.bypassedAt.Add(age); due.After(c.lastRound) {
				return due, true
			}
		}
	}
	return time.Time{}, false
}

// scheduleIdleProbe replaces the client's idle timer. It requires t.mu.
func (t *Table) scheduleIdleProbe(c *client) {
	c.stopIdleProbe()
	if due, ok := c.nextIdleProbe(); ok && t.config.CheckAccess {
		c.idleProbe = time.AfterFunc(max(time.Until(due), idleRetry), func() { t.probeIdle(c) })
	}
}

func (c *client) stopIdleProbe() {
	if c.idleProbe != nil {
		c.idleProbe.Stop()
	}
}

// probeIdle starts the round that is due for c, if possible, and schedules the next.
func (t *Table) probeIdle(c *client) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed() || t.find(c.Key) != c {
		return
	}
	switch {
	case c.round != nil, t.outage(c), !t.config.Intercepted(c.Key):
	case c.verdict == Allowed:
		t.startRound(c, idleRound)
	case c.verdict == Denied:
		t.startRound(c, briefRound)
	}
	t.scheduleIdleProbe(c)
}
