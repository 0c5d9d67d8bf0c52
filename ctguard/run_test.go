package ctguard_test

import (
	"errors"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
)

// TestLaggingRules covers the race with kube-proxy, whose outdated rules send new flows to a dead
// pod. The client keeps its port, and queries every 200 ms.
func TestLaggingRules(t *testing.T) {
	const interval = 200 * time.Millisecond
	for _, tt := range []struct {
		name       string
		noEvents   bool
		firstQuery time.Duration // after the pod's removal
		lag        time.Duration // of the rules
		within     time.Duration // from the rule update until the client reaches a live endpoint
	}{
		{name: "short lag", lag: 4 * time.Second, within: ctguard.GracePeriod},
		{name: "long lag", lag: 2 * time.Minute, within: ctguard.GracePeriod},
		{name: "late client", firstQuery: time.Minute, lag: 2 * time.Minute, within: ctguard.GracePeriod},
		{name: "short lag without events", noEvents: true, lag: 4 * time.Second, within: 5 * time.Second},
		{name: "long lag without events", noEvents: true, lag: 2 * time.Minute, within: 30 * time.Second},
		{name: "outdated for long, without events", noEvents: true, lag: 12 * time.Minute, within: 30 * time.Second},
		{
			name: "late client without events", noEvents: true,
			firstQuery: time.Minute, lag: 2 * time.Minute, within: 30 * time.Second,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				table := &ctguardtest.Table{}
				table.SetHost(ctguard.Settings{NoEvents: tt.noEvents})
				p := newProber(podA, podB)
				l := start(t, table, withProber(p))
				l.guard.Update(kubeDNS(podA, podB))
				time.Sleep(3607 * time.Second)

				// query returns the endpoint that a query reaches.
				query := func(rules string) string {
					synctest.Wait()
					if flows := table.All(); len(flows) > 0 {
						return flows[0].Reply.Src.String()
					}
					l.add(flow(1, vip, rules))
					return rules
				}
				p.set(podA, false)
				l.guard.Update(kubeDNS(podB))
				time.Sleep(tt.firstQuery)
				for range (tt.lag - tt.firstQuery) / interval {
					query(podA)
					time.Sleep(interval)
				}
				for updated := time.Now(); query(podB) != podB; time.Sleep(interval) {
					if pinned := time.Since(updated); pinned >= tt.within {
						t.Fatalf("still pinned %v after the rules changed", pinned)
					}
				}
				if got := l.guard.Stats().Recreated; (got > 0) == tt.noEvents {
					t.Errorf("%d flows counted as recreated", got)
				}
			})
		})
	}
}

// TestEndpointReturnsDuringSweep checks that no flow is deleted if its endpoint returns
// before the dump completes.
func TestEndpointReturnsDuringSweep(t *testing.T) {
	for _, flows := range []int{1, 1000} {
		t.Run(strconv.Itoa(flows), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := start(t, &ctguardtest.Table{DumpTime: 5 * time.Millisecond}, nil)
				l.guard.Update(kubeDNS(podA, podB))
				time.Sleep(67 * time.Second)
				l.guard.Update(kubeDNS(podB))
				time.Sleep(time.Millisecond)
				l.guard.Update(kubeDNS(podA, podB))
				synctest.Wait()
				for i := range flows {
					l.table.Announce(flow(i+1, vip, podA))
				}
				time.Sleep(67 * time.Second)
				l.wantPurges()
				if n := len(l.table.All()); n != flows {
					t.Errorf("%d of %d live flows are left", n, flows)
				}
			})
		})
	}
}

