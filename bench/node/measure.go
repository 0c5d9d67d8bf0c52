//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/bench/internal/proc"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

// counter names something that is counted on a node.
type counter int

const (
	clusterQueries  counter = iota // at CoreDNS, for names under cluster.local
	externalQueries                // for other names, at CoreDNS or sent directly to the external resolver
	probeQueries                   // SOA and NS queries, which no client sends
	conntrackEntries
	cacheNanoseconds   // CPU time of the cache process and its children
	checkNanoseconds   // the part of it that NodeLocal's iptables checks take
	coreDNSNanoseconds // CPU time of both CoreDNS pods
	clientNanoseconds  // CPU time of the clients, which includes the kernel's hits
	responses          // that dnsguard counted
	kernelResponses
	bypassResponses
	numCounters
)

// result is the measurement of one node.
type result struct {
	elapsed   time.Duration
	counts    [numCounters]int
	scheduled int             // lookups in the workload; on a saturated core, not all are made
	latencies []time.Duration // of all lookups, sorted
	failed    int             // lookups that did not return the target's address
	bad       int             // lookups that failed or took slowLookup
	novel     int             // lookups whose question was not asked in the warm-up
	badNovel  int             // lookups that are both
	asked     map[question]bool
	entries   int   // in the conntrack table at the end
	memory    int64 // unreclaimable bytes of the cache process at the end
	paired    pairedResult
}

// question identifies the queries of a lookup: the namespace determines the search list.
type question struct{ namespace, name string }

// record adds a lookup. known holds the questions of the warm-up.
func (r *result) record(q question, ok bool, latency time.Duration, known map[question]bool) {
	r.asked[q] = true
	r.latencies = append(r.latencies, latency)
	if !ok {
		r.failed++
	}
	bad := !ok || latency >= slowLookup
	if bad {
		r.bad++
	}
	if !known[q] {
		r.novel++
		if bad {
			r.badNovel++
		}
	}
}

// measure runs the warm-up and the measurement.
func (n *node) measure(ctx context.Context) (result, error) {
	if err := n.awaitInterception(ctx); err != nil {
		return result{}, err
	}
	random := rand.New(rand.NewPCG(n.seed, 0))
	warmup, err := n.replay(ctx, n.warmup, random, nil)
	if err := cmp.Or(err, n.checkInterception(ctx)); err != nil {
		return result{}, err
	}

	if n.saturated {
		return n.measureSaturated(ctx, random, warmup.asked)
	}
	if n.prelude != nil {
		if err := n.prelude(ctx, n); err != nil {
			return result{}, err
		}
	}
	r, err := n.replayAndCount(ctx, random, warmup.asked)
	if !n.stopsCache {
		// If dnsguard has stopped intercepting, report that in preference to its consequences.
		err = cmp.Or(n.checkInterception(ctx), err)
	} else if err == nil {
		err = n.awaitInterception(ctx)
	}
	if err != nil {
		return r, err
	}

	checks, err := n.ruleCheckCPU(ctx, r.elapsed)
	if err != nil {
		return r, err
	}
	r.counts[checkNanoseconds] = int(checks)
	r.counts[cacheNanoseconds] += int(checks)
	flows, err := n.Node.Flows()
	r.entries = len(slices.DeleteFunc(flows, func(f testbed.Flow) bool { return n.isCoreDNS(f.Client.Addr()) }))
	return r, err
}

// measureSaturated measures on a saturated core, and ends the cache. dnsguard may pause there,
// which is part of the result.
func (n *node) measureSaturated(ctx context.Context, random *rand.Rand, known map[question]bool) (r result, err error) {
	err = n.onSaturatedCore(ctx, func() (err error) {
		r, err = n.replayAndCount(ctx, random, known)
		return err
	})
	return r, err
}

// replayAndCount runs the workload and the fault. It scrapes dnsguard outside the period whose CPU
// time counts.
func (n *node) replayAndCount(ctx context.Context, random *rand.Rand, known map[question]bool) (result, error) {
	first, scrapeErr := n.scrape(ctx)
	before, countErr := n.counts(ctx)
	if err := errors.Join(scrapeErr, countErr); err != nil {
		return result{}, err
	}

	injected := make(chan error, 1)
	if n.fault == nil {
		injected <- nil
	} else {
		go func() { injected <- n.fault(ctx, n) }()
	}
	r, err := n.replay(ctx, n.duration, random, known)
	if err := errors.Join(err, <-injected); err != nil {
		return r, err
	}

	r.counts, err = n.counts(ctx)
	if err != nil {
		return r, err
	}
	for c := range numCounters {
		r.counts[c] -= before[c]
	}
	if n.cache != nil {
		r.memory, err = proc.Unreclaimable(n.cache.Pid())
		if err != nil {
			return r, err
		}
	}
	last, err := n.scrape(ctx)
	r.countResponses(first, last)
	if err == nil && !n.hasFault() && !n.saturated {
		err = last.checkOverload(first, len(r.latencies))
	}
	return r, err
}

