package ctguard_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
)

// newFlow returns a flow to kube-dns whose first query is in flight.
func newFlow(client int, endpoint string) ctguard.Flow {
	f := flow(client, vip, endpoint)
	f.Remaining = 29 * time.Second
	f.SeenReply = false
	f.Assured = false
	return f
}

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
		l.add(newFlow(1, podA))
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
		l.add(newFlow(1, podA))
		l.wantPurgesAfterGrace("1 endpoint_gone event")
	})
}

func TestDepartureDuringOwnSweep(t *testing.T) {
	afterRemoval(t, &ctguardtest.Table{DumpTime: largeTable}, func(l *fixture) {
		time.Sleep(largeTable / 2)
		l.guard.Update(kubeDNS(podA, podB, podC))
		l.guard.Update(kubeDNS(podB, podC))
		time.Sleep(largeTable)
		l.table.Set(newFlow(1, podA)) // the first dump has missed it
		time.Sleep(largeTable)
		l.wantPurges("1 endpoint_gone")
	})
}

// kube-proxy deletes entries too, and the client's next query can create an identical one.
func TestFlowRecreatedDuringGrace(t *testing.T) {
	afterRemoval(t, &ctguardtest.Table{}, func(l *fixture) {
		l.add(newFlow(1, podA))
		time.Sleep(ctguard.GracePeriod / 2)
		l.expire(newFlow(1, podA))
		l.add(newFlow(1, podA))
		l.wantPurgesAfterGrace("1 endpoint_gone event")
	})
}

// Cached flows are deleted one by one, and kube-proxy can replace a later one meanwhile.
func TestCachedFlowRecreatedDuringPurge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := &ctguardtest.Table{}
		table.Set(flow(1, vip, podA))
		table.Set(flow(2, vip, podA))
		slow := &slowDeletes{Table: table, resume: make(chan struct{})}
		l := start(t, table, func(c *ctguard.Config) { c.Table = slow })
		l.guard.Update(kubeDNS(podA, podB))
		time.Sleep(time.Second)
		l.guard.Update(kubeDNS(podB))
		synctest.Wait()

		remaining := table.All()[0]
		client := int(remaining.Orig.Src.Port())
		l.expire(remaining)
		l.add(newFlow(client, podA))
		synctest.Wait()
		close(slow.resume)

		time.Sleep(ctguard.GracePeriod - time.Nanosecond)
		l.wantFlows(client)
		time.Sleep(time.Nanosecond)
		l.wantFlows()
	})
}

// slowDeletes is a table whose Delete returns only once resume is closed.
type slowDeletes struct {
	ctguard.Table
	resume chan struct{}
}

func (s *slowDeletes) Delete(ctx context.Context, f ctguard.Flow) (bool, error) {
	existed, err := s.Table.Delete(ctx, f)
	<-s.resume
	return existed, err
}

// The first sweep for one endpoint is a later sweep for another.
func TestLaterSweep(t *testing.T) {
	afterRemoval(t, &ctguardtest.Table{}, func(l *fixture) {
		idle := newFlow(2, podA)
		idle.Remaining -= time.Second
		l.table.Set(newFlow(1, podA))
		l.table.Set(idle)
		l.table.Set(newFlow(3, podB))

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
			l.table.Announce(newFlow(port+1, podA))
		}
		time.Sleep(ctguard.GracePeriod - time.Nanosecond)
		l.wantPurges()

		time.Sleep(time.Millisecond)
		if got := l.table.Requests().Deletes; got != capacity {
			l.t.Errorf("%d flows were postponed, want %d", got, capacity)
		}
		time.Sleep(5 * time.Second)
		l.wantFlows()
	})
}

// A neighbour that keeps the queue full must not keep an established flow with its removed pod.
func TestAssuredFlowBesideFullQueue(t *testing.T) {
	afterRemoval(t, &ctguardtest.Table{}, func(l *fixture) {
		time.Sleep(7 * time.Second)
		pinned := flow(1, vip, podA)
		l.table.Set(pinned)
		for port := range 5000 {
			l.table.Announce(newFlow(port+2, podA))
		}
		l.wantPurges("1 endpoint_gone")
	})
}

func TestFlowsShowsGracePeriod(t *testing.T) {
	afterRemoval(t, &ctguardtest.Table{}, func(l *fixture) {
		l.add(newFlow(1, podA))
		l.table.Set(newFlow(2, podA)) // without an event
		synctest.Wait()
		flows, err := l.guard.Flows(l.t.Context(), ctguard.Filter{})
		if err != nil || len(flows) != 2 || !flows[0].Postponed || flows[1].Postponed {
			l.t.Errorf("Flows = %+v, %v; want only the first to be postponed", flows, err)
		}
	})
}
