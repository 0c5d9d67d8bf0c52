package upstream

import (
	"sync"
	"time"
)

const (
	// minHedgeDelay is above ordinary scheduling and garbage collection pauses. The delay is longer
	// for a distant server, up to maxHedgeDelay. Slower responses mean that it is overloaded.
	minHedgeDelay, maxHedgeDelay = 50 * time.Millisecond, 250 * time.Millisecond

	// After maxHedges without a prompt response, hedging pauses until there is one, or until there
	// has been no response at all for maxPause.
	maxHedges = 20
	maxPause  = 5 * time.Second

	// maxQueueDelay is twice CoDel's target (RFC 8289). A full socket buffer delays queries by
	// 27 ms at 10,000 queries per second.
	maxQueueDelay = 10 * time.Millisecond
	// A standing queue delays queueSamples responses in a row, which a scheduling pause does not.
	queueSamples = 16
	// baselineAge is how long the minimum round-trip time is remembered.
	baselineAge = time.Minute

	// Early retransmissions that turn out to be in vain are limited to earlyBurst, and then to one
	// per earlyInterval.
	earlyBurst, earlyInterval = 3, 15 * time.Second
)

// congestion holds back all clients' retries while the Service is overloaded. Their budgets cannot,
// because retries succeed against an endpoint that drops queries, at the expense of other queries.
// An overload shows as queueing delay together with losses on live endpoints. A dead endpoint causes
// neither, or only the first if the others are further away.
type congestion struct {
	mu sync.Mutex

	// Of cluster names and probes, which CoreDNS answers from memory:
	baseline   time.Duration // the minimum round-trip time
	baselineAt time.Time
	delayed    int // consecutive responses that exceeded it by maxQueueDelay
	overloadAt time.Time

	latest  time.Duration // the round-trip time of the last response
	hedges  int           // since the last prompt response
	updated time.Time     // by a hedge or a response

	earlyPaid time.Time // when the early retransmissions so far will have been paid for
}

func (c *congestion) observe(class class, rtt time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if class == clusterName {
		if rtt <= c.baseline || time.Since(c.baselineAt) > baselineAge {
			c.baseline, c.baselineAt = rtt, time.Now()
		}
		c.delayed++
	}
	if rtt-c.baseline < maxQueueDelay { // a fast response of either class shows that there is no queue
		c.delayed = 0
	}
	c.latest, c.updated = rtt, time.Now()
	if queued := c.delayed >= queueSamples && time.Since(c.overloadAt) < maxPause; rtt < maxHedgeDelay && !queued {
		c.hedges = 0
	}
}

func (c *congestion) hedged() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.hedges, c.updated = c.hedges+1, time.Now()
}

// paused reports whether hedges and flow probes have to wait.
func (c *congestion) paused() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pausedLocked()
}

func (c *congestion) pausedLocked() bool {
	if time.Since(c.updated) > maxPause {
		c.hedges = 0
	}
	return c.hedges >= maxHedges
}

// overloaded records that a live endpoint has delayed or dropped a query. Together with a standing
// queue that is an overload, during which the baseline must not age.
func (c *congestion) overloaded() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.delayed >= queueSamples {
		c.overloadAt, c.baselineAt = time.Now(), time.Now()
	}
}

// hedgeDelay returns how long an attempt may take before its endpoint is suspect.
func (c *congestion) hedgeDelay() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.baselineAt) > baselineAge {
		return minHedgeDelay
	}
	return min(max(2*c.baseline, minHedgeDelay), maxHedgeDelay)
}

// earlyDelay returns when a query to a live endpoint may be retransmitted early. It is normally 200 ms,
// Linux's minimum for TCP.
func (c *congestion) earlyDelay() time.Duration { return 4 * c.hedgeDelay() }

// takeEarly reports whether an early retransmission is allowed, and charges for it.
func (c *congestion) takeEarly() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	debt := max(time.Until(c.earlyPaid), 0) + earlyInterval
	if debt > earlyBurst*earlyInterval || c.delayed >= queueSamples {
		return false
	}
	c.earlyPaid = time.Now().Add(debt)
	return true
}

// refundEarly records that an early retransmission has replaced a lost query, or was not sent.
func (c *congestion) refundEarly() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.earlyPaid = c.earlyPaid.Add(-earlyInterval)
}

// timeout extends the usual retransmission timeout while the server is overloaded.
func (c *congestion) timeout(usual time.Duration) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pausedLocked() {
		return max(usual, 2*c.latest)
	}
	return usual
}
