package ctguard

import (
	"maps"
	"net/netip"
	"slices"
	"time"
)

// Op is an operation that can fail.
type Op string

// The operations.
const (
	OpDump      Op = "dump"
	OpDelete    Op = "delete"
	OpSubscribe Op = "subscribe"
	OpEvents    Op = "events"
	OpHost      Op = "host"
)

// Ops returns all operations.
func Ops() []Op { return []Op{OpDump, OpDelete, OpSubscribe, OpEvents, OpHost} }

// Stats holds the guard's state and cumulative counters.
type Stats struct {
	State State

	// Flows counts the flows that the last sweep saw, before it deleted any.
	Flows map[Verdict]int

	// Deleted counts deleted flows. It excludes dry runs and flows that no longer
	// existed.
	Deleted map[Reason]uint64

	// DeletedFromCache counts the deletions that did not have to wait for a dump.
	DeletedFromCache uint64

	// Recreated counts flows that were stale on creation because kube-proxy had not yet
	// updated its rules.
	Recreated uint64

	// Errors counts failed operations.
	Errors map[Op]uint64

	// EventsLost counts overflows of the event socket.
	EventsLost uint64

	// Sweeps counts complete sweeps.
	Sweeps uint64

	// SweepDuration is the duration of complete sweeps.
	SweepDuration Histogram

	// PurgeLatency is the time from a change (a new snapshot or a failed probe) to the
	// deletion of cached flows, and to that of flows found by the next sweep.
	PurgeLatency Histogram

	// Unresponsive lists the endpoints that fail probes while others answer them.
	Unresponsive []netip.AddrPort

	// Answered lists the endpoints that have answered at least one probe, so no
	// NetworkPolicy blocks probes to them.
	Answered []netip.AddrPort

	// Cached is the number of flows kept between sweeps for immediate deletion.
	Cached int
}

// Histogram is a distribution of durations.
type Histogram struct {
	// Bounds are the upper bounds of all buckets but the last, which has
	// none. They are shared: do not change them.
	Bounds []time.Duration

	// Counts has one element more than Bounds, and is not cumulative.
	Counts []uint64

	Sum time.Duration
}

// durationBounds returns buckets around the purge latency target of 100 ms.
func durationBounds() []time.Duration {
	return []time.Duration{
		time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond, 10 * time.Millisecond,
		25 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond, 250 * time.Millisecond,
		500 * time.Millisecond, time.Second, 2500 * time.Millisecond, 5 * time.Second,
	}
}

// Count is the number of observations.
func (h Histogram) Count() uint64 {
	var n uint64
	for _, c := range h.Counts {
		n += c
	}
	return n
}

func (h *Histogram) observe(d time.Duration) {
	if h.Counts == nil {
		h.Bounds = durationBounds()
		h.Counts = make([]uint64, len(h.Bounds)+1)
	}
	i, _ := slices.BinarySearch(h.Bounds, d)
	h.Counts[i]++
	h.Sum += d
}

func (h Histogram) clone() Histogram {
	h.Counts = slices.Clone(h.Counts)
	return h
}

func (s *Stats) clone() Stats {
	c := *s
	c.Flows = maps.Clone(s.Flows)
	c.Deleted = maps.Clone(s.Deleted)
	c.Errors = maps.Clone(s.Errors)
	c.SweepDuration = s.SweepDuration.clone()
	c.PurgeLatency = s.PurgeLatency.clone()
	return c
}