func (r *result) countResponses(first, last metrics) {
	labels := map[counter]string{responses: "", kernelResponses: `source="kernel"`, bypassResponses: `source="bypass"`}
	for c, label := range labels {
		r.counts[c] = last.sum(responsesMetric, label) - first.sum(responsesMetric, label)
	}
}

func (n *node) isCoreDNS(addr netip.Addr) bool {
	return addr == n.coredns[0].IP4 || addr == n.coredns[1].IP4
}

// catchUpTime is how long after the end of a measurement on a saturated core a late lookup may
// still start.
const catchUpTime = time.Second

// replay runs the workload. A client that is still waiting delays its next lookup, except in a
// scenario with a fault: there every lookup starts on time, so that all variants meet the fault
// with the same ones.
func (n *node) replay(
	ctx context.Context, length time.Duration, random *rand.Rand, known map[question]bool,
) (result, error) {
	var lookups map[client][]lookup
	if n.workload != nil {
		lookups = n.workload(random, n.clients(), length)
	}

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	r := result{asked: map[question]bool{}}
	start := time.Now()
	var mu sync.Mutex
	var wg sync.WaitGroup
	resolve := func(c client, l lookup) {
		ok, latency, err := n.stubs[c].resolve(l)
		if err != nil {
			fail(err)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		r.record(question{namespace: n.cluster.namespace(int(c)), name: l.name}, ok, latency, known)
	}

	for c := range lookups {
		r.scheduled += len(lookups[c])
		wg.Go(func() {
			for _, l := range lookups[c] {
				tooLate := n.saturated && time.Since(start) > length+catchUpTime
				if tooLate || !ctxtime.Sleep(ctx, l.at-time.Since(start)) {
					return
				}
				if n.hasFault() {
					wg.Go(func() { resolve(c, l) })
				} else {
					resolve(c, l)
				}
			}
		})
	}
	wg.Wait()

	ctxtime.Sleep(ctx, length-time.Since(start)) // the cause is returned below
	r.elapsed = time.Since(start)
	slices.Sort(r.latencies)
	return r, context.Cause(ctx)
}

// counts returns the totals since the node was created.
func (n *node) counts(ctx context.Context) (counts [numCounters]int, err error) {
	for _, capture := range []*testbed.Capture{n.coredns[0].CoreDNS.Capture, n.coredns[1].CoreDNS.Capture, n.external} {
		queries, err := capture.Queries()
		if err != nil {
			return counts, err
		}
		for _, q := range queries {
			switch {
			case n.isCoreDNS(q.Client.Addr()): // already counted at CoreDNS
			case q.Type == dns.TypeSOA || q.Type == dns.TypeNS:
				counts[probeQueries]++
			case dns.IsSubDomain("cluster.local.", q.Name):
				counts[clusterQueries]++
			default:
				counts[externalQueries]++
			}
		}
	}

	if n.cache != nil {
		cpu, err := proc.CPU(n.cache.Pid())
		if err != nil {
			return counts, err
		}
		counts[cacheNanoseconds] = int(cpu)
	}
	for _, d := range n.coredns {
		// A fault may have ended or replaced the process. The scenarios that report this have none.
		cpu, _ := proc.CPU(d.CoreDNS.Pid())
		counts[coreDNSNanoseconds] += int(cpu)
	}
	for _, p := range n.stubs {
		cpu, err := p.cpu()
		if err != nil {
			return counts, err
		}
		counts[clientNanoseconds] += int(cpu)
	}

	out, err := nft(ctx, n.Node.Namespace, "list counter inet bench entries")
	if err != nil {
		return counts, err
	}
	_, packets, _ := strings.Cut(out, "packets")
	if _, err := fmt.Sscan(packets, &counts[conntrackEntries]); err != nil {
		return counts, fmt.Errorf("parse nft counter %q: %w", out, err)
	}
	return counts, nil
}
