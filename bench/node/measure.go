package main

import (
	"context"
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
)

// counter names something that is counted on a node.
type counter int

const (
	clusterQueries  counter = iota // at CoreDNS, for names under cluster.local
	externalQueries                // for other names, at CoreDNS or sent directly to the external resolver
	probeQueries                   // SOA and NS queries, which no client sends
	conntrackEntries
	cacheNanoseconds  // CPU time of the cache process
	clientNanoseconds // and of the clients, which includes the kernel's hits
	numCounters
)

// result is the measurement of one node.
type result struct {
	elapsed   time.Duration
	counts    [numCounters]int
	latencies []time.Duration // of all lookups, sorted
	failed    int             // lookups that did not return the target's address
	entries   int             // in the conntrack table at the end
	memory    int64           // resident bytes of the cache process at the end
	packets   packetCosts
}

func (n *node) measure(ctx context.Context, o options) (result, error) {
	random := rand.New(rand.NewPCG(o.seed, 0))
	if _, err := n.replay(ctx, o.warmup, random); err != nil {
		return result{}, err
	}
	before, err := n.counts(ctx)
	if err != nil {
		return result{}, err
	}
	r, err := n.replay(ctx, o.duration, random)
	if err != nil {
		return r, err
	}
	if r.counts, err = n.counts(ctx); err != nil {
		return r, err
	}
	for c := range numCounters {
		r.counts[c] -= before[c]
	}
	if n.cache != nil {
		if r.memory, err = proc.RSS(n.cache.Pid()); err != nil {
			return r, err
		}
	}
	flows, err := n.Node.Flows()
	r.entries = len(slices.DeleteFunc(flows, func(f testbed.Flow) bool { return n.isCoreDNS(f.Client.Addr()) }))
	return r, err
}

func (n *node) isCoreDNS(addr netip.Addr) bool {
	return addr == n.coredns[0].IP4 || addr == n.coredns[1].IP4
}

// replay runs the workload. A client that is still waiting delays its next lookup.
func (n *node) replay(ctx context.Context, length time.Duration, random *rand.Rand) (result, error) {
	lookups := n.workload(random, n.clients(), length)
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	r, start := result{}, time.Now()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for c := range lookups {
		wg.Go(func() {
			for _, l := range lookups[c] {
				select {
				case <-time.After(l.at - time.Since(start)):
				case <-ctx.Done():
					return
				}
				sent := time.Now()
				out, err := n.stubs[c].Lookup(l.name)
				latency := time.Since(sent)
				if err != nil {
					fail(err)
					return
				}
				mu.Lock()
				r.latencies = append(r.latencies, latency)
				if !strings.HasPrefix(out, l.address+"\n") {
					r.failed++
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	select {
	case <-time.After(length - time.Since(start)):
	case <-ctx.Done():
	}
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
	for _, s := range n.stubs {
		cpu, err := proc.CPU(s.Pid())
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
