//go:build linux

package traffic

import (
	"net/netip"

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
	// surplus is the most by which untimed responses have outnumbered untimed queries. Such responses
	// belong to timed queries, which become overdue although they were answered. That happens if a query
	// and its retransmission are both answered, or if two CPUs start the same timer at once.
	surplus    uint64
	unanswered uint64 // outstanding queries that are already counted, or whose responses cannot be seen
	seen       int    // the tick of the last Update that had this client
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
		for i, n := range k.last.Loss.Overdue {
			now.Loss.Overdue[i] = max(now.Loss.Overdue[i], n)
		}
		if now == k.last {
			continue
		}

		if loss := &now.Loss; loss.UntimedResponses > loss.UntimedQueries {
			k.surplus = max(k.surplus, loss.UntimedResponses-loss.UntimedQueries)
		}
		k.pod = clients.PodOf(key)
		a, _ := r.accountOf(k.pod)
		r.countKernelHits(a, &k.last, &now)
		a.pending.Queries += now.Bypassed - k.last.Bypassed
		if clients.SeesResponses(key) {
			r.countBypassResponses(a, &k.last, &now)
		} else {
			k.unanswered = outstanding(&now)
		}
		k.last = now
	}
}

func (r *Recorder) countKernelHits(a *account, last, now *datapath.Counters) {
	noerror := (now.Positive - last.Positive) + (now.NoData - last.NoData)
	nxdomain := now.NXDomain - last.NXDomain
	hits := noerror + nxdomain

	a.pending.Queries += hits
	a.pending.Latency.Counts[0] += hits // a kernel hit takes microseconds
	r.count(a, Kernel, dns.RcodeSuccess, noerror)
	r.count(a, Kernel, dns.RcodeNameError, nxdomain)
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

// countUnanswered counts the queries that have turned out to be lost since the last tick.
func (r *Recorder) countUnanswered() (found bool) {
	for key, k := range r.kernel {
		copy(k.untimed[:], k.untimed[1:])
		k.untimed[len(k.untimed)-1] = k.last.Loss.UntimedQueries
		if n := k.lost(); n > k.unanswered {
			a, _ := r.accountOf(k.pod)
			a.pending.Unanswered += n - k.unanswered
			k.unanswered = n
			found = true
		}

		// Forget a client only after several ticks. One read of the map can miss an entry, whose
		// counters would then be counted again from zero.
		if r.ticks-k.seen > len(k.untimed) {
			delete(r.kernel, key)
		}
	}
	return found
}

// lost returns how many queries have had no response for 6 s. It can lag while the client is busy.
func (k *kernelClient) lost() uint64 {
	// Untimed responses cannot be matched with their queries, so assume that they answered the oldest.
	old := k.untimed[0]
	n := old - min(old, k.last.Loss.UntimedResponses-k.surplus)
	for _, overdue := range k.last.Loss.Overdue {
		n += overdue
	}
	n -= min(n, k.surplus)
	// An overdue query may have been answered since.
	return min(n, outstanding(&k.last))
}

// outstanding returns the number of bypassed queries without a response.
func outstanding(c *datapath.Counters) uint64 {
	n := c.Bypassed
	for _, responses := range c.BypassResponses {
		n -= min(n, responses)
	}
	return n
}

// wasReset reports whether any counter has decreased, which means that the client's entry was recreated.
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
		now.Bypassed < old.Bypassed
}
