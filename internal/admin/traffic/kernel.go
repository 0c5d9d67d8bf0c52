//go:build linux

package traffic

import (
	"net/netip"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/datapath"
)

// kernelClient tracks the datapath's counters for one client.
type kernelClient struct {
	pod  netip.Addr
	last datapath.Counters
	// untimed holds Loss.UntimedQueries at the last four ticks, oldest first. They span 6 s, just
	// over the 5 s timeout of glibc and musl.
	untimed [4]uint64
	settled uint64 // the untimed queries that have been answered or counted as lost, oldest first
	expired uint64 // the part of Loss.Expired that has been counted
	// lastShortfall is when an Update last found more new untimed queries than responses. It dates
	// the untimed losses. They can be counted much later, because responses to later queries are
	// credited to them.
	lastShortfall time.Time

	countFrom int // the first tick whose losses cannot be queries with unseen responses
	seen      int // the tick of the last Update that had this client
}

// Clients describes the clients of the datapath.
type Clients struct {
	// PodOf is [datapath.Datapath.PodOf].
	PodOf func(datapath.Key) netip.Addr
	// SeesResponses reports whether the datapath sees all responses to a client's bypassed queries.
	// Otherwise only the queries are counted: a missing response is no loss, and an error may be a
	// DNS proxy enforcing a policy.
	SeesResponses func(datapath.Key) bool
}

// Update counts what the datapath's cumulative counters have gained since the last call. Calls
// must be in the order in which the counters were read.
func (r *Recorder) Update(counters map[datapath.Key]datapath.Counters, clients Clients) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for key, now := range counters {
		k := r.kernel[key]
		if k == nil || wasReset(&k.last, &now) {
			k = new(kernelClient)
			r.kernel[key] = k
		}
		k.seen = r.ticks
		if now == k.last {
			continue
		}

		// An untimed response is taken to answer the oldest untimed query that is waiting, if there
		// is one.
		responses := now.Loss.UntimedResponses - k.last.Loss.UntimedResponses
		k.settled = min(k.settled+responses, now.Loss.UntimedQueries)
		if now.Loss.UntimedQueries-k.last.Loss.UntimedQueries > responses {
			k.lastShortfall = time.Now()
		}

		k.pod = clients.PodOf(key)
		a, _ := r.accountOf(k.pod)
		r.countKernelHits(a, &k.last, &now)
		a.pending.Queries += now.Bypassed - k.last.Bypassed
		if clients.SeesResponses(key) {
			r.countBypassResponses(a, &k.last, &now)
		} else {
			k.countFrom = r.ticks + len(k.untimed) + 1
		}
		k.last = now
	}
}

func (r *Recorder) countKernelHits(a *account, last, now *datapath.Counters) {
	count := func(source Source, rcode int, hits uint64) {
		a.pending.Queries += hits
		a.pending.Latency.Counts[0] += hits // a kernel hit takes microseconds
		r.count(a, source, rcode, hits)
	}
	count(Kernel, dns.RcodeSuccess, now.Positive-last.Positive)
	count(Kernel, dns.RcodeSuccess, now.NoData-last.NoData)
	count(Kernel, dns.RcodeNameError, now.NXDomain-last.NXDomain)
	count(Stale, dns.RcodeSuccess, now.StaleNoError-last.StaleNoError)
	count(Stale, dns.RcodeNameError, now.StaleNXDomain-last.StaleNXDomain)
}

func (r *Recorder) countBypassResponses(a *account, last, now *datapath.Counters) {
	for bucket, n := range now.BypassLatency.Counts {
		a.pending.Latency.Counts[bucket] += n - last.BypassLatency.Counts[bucket]
	}
	a.pending.Latency.Sum += now.BypassLatency.Sum - last.BypassLatency.Sum
	for rcode, n := range now.BypassResponses {
		r.count(a, Bypass, rcode, n-last.BypassResponses[rcode])
	}
}

// countUnanswered counts the losses since the last tick: the timers that have expired, and the
// untimed queries that have been waiting for 6 s.
func (r *Recorder) countUnanswered() (found bool) {
	for key, k := range r.kernel {
		copy(k.untimed[:], k.untimed[1:])
		k.untimed[len(k.untimed)-1] = k.last.Loss.UntimedQueries
		expired := raise(&k.expired, k.last.Loss.Expired)
		lost := expired + raise(&k.settled, k.untimed[0])
		if lost > 0 && r.ticks >= k.countFrom {
			a, _ := r.accountOf(k.pod)
			a.pending.Unanswered += lost
			found = true
			if expired > 0 {
				a.failedAt(time.Now())
			} else {
				a.failedAt(k.lastShortfall)
			}
		}

		// Forget a client only after several ticks. One read of the map can miss an entry, whose
		// counters would then be counted again from zero.
		if r.ticks-k.seen > len(k.untimed) {
			delete(r.kernel, key)
		}
	}
	return found
}

// raise increases *n to at least floor, and returns by how much.
func raise(n *uint64, floor uint64) uint64 {
	increase := floor - min(floor, *n)
	*n += increase
	return increase
}

// wasReset reports whether any counter has decreased, which means that the client's entry was
// recreated.
func wasReset(old, now *datapath.Counters) bool {
	for rcode, n := range now.BypassResponses {
		if n < old.BypassResponses[rcode] {
			return true
		}
	}
	for bucket, n := range now.BypassLatency.Counts {
		if n < old.BypassLatency.Counts[bucket] {
			return true
		}
	}
	return now.Positive < old.Positive ||
		now.NoData < old.NoData ||
		now.NXDomain < old.NXDomain ||
		now.StaleNoError < old.StaleNoError ||
		now.StaleNXDomain < old.StaleNXDomain ||
		now.Bypassed < old.Bypassed ||
		now.Loss.UntimedQueries < old.Loss.UntimedQueries ||
		now.Loss.UntimedResponses < old.Loss.UntimedResponses
}
