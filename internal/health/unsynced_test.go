package health

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// unsynced is a CoreDNS that has only the zone's SOA record.
func unsynced(s sent) reply {
	if s.qtype == dnswire.TypeA && s.zone == "kube-dns.kube-system.svc.cluster.local." {
		return reply{after: ms, rcode: dnswire.RcodeServFail}
	}
	return reply{after: ms}
}

// balanced sends each probe to a random endpoint, as kube-proxy does.
func balanced(endpoints ...network) network {
	random := rand.New(rand.NewPCG(1, 2))
	return func(s sent) reply { return endpoints[random.IntN(len(endpoints))](s) }
}

func TestUnsynced(t *testing.T) {
	for name, tt := range map[string]struct {
		network network
		within  time.Duration
	}{
		"all endpoints":     {unsynced, 50 * ms},
		"the other is dead": {balanced(unsynced, silent), 3 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, healthy, func(f *fake) {
				f.set(tt.network)
				f.SuspectUnsynced()
				f.expectWithin(tt.within, Unsynced)
				if f.downPaths() != nil || f.StateFor(service4.Addr()) != Healthy {
					f.Error("a path is not healthy, so access probes would not count")
				}

				const length = 6 * time.Hour
				changed := f.Changed()
				if rate := float64(f.probesIn(length)) / length.Seconds(); rate > 1.1 {
					f.Errorf("%.1f probes a second", rate)
				}
				f.expectUnchanged(changed)

				f.set(healthy)
				f.expectWithin(2*syncInterval, Healthy)
			})
		})
	}
}

func (f *fake) expectUnchanged(changed <-chan struct{}) {
	f.Helper()
	select {
	case <-changed:
		f.Errorf("the state has changed, and is now %v", f.State())
	default:
	}
}

// TestNotUnsynced reports clients' SERVFAILs for six hours.
func TestNotUnsynced(t *testing.T) {
	for name, tt := range map[string]struct {
		network network
		maxRate float64 // of probes, per second
	}{
		"one name fails":         {healthy, 1.1},
		"the Service is deleted": {always(reply{after: ms, rcode: dnswire.RcodeNXDomain}), 1.1},
		"one of two endpoints":   {balanced(unsynced, healthy), 2.2},
		"and the other is slow":  {balanced(unsynced, always(reply{after: 120 * ms})), 6},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, healthy, func(f *fake) {
				const length, interval = 6 * time.Hour, 500 * ms
				f.set(func(s sent) reply {
					if s.qtype == dnswire.TypeSOA {
						return healthy(s)
					}
					return tt.network(s)
				})
				changed := f.Changed()
				for range length / interval {
					f.SuspectUnsynced()
					time.Sleep(interval)
				}
				f.expectUnchanged(changed)
				if rate := float64(f.probesSent()) / length.Seconds(); rate > tt.maxRate {
					f.Errorf("%.1f probes a second, want at most %v", rate, tt.maxRate)
				}
			})
		})
	}
}

// A CoreDNS that restarts again is unsynced as soon as it responds.
func TestOutageWhileUnsynced(t *testing.T) {
	run(t, unsynced, func(f *fake) {
		f.SuspectUnsynced()
		f.expectWithin(time.Second, Unsynced)
		f.fault(silent)
		f.expectWithin(2*time.Second, Outage)
		f.expectFor(time.Minute, Outage)
		f.set(unsynced)
		f.expectWithin(2*time.Second, Unsynced)
	})
}