// TestEndpointReturnsTerminating checks that only idle flows are deleted if the
// endpoint returns as terminating.
func TestEndpointReturnsTerminating(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{DumpTime: 5 * time.Millisecond}, nil)
		l.guard.Update(kubeDNS(podA, podB))
		time.Sleep(67 * time.Second)
		for i := range 1000 {
			f := flow(i+1, vip, podA)
			if i > 0 {
				f.Remaining = 50 * time.Second
			}
			l.table.Set(f)
		}
		l.guard.Update(kubeDNS(podB))
		time.Sleep(time.Millisecond)
		l.guard.Update(kubeDNS("-"+podA, podB))
		time.Sleep(67 * time.Second)
		l.wantFlows(1)
		if diff := cmp.Diff(map[ctguard.Reason]uint64{ctguard.TerminatingIdle: 999}, l.guard.Stats().Deleted); diff != "" {
			t.Errorf("deleted (-want +got):\n%s", diff)
		}
	})
}

func TestSubscribesBeforeFirstDump(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := &ctguardtest.Table{DumpTime: time.Second}
		l := start(t, table, nil)
		l.guard.Update(kubeDNS(podB))
		time.Sleep(500 * time.Millisecond) // in the middle of the dump
		l.add(flow(1, vip, podA))
		l.wantPurgesAfterGrace("1 endpoint_gone event")
	})
}

func TestEventsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, nil)
		l.guard.Update(kubeDNS(podB))
		time.Sleep(305 * time.Second)
		before := l.table.Requests()
		l.table.Set(flow(1, vip, podA)) // without an event
		l.table.Fail(ctguard.OpEvents, ctguard.ErrEventsLost)
		l.wantPurges("1 endpoint_gone")
		l.add(flow(2, vip, podA))
		l.wantPurgesAfterGrace("2 endpoint_gone event")
		after := l.table.Requests()
		if after.Subscribes != before.Subscribes || after.Dumps != before.Dumps+1 {
			t.Errorf("requests before %+v, after %+v", before, after)
		}
		// This event is dropped while the guard drains the queue.
		l.table.Set(flow(3, vip, podA))
		time.Sleep(2001*time.Millisecond - ctguard.GracePeriod)
		l.wantPurges("3 endpoint_gone")
	})
}

func TestSubscriptionBreaks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, nil)
		l.guard.Update(kubeDNS(podB))
		time.Sleep(307 * time.Second)
		l.table.Fail(ctguard.OpSubscribe, errors.New("no"), errors.New("no"))
		l.table.Fail(ctguard.OpEvents, errors.New("broken"))
		time.Sleep(10 * time.Second)
		l.add(flow(1, vip, podA))
		l.wantPurgesAfterGrace("1 endpoint_gone event")
		if diff := cmp.Diff(map[ctguard.Op]uint64{ctguard.OpEvents: 1, ctguard.OpSubscribe: 2}, l.guard.Stats().Errors); diff != "" {
			t.Errorf("errors (-want +got):\n%s", diff)
		}
	})
}

func TestPortsChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, nil)
		l.guard.Update(kubeDNS(podB))
		time.Sleep(time.Second)
		s := kubeDNS(podB)
		alt := s.Services[0].Ports[0]
		alt.Port = 5300
		s.Services[0].Ports = append(s.Services[0].Ports, alt)
		l.guard.Update(s)
		time.Sleep(time.Millisecond)
		l.add(flow(1, "10.96.0.10:5300", podA), flow(2, vip, podA))
		l.wantPurgesAfterGrace("1 endpoint_gone event", "2 endpoint_gone event")
	})
}

func TestFailures(t *testing.T) {
	for _, op := range []ctguard.Op{ctguard.OpDump, ctguard.OpDelete} {
		t.Run(string(op), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				reported := 0
				l := start(t, &ctguardtest.Table{DumpTime: time.Millisecond}, func(c *ctguard.Config) {
					c.OnError = func(is ctguard.Op, err error) {
						if is == op && errors.Is(err, unix.EBUSY) {
							reported++
						}
					}
				})
				l.guard.Update(kubeDNS(podA, podB))
				time.Sleep(3607 * time.Second)
				l.table.Set(flow(1, vip, podA))
				errs := make([]error, 3)
				for i := range errs {
					errs[i] = unix.EBUSY
				}
				l.table.Fail(op, errs...)
				l.guard.Update(kubeDNS(podB))
				time.Sleep(6500 * time.Millisecond)
				l.wantPurges("1 endpoint_gone")
				s := l.guard.Stats()
				if s.Errors[op] != 3 || reported != 3 {
					t.Errorf("errors %v, %d reported", s.Errors, reported)
				}
			})
		})
	}
}

