package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

// shortOptions builds the programs and returns options for a measurement of two seconds.
func shortOptions(t *testing.T) options {
	t.Helper()
	testenv.Require(t)
	o := options{warmup: time.Second, duration: 2 * time.Second, seed: 1, seeds: 1}
	var err error
	if _, err = exec.LookPath("iptables"); err != nil {
		testenv.Missing(t, err)
	}
	if o.glibc, err = testbed.Glibc.Compile(t.Context(), t.TempDir()); err != nil {
		testenv.Missing(t, err)
	}
	if o.coredns, err = testbed.BuildTool(t.Context(), "../..", "e2e/tools/coredns"); err != nil {
		t.Fatal(err)
	}
	return o
}

func withDaemon(t *testing.T, o options) options {
	t.Helper()
	var err error
	if o.daemonSet, err = readDaemonSet("../../" + manifestPath); err != nil {
		t.Fatal(err)
	}
	if o.dnsguard, err = testbed.BuildDaemon(t.Context(), "../..", t.TempDir()); err != nil {
		t.Fatal(err)
	}
	return o
}

func scenarioNamed(t *testing.T, name string) scenario {
	t.Helper()
	selected, err := selectScenarios(name)
	if err != nil {
		t.Fatal(err)
	}
	return selected[0]
}

func startNode(t *testing.T, o options, s scenario, v variant) *node {
	t.Helper()
	n, err := newNode(t.Context(), o, s, v, o.seed)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.close)
	return n
}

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
	n := startNode(t, shortOptions(t), s, nodeLocal)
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

// TestKilled checks that the incident interrupts a cache, and that it is not reported as a failure of the run.
func TestKilled(t *testing.T) {
	o, s := withDaemon(t, shortOptions(t)), scenarioNamed(t, "killed")
	o.warmup, o.duration, s.numPods = 0, 6*time.Second, 3
	if r, err := startNode(t, o, s, staleNodeLocal).measure(t.Context()); err != nil || r.failed == 0 || r.failed == len(r.latencies) {
		t.Errorf("NodeLocal: %d of %d lookups failed, error %v; want some", r.failed, len(r.latencies), err)
	}
	if _, err := startNode(t, o, s, dnsguard).measure(t.Context()); err != nil {
		t.Errorf("dnsguard: %v", err)
	}
}

// TestInterruptedRun hangs dnsguard in a scenario that does not expect it, beside one that completes.
func TestInterruptedRun(t *testing.T) {
	o, good, bad := withDaemon(t, shortOptions(t)), scenarioNamed(t, "hits"), scenarioNamed(t, "ttl30")
	if _, err := exec.LookPath("unbound"); err != nil {
		testenv.Missing(t, err)
	}
	bad.numPods = 3
	bad.fault = func(ctx context.Context, n *node) error {
		if n.variant != dnsguard {
			return nil
		}
		err := n.cache.Suspend()
		ctxtime.Sleep(ctx, n.duration)
		return errors.Join(err, n.cache.Signal(syscall.SIGCONT))
	}
	results := runResults{}
	if err := runRound(t.Context(), o, []scenario{bad, good}, results); !errors.Is(err, errNotIntercepting) || results[bad.name] != nil {
		t.Errorf("error %v and figures %v, want only %v", err, results[bad.name], errNotIntercepting)
	}
	if f := results[good.name]; f == nil || f.median(inKernel, dnsguard) == 0 {
		t.Errorf("the other scenario has the figures %v, want hits in the kernel", f)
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
