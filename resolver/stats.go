package resolver

import (
	"sync/atomic"

	"github.com/dnsguard/dnsguard/resolver/cache"
)

// Shed is the limit that kept a query from being forwarded.
type Shed uint8

// The limits.
const (
	ShedInFlight Shed = iota // Limits.InFlight
	ShedClient               // Limits.InFlightPerClient
	ShedWaiters              // the total of waiting queries
	NumShed
)

// String returns the limit as a metric label.
func (s Shed) String() string { return [NumShed]string{"in_flight", "client", "waiters"}[s] }

func (s Shed) text() string {
	return [NumShed]string{
		"dnsguard: too many queries in flight",
		"dnsguard: too many queries in flight for this client",
		"dnsguard: too many queries waiting",
	}[s]
}

// Hit is the kind of cache entry that answered a query.
type Hit uint8

// The kinds of hits.
const (
	HitPositive Hit = iota
	HitNegative
	HitFailure
	HitStale
	NumHits
)

// String returns the kind as a metric label.
func (h Hit) String() string { return [NumHits]string{"positive", "negative", "failure", "stale"}[h] }

// Stats holds the Resolver's counters. Kernel hits are not included. Each valid query
// counts as either one hit or one miss, when it completes. For responses, see [Resolver.Observe].
type Stats struct {
	Queries [numTransports]uint64
	Dropped uint64 // messages that were not queries
	Hits    [NumHits]uint64
	Misses  uint64
	Shed    [NumShed]uint64
}

type counters struct {
	queries [numTransports]atomic.Uint64
	hits    [NumHits]atomic.Uint64
	shed    [NumShed]atomic.Uint64
	dropped atomic.Uint64
	misses  atomic.Uint64
}

// countLookup counts a query as a hit or a miss, by its final outcome.
func (r *Resolver) countLookup(q *query, o *outcome) {
	if q.uncounted {
		return
	}
	c := &r.counters
	waited := q.responder != nil
	reinjected := o.reason != ReasonNone
	switch {
	case o.source == SourceStale:
		c.hits[HitStale].Add(1)
	case waited, reinjected, o.source == SourceLocal:
		c.misses.Add(1)
	case o.failed():
		c.hits[HitFailure].Add(1)
	case o.entry.Kind() == cache.Negative:
		c.hits[HitNegative].Add(1)
	default:
		c.hits[HitPositive].Add(1)
	}
}

// Stats returns the current values. They are not read atomically as a whole.
func (r *Resolver) Stats() Stats {
	c := &r.counters
	s := Stats{Dropped: c.dropped.Load(), Misses: c.misses.Load()}
	load(s.Hits[:], c.hits[:])
	load(s.Shed[:], c.shed[:])
	load(s.Queries[:], c.queries[:]) // last, so that hits and misses never exceed queries
	return s
}

func load(dst []uint64, src []atomic.Uint64) {
	for i := range src {
		dst[i] = src[i].Load()
	}
}
