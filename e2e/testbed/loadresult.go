//go:build linux

package testbed

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// LoadResult holds the outcome of a Load. Unless it was interrupted, Sent is the sum of
// Answered, Lost, Wrong and Rcodes.
type LoadResult struct {
	Sent     int
	Answered int         // NOERROR with records and a matching ID and question
	Lost     int         // no answer in time, or the connection broke
	Wrong    int         // the right id with another question, no data, or truncated
	Rcodes   map[int]int // responses other than NOERROR, by rcode
	Refused  int         // ICMP errors and refused or reset connections; their queries count as Lost
	Stray    int         // late, duplicate or unsolicited responses
	Elapsed  time.Duration
	CPU      time.Duration // user and system time of the generator

	interval time.Duration
	took     []time.Duration // latency by sequence number, or notAnswered
	sorted   []time.Duration
}

// notAnswered marks a failed query in LoadResult.took.
const notAnswered time.Duration = -1

// Failed returns the number of queries without a positive answer.
func (r *LoadResult) Failed() int { return r.Sent - r.Answered }

// FailedAfter is like Failed for the queries that were due later than d after the start.
func (r *LoadResult) FailedAfter(d time.Duration) (failed int) {
	for i, took := range r.took[:r.Sent] {
		if took == notAnswered && time.Duration(i)*r.interval > d {
			failed++
		}
	}
	return failed
}

// Percentile returns the p-th percentile (0 to 100) of the answered queries' latency,
// or 0 if there are none.
func (r *LoadResult) Percentile(p float64) time.Duration {
	if r.sorted == nil {
		for _, d := range r.took[:r.Sent] {
			if d != notAnswered {
				r.sorted = append(r.sorted, d)
			}
		}
		slices.Sort(r.sorted)
	}
	if len(r.sorted) == 0 {
		return 0
	}
	i := int(p / 100 * float64(len(r.sorted)))
	return r.sorted[min(max(i, 0), len(r.sorted)-1)]
}

// LongestOutage returns the start and length of the longest run of failed queries.
func (r *LoadResult) LongestOutage() (from, length time.Duration) {
	start := -1
	for i := 0; i <= r.Sent; i++ {
		failed := i < r.Sent && r.took[i] == notAnswered
		switch {
		case failed && start < 0:
			start = i
		case !failed && start >= 0:
			if d := time.Duration(i-start) * r.interval; d > length {
				from = time.Duration(start) * r.interval
				length = d
			}
			start = -1
		}
	}
	return from, length
}

// String returns a one-line summary.
func (r *LoadResult) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d sent in %v: %d answered, %d lost, %d wrong",
		r.Sent, r.Elapsed.Round(time.Millisecond), r.Answered, r.Lost, r.Wrong)
	for _, code := range slices.Sorted(maps.Keys(r.Rcodes)) {
		fmt.Fprintf(&b, ", %d %s", r.Rcodes[code], dns.RcodeToString[code])
	}
	fmt.Fprintf(&b, " (%d refused, %d stray); latency p50 %v p99 %v max %v",
		r.Refused, r.Stray, r.Percentile(50), r.Percentile(99), r.Percentile(100))
	if from, length := r.LongestOutage(); length > 0 {
		fmt.Fprintf(&b, "; longest outage %v at %v", length, from)
	}
	return b.String()
}
