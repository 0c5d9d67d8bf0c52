package health

import (
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/dnsguard/dnsguard/resolver/upstream"
)

func TestObserve(t *testing.T) {
	for name, tt := range map[string]struct {
		network  network
		state    State
		failure  Evidence
		recovery Evidence
	}{
		"outage": {
			always(reply{err: syscall.ECONNREFUSED}), Outage,
			Evidence{Cause: CauseCheck, NodeProbes: 12, Err: syscall.ECONNREFUSED},
			Evidence{Cause: CauseResponse},
		},
		"cut off": {
			onlyPods, CutOff,
			Evidence{Cause: CauseCheck, NodeProbes: 12, PodsAnswered: 11},
			Evidence{Cause: CauseComparison, NodeProbes: 20, NodeAnswered: 20, PodsAnswered: 20},
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, healthy, func(f *fake) {
				changes := f.recordChanges()
				f.fault(tt.network)
				wait(time.Minute)
				f.set(healthy)
				wait(time.Minute)

				for _, p := range []upstream.Path{udp4, wholeService} {
					f.expectChanges(changes[p], Change{p, Healthy, tt.state, tt.failure}, Change{p, tt.state, Healthy, tt.recovery})
				}
			})
		})
	}
}

func TestObserveUnsynced(t *testing.T) {
	failure := Change{wholeService, Healthy, Unsynced, Evidence{Cause: CauseSyncCheck, NodeProbes: 32, NodeAnswered: 32, ServFails: 32}}
	recovery := Change{wholeService, Unsynced, Healthy, Evidence{Cause: CauseSyncCheck, NodeProbes: 1, NodeAnswered: 1}}
	run(t, unsynced, func(f *fake) {
		changes := f.recordChanges()
		f.SuspectUnsynced()
		wait(100 * ms)
		f.set(healthy)
		wait(time.Minute)

		f.set(unsynced)
		f.SuspectUnsynced()
		wait(time.Minute)
		f.Close() // this is not a recovery
		f.expectChanges(changes[wholeService], failure, recovery, failure)
	})
}

var wholeService upstream.Path

// recordChanges returns a map that receives all later changes.
func (f *fake) recordChanges() map[upstream.Path][]Change {
	changes := map[upstream.Path][]Change{}
	f.Observe(func(c Change) { changes[c.Path] = append(changes[c.Path], c) })
	return changes
}

func (f *fake) expectChanges(got []Change, want ...Change) {
	f.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateComparable(upstream.Path{})); diff != "" {
		f.Errorf("changes (-want +got):\n%s", diff)
	}
}
