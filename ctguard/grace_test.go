package ctguard_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
)

// afterRemoval runs test in a synctest bubble, just after podA has left the snapshot.
func afterRemoval(t *testing.T, table *ctguardtest.Table, test func(*fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := start(t, table, nil)
		l.guard.Update(kubeDNS(podA, podB, podC))
		time.Sleep(67 * time.Second)
		l.guard.Update(kubeDNS(podB, podC))
		synctest.Wait()
		test(l)
	})
}

func TestEndpointReturnsDuringGrace(t *testing.T) {
	afterRemoval(t, &ctguardtest.Table{}, func(l *fixture) {
		l.add(flow(1, vip, podA))
		time.Sleep(ctguard.GracePeriod / 2)
		l.guard.Update(kubeDNS(podA, podB, podC))
		l.wantPurgesAfterGrace()

		// The next departure has a first sweep of its own.
		l.guard.Update(kubeDNS(podB, podC))
		l.wantPurges("1 endpoint_gone")
	})
}

func TestFlowCreatedDuringFirstSweep(t *testing.T) {
	afterRemoval(t, &ctguardtest.Table{DumpTime: largeTable}, func(l *fixture) {
		l.add(flow(1, vip, podA))
		l.wantPurgesAfterGrace("1 endpoint_gone event")
	})
}

// kube-proxy deletes entries too, and the client's next query can create an identical one.
func TestFlowRecreatedDuringGrace(t *testing.T) {
	afterRemoval(t, &ctguardtest.Table{}, func(l *fixture) {
		l.add(flow(1, vip, podA))
		time.Sleep(ctguard.GracePeriod / 2)
		l.expire(flow(1, vip, podA))
		l.add(flow(1, vip, podA))
		l.wantPurgesAfterGrace("1 endpoint_gone event")
	})
}

// The first sweep for one endpoint is a later sweep for another.
func TestLaterSweep(t *testing.T) {
	afterRemoval(t, &ctguardtest.Table{}, func(l *fixture) {
		idle := flow(2, vip, podA)
		idle.Remaining -= time.Second
		l.table.Set(flow(1, vip, podA))
		l.table.Set(idle)
		l.table.Set(flow(3, vip, podB))

		l.guard.Update(kubeDNS(podC))
		time.Sleep(ctguard.GracePeriod - time.Nanosecond)
		l.wantFlows(1)
		time.Sleep(time.Nanosecond)
		l.wantFlows()
	})
}

// Flows that do not fit into the queue are neither deleted early nor forgotten.
func TestGraceQueueOverflows(t *testing.T) {
	afterRemoval(t, &ctguardtest.Table{}, func(l *fixture) {
		const (
			flows    = 10_000
			capacity = 4096
		)
		for port := range flows {
			l.table.Announce(flow(port+1, vip, podA))
		}
		time.Sleep(ctguard.GracePeriod - time.Nanosecond)
		l.wantPurges()

		time.Sleep(time.Millisecond)
		if got := l.table.Requests().Deletes; got != capacity {
			l.t.Errorf("%d flows were waiting, want %d", got, capacity)
		}
		time.Sleep(5 * time.Second)
		l.wantFlows()
	})
}
