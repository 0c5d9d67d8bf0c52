package ctguard_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
)

func TestSweepReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const dumpTime = 20 * time.Millisecond
		sweeps := make(chan ctguard.Sweep, 10)
		l := start(t, &ctguardtest.Table{DumpTime: dumpTime}, func(c *ctguard.Config) {
			c.OnSweep = func(s ctguard.Sweep) { sweeps <- s }
		})
		wantSweep := func(want ctguard.Sweep) {
			t.Helper()
			want.Duration = dumpTime
			if diff := cmp.Diff(want, <-sweeps, cmpopts.EquateErrors()); diff != "" {
				t.Errorf("sweep (-want +got):\n%s", diff)
			}
			synctest.Wait()
		}

		foreign := flow(1, "10.96.0.99:53", podA)
		l.add(foreign, flow(2, vip, podA), flow(3, vip, podB), flow(4, vip, podB))
		l.table.Fail(ctguard.OpDelete, unix.EBUSY)
		l.guard.Update(kubeDNS(podB))
		wantSweep(ctguard.Sweep{Trigger: ctguard.TriggerStartup, Scanned: 4, Matched: 3, Stale: 1})
		wantSweep(ctguard.Sweep{Trigger: ctguard.TriggerFollowUp, Scanned: 4, Matched: 3, Stale: 1, Deleted: 1})
		wantSweep(ctguard.Sweep{Trigger: ctguard.TriggerResync, Scanned: 3, Matched: 2})

		l.expire(foreign)
		l.table.Fail(ctguard.OpDump, unix.EPERM)
		l.table.Fail(ctguard.OpEvents, ctguard.ErrEventsLost)
		wantSweep(ctguard.Sweep{Trigger: ctguard.TriggerEventsLost, Scanned: 1, Matched: 1, Err: unix.EPERM})
		wantSweep(ctguard.Sweep{Trigger: ctguard.TriggerFollowUp, Scanned: 2, Matched: 2})

		l.table.SetHost(ctguard.Settings{NoEvents: true})
		wantSweep(ctguard.Sweep{Trigger: ctguard.TriggerChange, Scanned: 2, Matched: 2})
		l.add(newFlow(5, podA))
		wantSweep(ctguard.Sweep{Trigger: ctguard.TriggerPoll, Scanned: 3, Matched: 3, Stale: 1, Postponed: 1})
	})
}

// Each sweep may be logged, so a pod must not be able to cause many, even if they take no time.
func TestPodCannotFloodSweeps(t *testing.T) {
	for name, noEvents := range map[string]bool{"with events": false, "without events": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				table := &ctguardtest.Table{}
				table.SetHost(ctguard.Settings{NoEvents: noEvents})
				l := start(t, table, nil)
				l.guard.Update(kubeDNS("-"+podA, podB))

				const seconds = 60
				for range seconds * 100 {
					table.Announce(flow(1, vip, podA)) // terminating
					table.Announce(flow(2, vip, podC)) // removed
					table.Announce(flow(3, vip, vip))  // untranslated
					table.Fail(ctguard.OpEvents, ctguard.ErrEventsLost)
					time.Sleep(10 * time.Millisecond)
				}
				if n := l.guard.Stats().Sweeps; n == 0 || n > seconds {
					t.Errorf("%d sweeps in %d s", n, seconds)
				}
			})
		})
	}
}
