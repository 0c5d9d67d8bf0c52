//go:build linux

package intercept

import (
	"errors"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/health"
)

// checkTime is the longest that a check of a dead DNS Service takes, with its rate limit.
const checkTime = 500*time.Millisecond + health.SeriesLength*health.ProbeInterval

func TestStandby(t *testing.T) {
	run(t, func(f *fake) {
		f.expect(podA, forwarded, rtt)
		f.update(func(s *Settings) { s.Standby = errors.New("a typo") })
		sleep(2 * time.Hour)
		f.expectState(Off, "")
		f.expectCondition(finding.InterceptOff, "not intercepting queries on this node: a typo")
		f.expect(podA, passed, 0)
		f.expect(pod(2), passed, 0)

		f.setNetwork(down)
		sleep(resyncInterval + checkTime)
		f.expectState(Outage, "")
		f.expectCondition(finding.OutageOnly, "only because kube-dns is down: a typo")
		f.expect(podA, cachedOnly, 0)
		f.expect(pod(2), cachedOnly, 0)

		f.setHealth(healthy, health.Healthy)
		f.expectState(Off, "")
		f.expect(podA, passed, 0)
	})
}

// The agent calls Update when the endpoints of the DNS Service change.
func TestStandbyChecksOnUpdate(t *testing.T) {
	run(t, func(f *fake) {
		f.update(func(s *Settings) { s.Standby = errors.New("a typo") })
		sleep(resyncInterval + 10*rtt) // just after a periodic check
		f.setNetwork(down)
		f.update(func(*Settings) {})
		sleep(checkTime)
		f.expectState(Outage, "")
	})
}

// Beside an eBPF dataplane, the loss of the API server causes both the standby and the unsynced
// CoreDNS.
func TestStandbyDetectsUnsynced(t *testing.T) {
	run(t, func(f *fake) {
		f.update(func(s *Settings) { s.Standby = errors.New("the watch is failing") })
		f.setNetwork(unsynced)
		sleep(resyncInterval + time.Second)
		if got := f.monitor.State(); got != health.Unsynced {
			f.Errorf("health is %v", got)
		}
	})
}
