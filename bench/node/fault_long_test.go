//go:build linux && long

package main

import (
	"context"
	"errors"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

func withDaemon(t *testing.T, o options) options {
	t.Helper()
	var err error
	o.daemonSet, err = readDaemonSet("../../" + manifestPath)
	if err != nil {
		t.Fatal(err)
	}
	o.dnsguard, err = testbed.BuildDaemon(t.Context(), "../..", t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return o
}

// TestKilled checks that the incident interrupts a cache, and that it is not reported as a failure
// of the run.
func TestKilled(t *testing.T) {
	o, s := withDaemon(t, shortOptions(t)), scenarioNamed(t, "killed")
	testenv.RealTime(t)
	o.warmup, o.duration, s.numPods = 0, 6*time.Second, 3
	if r, err := startNode(t, o, s, tunedNodeLocal).measure(t.Context()); err != nil || r.failed == 0 || r.failed == len(r.latencies) {
		t.Errorf("NodeLocal: %d of %d lookups failed, error %v; want some", r.failed, len(r.latencies), err)
	}
	if _, err := startNode(t, o, s, dnsguard).measure(t.Context()); err != nil {
		t.Errorf("dnsguard: %v", err)
	}
}

// TestInterruptedRun hangs dnsguard in a scenario that does not expect it, beside one that
// completes.
func TestInterruptedRun(t *testing.T) {
	o, good, bad := withDaemon(t, shortOptions(t)), scenarioNamed(t, "hits"), scenarioNamed(t, "ttl30")
	testenv.RealTime(t)
	if _, err := exec.LookPath("unbound"); err != nil {
		hostenv.Missing(t, err)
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

// TestHung checks that a hang delays NodeLocal's clients, and that each cache is running again
// afterwards.
func TestHung(t *testing.T) {
	o := withDaemon(t, shortOptions(t))
	testenv.RealTime(t)
	o.warmup = 0
	s := scenarioNamed(t, "hung")
	s.numPods = 3
	if r, err := startNode(t, o, s, nodeLocal).measure(t.Context()); err != nil || r.bad == 0 {
		t.Errorf("NodeLocal: %d of %d lookups failed or were slow, error %v; want some", r.bad, len(r.latencies), err)
	}
	if _, err := startNode(t, o, s, dnsguard).measure(t.Context()); err != nil {
		t.Errorf("dnsguard: %v", err)
	}
}

// TestSaturated checks that a cache which falls behind shows as lookups that were never made, and
// does not prolong the run.
func TestSaturated(t *testing.T) {
	o, s := shortOptions(t), scenarioNamed(t, "saturated-mesh")
	testenv.RealTime(t)
	o.warmup, o.duration, s.numPods = 0, 4*time.Second, 3
	s.workload = poisson(50_000, unique) // more than a whole core could answer
	r, err := startNode(t, o, s, nodeLocal).measure(t.Context())
	if share := succeeded.value(r); err != nil || share <= 0 || share >= 100 {
		t.Errorf("%v%% of %d lookups succeeded, error %v; want some", share, r.scheduled, err)
	}
}
