//go:build linux && system

package main

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

// TestCounters checks the measurement against what glibc is known to send. Without
// a cache, each step of the search list is one conntrack entry and two queries.
func TestCounters(t *testing.T) {
	o, s := shortOptions(t), scenarioNamed(t, "ttl30")
	random := rand.New(rand.NewPCG(o.seed, 0))
	s.workload(random, s.clients(), o.warmup)
	steps, external := 0, 0
	for _, lookups := range s.workload(random, s.clients(), o.duration) {
		for _, l := range lookups {
			stepsByDots := map[int]int{0: 1, 1: 2, 2: 4, 4: 4}
			steps += stepsByDots[strings.Count(l.name, ".")]
			if strings.HasSuffix(l.name, ".example.com") {
				external++
			}
		}
	}
	measure := func(v variant) [numCounters]int {
		r, err := startNode(t, o, s, v).measure(t.Context())
		if err != nil || r.failed > 0 {
			t.Fatalf("%v: %d lookups failed, error %v", v, r.failed, err)
		}
		return r.counts
	}

	got := measure(noCache)
	if got[clusterQueries] != 2*(steps-external) || got[externalQueries] != 2*external {
		t.Errorf("no cache: counts %v for %d search steps, %d of them external", got, steps, external)
	}
	// A client that draws the same source port twice reuses the entry.
	if entries := got[conntrackEntries]; entries > steps || entries < steps-2 {
		t.Errorf("no cache: %d conntrack entries, want %d", entries, steps)
	}
	peer := measure(nodeLocal)
	if peer[clusterQueries] >= got[clusterQueries] || peer[externalQueries] == 0 || peer[conntrackEntries] > steps/2 || peer[cacheNanoseconds] == 0 {
		t.Errorf("NodeLocal: counts %v, without a cache %v", peer, got)
	}
}

// TestRuleChecks checks that NodeLocal is charged more than the CPU time of its own process.
func TestRuleChecks(t *testing.T) {
	s := scenarioNamed(t, "idle")
	s.numPods = 1
	o := shortOptions(t)
	o.warmup = 0
	o.duration = 100 * time.Millisecond
	n := startNode(t, o, s, nodeLocal)
	rules, err := n.Node.Run(t.Context(), "", "iptables-save")
	if got := strings.Count(rules, "\n-A "); err != nil || got != 24 {
		t.Errorf("%d rules, error %v; want 24", got, err)
	}
	// A suspended process uses no CPU time, which leaves only that of the checks.
	if err := n.cache.Suspend(); err != nil {
		t.Fatal(err)
	}
	if r, err := n.measure(t.Context()); err != nil || r.counts[checkNanoseconds] == 0 || r.counts[cacheNanoseconds] < r.counts[checkNanoseconds] {
		t.Errorf("charged %d ns, of which %d for checks, error %v", r.counts[cacheNanoseconds], r.counts[checkNanoseconds], err)
	}
}
