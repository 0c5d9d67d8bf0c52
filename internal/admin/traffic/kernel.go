//go:build linux

package traffic

import (
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/datapath"
)

// kernelClient tracks the datapath's counters for one client.
type kernelClient struct {
	pod  netip.Addr
	last datapath.Counters
	// outstanding holds bypassed queries minus their responses at the last four ticks. They span
	// 6 s, just over the 5 s timeout of glibc and musl.
	outstanding [4]uint64
	unanswered  uint64 // already counted, or excused because their responses are not seen
	seen        int    // the tick of the last Update that had this client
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
		k.pod = clients.PodOf(key)
		a, _ := r.accountOf(k.pod)
		noerror, nxdomain := now.Positive+now.NoData-k.last.Positive-k.last.NoData, now.NXDomain-k.last.NXDomain
		a.pending.Queries += noerror + nxdomain + now.Bypassed - k.last.Bypassed
		a.pending.Latency.Counts[0] += noerror + nxdomain // a kernel hit takes microseconds
		r.count(a, Kernel, dns.RcodeSuccess, noerror)
		r.count(a, Kernel, dns.RcodeNameError, nxdomain)
		if clients.SeesResponses(key) {
			r.countBypassResponses(a, &k.last, &now)
		} else {
			k.unanswered = outstanding(&now)
		}
		k.last = now
	}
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

// countUnanswered counts the queries that have been outstanding at every recent tick. The datapath
// only counts responses against queries, so a client that always has n slow queries in flight is
// overcounted by n, once.
func (r *Recorder) countUnanswered() (found bool) {
	for key, k := range r.kernel {
		k.outstanding[r.ticks%len(k.outstanding)] = outstanding(&k.last)
		if n := slices.Min(k.outstanding[:]); n > k.unanswered {
			a, _ := r.accountOf(k.pod)
			a.pending.Unanswered += n - k.unanswered
			k.unanswered, found = n, true
		}
		// Not at once: a client that one read of the map has skipped would be counted twice.
		if r.ticks-k.seen > len(k.outstanding) {
			delete(r.kernel, key)
		}
	}
	return found
}

func outstanding(c *datapath.Counters) uint64 {
	n := c.Bypassed
	for _, responses := range c.BypassResponses {
		n -= min(n, responses)
	}
	return n
}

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
	return now.Positive < old.Positive || now.NoData < old.NoData || now.NXDomain < old.NXDomain || now.Bypassed < old.Bypassed
}
