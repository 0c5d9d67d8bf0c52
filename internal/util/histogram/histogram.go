package histogram

import (
	"slices"
	"time"
)

const (
	us = time.Microsecond
	ms = time.Millisecond
)

// bounds range from a cache hit to the 5 s timeout of glibc and musl. They include the 100 ms
// target for a conntrack purge.
var bounds = [...]time.Duration{ //nolint:gochecknoglobals // a constant table
	50 * us, 100 * us, 250 * us, 500 * us, ms, 2500 * us, 5 * ms, 10 * ms,
	25 * ms, 50 * ms, 100 * ms, 250 * ms, 500 * ms, 1000 * ms, 2500 * ms, 5000 * ms,
}

// Slow is the latency above which a client's query counts as slow. It is a bucket's bound, and
// above a round trip to another continent plus one retransmission.
const Slow = 500 * ms

// Bounds returns the upper bounds of all buckets but the last.
func Bounds() [len(bounds)]time.Duration { return bounds }

func bucket(d time.Duration) int {
	i, _ := slices.BinarySearch(bounds[:], d)
	return i
}

// Histogram is a distribution of durations. It is not safe for concurrent use.
type Histogram struct {
	Counts [len(bounds) + 1]uint64 // per bucket, not cumulative
	Sum    time.Duration
}

// Observe records one duration. A negative duration counts as zero.
func (h *Histogram) Observe(d time.Duration) {
	h.Counts[bucket(d)]++
	h.Sum += max(d, 0)
}

// Merge adds the observations of other.
func (h *Histogram) Merge(other Histogram) {
	for i, n := range other.Counts {
		h.Counts[i] += n
	}
	h.Sum += other.Sum
}

// Count returns the number of observations.
func (h Histogram) Count() (total uint64) {
	for _, n := range h.Counts {
		total += n
	}
	return total
}

// Above returns the number of observations in the buckets above that of d.
func (h Histogram) Above(d time.Duration) (total uint64) {
	for _, n := range h.Counts[bucket(d)+1:] {
		total += n
	}
	return total
}

// Quantile returns the upper bound of the bucket that holds quantile q (0 < q <= 1), at most 5 s.
// It returns 0 for an empty histogram.
func (h Histogram) Quantile(q float64) time.Duration {
	rank := q * float64(h.Count())
	if rank == 0 {
		return 0
	}
	for i, bound := range bounds {
		rank -= float64(h.Counts[i])
		if rank <= 0 {
			return bound
		}
	}
	return bounds[len(bounds)-1]
}

// Cumulative returns cumulative counts by upper bound in seconds, as Prometheus expects them.
func (h Histogram) Cumulative() map[float64]uint64 {
	buckets := make(map[float64]uint64, len(bounds))
	var total uint64
	for i, bound := range bounds {
		total += h.Counts[i]
		buckets[bound.Seconds()] = total
	}
	return buckets
}
