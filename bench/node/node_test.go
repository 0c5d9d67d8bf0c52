package main

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestCounters checks the measurement against what glibc is known to send. Without
// a cache, each step of the search list is one conntrack entry and two queries.
func TestCounters(t *testing.T) {
	testenv.Require(t)
	o := options{warmup: time.Second, duration: 2 * time.Second, seed: 1}
	var err error
	if o.glibc, err = testbed.Glibc.Compile(t.Context(), t.TempDir()); err != nil {
		testenv.Missing(t, err)
	}
	if o.coredns, err = testbed.BuildTool(t.Context(), "../..", "e2e/tools/coredns"); err != nil {
		t.Fatal(err)
	}
	random := rand.New(rand.NewPCG(o.seed, 0))
	selected, err := selectScenarios("ttl30")
	if err != nil {
		t.Fatal(err)
	}
	s := selected[0]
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
		n, err := newNode(t.Context(), o, s, v)
		if err != nil {
			t.Fatal(err)
		}
		defer n.close()
		r, err := n.measure(t.Context(), o)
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

func TestMeshWorkload(t *testing.T) {
	external := 0
	lookups := refresh(rand.New(rand.NewPCG(1, 0)), 1, 5*time.Second)[0]
	for _, l := range lookups {
		if strings.HasSuffix(l.name, ".example.com") {
			external++
		}
	}
	if len(lookups) != 50 || external != 40 {
		t.Errorf("%d lookups in 5 s, %d of them external; want 50 and 40", len(lookups), external)
	}
}
