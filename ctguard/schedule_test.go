package ctguard_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
)

// largeTable is how long a dump of about 240,000 entries takes.
const largeTable = 500 * time.Millisecond

// A change costs one sweep, and none if it cannot make a flow stale.
func TestSweepsAfterChange(t *testing.T) {
	dualStack := kubeDNS(podA)
	dualStack.Services[0].Addrs = append(dualStack.Services[0].Addrs, netip.MustParseAddr("fd00:10:96::a"))
	for _, tt := range []struct {
		name          string
		before, after *ctguard.Snapshot
		dumps         int
	}{
		{"no change", kubeDNS(podA), kubeDNS(podA), 0},
		{"a pod starts", kubeDNS(podA), notServing(podB, podA), 0},
		{"a pod becomes ready", notServing(podB, podA), kubeDNS(podB, podA), 0},
		{"an unready pod leaves", notServing(podB, podA), kubeDNS(podA), 0},
		{"the only pod terminates", kubeDNS(podA), kubeDNS("-" + podA), 0},
		{"its replacement is ready", kubeDNS("-" + podA), kubeDNS("-"+podA, podB), 1},
		{"a pod terminates", kubeDNS(podA, podB), kubeDNS("-"+podA, podB), 1},
		{"a terminating pod leaves", kubeDNS("-"+podA, podB), kubeDNS(podB), 1},
		{"a pod becomes unready", kubeDNS(podA, podB), notServing(podA, podB), 1},
		{"a pod leaves", kubeDNS(podA, podB), kubeDNS(podB), 1},
		{"the first pod is ready", kubeDNS(), kubeDNS(podA), 1},
		{"a new frontend", kubeDNS(podA), dualStack, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := start(t, &ctguardtest.Table{}, withProber(newProber(podA, podB, podC)))
				l.add(flow(1, vip, podC)) // shows that the frontend is translated
				l.guard.Update(tt.before)
				time.Sleep(67 * time.Second)
				l.wantDumps(1)

				l.guard.Update(tt.after)
				l.wantDumps(tt.dumps)
				time.Sleep(3 * time.Minute)
				l.wantDumps(0)
			})
		})
	}
}

func TestSweepsWithoutEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, func(c *ctguard.Config) { c.Events = nil })
		l.guard.Update(kubeDNS(podA))
		var got []int
		for second := range 700 {
			synctest.Wait()
			if l.table.Requests().Dumps > len(got) {
				got = append(got, second)
			}
			time.Sleep(time.Second)
		}
		want := []int{0, 1, 3, 9, 27, 57, 87, 117, 147, 177, 207, 237, 267, 297, 327, 627}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("seconds with a sweep (-want +got):\n%s", diff)
		}
	})
}

// The second pod's clients wait no longer than the first one's, unless a sweep is in progress.
func TestTwoPodsLeave(t *testing.T) {
	for _, tt := range []struct {
		apart, within time.Duration
		dumps         int
	}{
		{10 * time.Millisecond, largeTable + largeTable/10, 1},
		{100 * time.Millisecond, 2 * largeTable, 2},
		{5 * time.Second, largeTable + largeTable/10, 2},
	} {
		t.Run(tt.apart.String()+" apart", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := start(t, &ctguardtest.Table{DumpTime: largeTable}, nil)
				l.guard.Update(kubeDNS(podA, podB, podC))
				time.Sleep(67 * time.Second)
				l.wantDumps(1)

				l.add(flow(1, vip, podA), flow(3, vip, podC))
				synctest.Wait()
				l.guard.Update(kubeDNS(podB, podC))
				time.Sleep(tt.apart)
				l.add(flow(2, vip, podB)) // too late for the flow cache
				synctest.Wait()
				l.guard.Update(kubeDNS(podC))
				time.Sleep(tt.within)
				l.wantFlows(3)
				l.wantDumps(tt.dumps)
			})
		})
	}
}

// Whatever keeps triggering sweeps, they get a bounded share of a CPU, and the last change is
// not missed.
func TestSweepsAreRateLimited(t *testing.T) {
	for _, tt := range []struct {
		name    string
		trigger func(*fixture)
		share   float64
	}{
		{"an endpoint flaps", func(l *fixture) {
			l.guard.Update(kubeDNS(podA, podB, podC))
			l.guard.Update(kubeDNS(podA, podB))
		}, 0.21},
		{"events are lost", func(l *fixture) { l.table.Fail(ctguard.OpEvents, ctguard.ErrEventsLost) }, 0.05},
		{"a terminating endpoint stays busy", func(l *fixture) { l.guard.Update(kubeDNS(podA, "-"+podB)) }, 0.05},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := start(t, &ctguardtest.Table{DumpTime: largeTable}, nil)
				l.add(flow(2, vip, podB))
				l.guard.Update(kubeDNS(podA, podB))
				const length, interval = 10 * time.Minute, 100 * time.Millisecond
				for range length / interval {
					tt.trigger(l)
					time.Sleep(interval)
				}
				sweeping := time.Duration(l.table.Requests().Dumps) * largeTable
				if share := sweeping.Seconds() / length.Seconds(); share > tt.share {
					t.Errorf("sweeps took %.2f of the time", share)
				}

				l.table.Set(flow(1, vip, podA))
				l.guard.Update(kubeDNS(podB))
				time.Sleep(6 * largeTable)
				l.wantFlows(2)
			})
		})
	}
}

// TestIdleRequests checks that unrelated flows add no table operations and that live flows are
// not deleted.
func TestIdleRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, nil)
		for i := range 1000 {
			l.table.Set(flow(i+1, "10.96.7.7:443", podA))
			l.table.Set(flow(i+10001, vip, podB))
		}
		l.guard.Update(kubeDNS(podB))
		time.Sleep(605 * time.Second)
		want := ctguardtest.Requests{Dumps: 3, Subscribes: 1}
		if diff := cmp.Diff(want, l.table.Requests()); diff != "" {
			t.Errorf("requests in ten minutes (-want +got):\n%s", diff)
		}
	})
}