// TestHostFails checks that the previous settings are kept after an error.
func TestHostFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := &ctguardtest.Table{}
		table.SetHost(ctguard.Settings{Timeouts: ctguard.Timeouts{Unreplied: 10 * time.Second, Stream: 20 * time.Second}})
		l := start(t, table, nil)
		busy := flow(1, vip, podA)
		busy.Remaining = 19 * time.Second
		l.add(busy)
		l.guard.Update(kubeDNS("-"+podA, podB))
		time.Sleep(67 * time.Second)
		l.wantPurges()
		l.table.Fail(ctguard.OpHost, slices.Repeat([]error{unix.EMFILE}, 1000)...)
		time.Sleep(67 * time.Second)
		l.wantPurges()
		if n := l.guard.Stats().Errors[ctguard.OpHost]; n == 0 {
			t.Error("no error counted")
		}
	})
}

// A guard that would delete nothing costs nothing, but still classifies flows on demand.
func TestInactive(t *testing.T) {
	for state, want := range map[ctguard.State][]ctguard.Reason{
		ctguard.Passive: {ctguard.EndpointGone, ctguard.EndpointUnknown},
		ctguard.IPVS:    {ctguard.IPVSDeferred, ctguard.IPVSDeferred},
	} {
		t.Run(state.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				table := &ctguardtest.Table{}
				table.SetHost(ctguard.Settings{IPVS: state == ctguard.IPVS})
				l := start(t, table, func(c *ctguard.Config) {
					c.Passive = state == ctguard.Passive
					c.Prober = newProber(podB, podC)
				})
				l.add(flow(1, vip, podA), flow(2, vip, podC))
				l.guard.Update(kubeDNS(podA, podB, podC))
				time.Sleep(7 * time.Second)
				l.guard.Update(kubeDNS(podB))
				time.Sleep(607 * time.Second)
				if r := table.Requests(); r != (ctguardtest.Requests{}) {
					t.Errorf("unexpected table operations: %+v", r)
				}
				if got := l.guard.Stats().State; got != state {
					t.Errorf("state %v", got)
				}

				// Both removed endpoints have expired, and only podC answers probes.
				flows, err := l.guard.Flows(t.Context(), ctguard.Filter{})
				var got []ctguard.Reason
				for _, f := range flows {
					got = append(got, f.Reason)
				}
				if !slices.Equal(got, want) {
					t.Errorf("Flows = %v, %v; want %v", got, err, want)
				}
				l.wantDumps(1)

				flows = slices.DeleteFunc(flows, func(d ctguard.Decision) bool { return d.Verdict != ctguard.Stale })
				if stale, err := l.guard.Flows(t.Context(), ctguard.Filter{StaleOnly: true}); len(stale) != len(flows) {
					t.Errorf("stale flows: got %v, %v; want %v", stale, err, flows)
				}
			})
		})
	}
}

// Settings that rule out events take effect without a restart, and so does their reversal.
func TestSettingsChange(t *testing.T) {
	for name, settings := range map[string]ctguard.Settings{"IPVS": {IPVS: true}, "no events": {NoEvents: true}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := start(t, &ctguardtest.Table{}, nil)
				l.guard.Update(kubeDNS(podB))
				time.Sleep(7 * time.Second)
				l.table.SetHost(settings)
				time.Sleep(10 * time.Second)
				if n := l.table.Subscribers(); n != 0 {
					t.Errorf("%d subscriptions remain", n)
				}

				l.add(flow(1, vip, podA))
				l.table.SetHost(ctguard.Settings{})
				time.Sleep(10 * time.Second)
				l.wantPurges("1 endpoint_gone")
				l.add(flow(2, vip, podA))
				l.wantPurgesAfterGrace("2 endpoint_gone event")
			})
		})
	}
}
