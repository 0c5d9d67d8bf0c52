package ctguard_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
)

const podC = "10.244.0.5:5353"

// detectionTime is the time it takes to declare an unknown endpoint dead: two failed
// probes and an answer from a peer.
const detectionTime = 3001 * time.Millisecond

// probeRound exceeds the longest pause between probes of a suspect endpoint, plus one silent probe.
const probeRound = 1300*time.Millisecond + ctguard.GracePeriod

func withProber(p *prober) func(*ctguard.Config) {
	return func(c *ctguard.Config) { c.Prober = p }
}

// TestWatchLag checks that flows are kept when kube-proxy uses an endpoint before any
// snapshot lists it.
func TestWatchLag(t *testing.T) {
	for _, tt := range []struct {
		name    string
		before  *ctguard.Snapshot
		probing bool // the other endpoints answer probes
	}{
		{"another endpoint serves", kubeDNS(podB), true},
		{"another serves, and probes to it are blocked", kubeDNS(podB), false},
		{"none serves", kubeDNS(), true},
		{"none serves, and it is listed", notServing(podC), true},
		{"it is listed, and another serves", notServing(podC, podB), true},
		{"under another port", kubeDNS("10.244.0.5:53", podB), true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newProber(podC)
				p.set(podB, tt.probing)
				l := start(t, &ctguardtest.Table{}, withProber(p))
				l.guard.Update(tt.before)
				time.Sleep(37 * time.Second)
				l.table.Set(flow(1, vip, podC)) // found by a sweep
				for i := range 40 {
					l.add(flow(i+2, vip, podC))
					time.Sleep(time.Second)
				}
				l.wantPurges()
				if n := p.probes(podC); n < 7 || n > 14 {
					t.Errorf("%d probes in 40 s", n)
				}
				if s := l.guard.Stats(); s.Recreated != 0 {
					t.Errorf("stats %+v", s)
				}

				// The watch catches up, and the endpoint is treated like any other.
				l.guard.Update(kubeDNS(podB, podC))
				time.Sleep(resync)
				l.wantPurges()
				if s := l.guard.Stats(); s.Flows[ctguard.Live] != 41 || s.Flows[ctguard.Deferred] != 0 {
					t.Errorf("flows %v", s.Flows)
				}
				if n := p.probes(podC); n > 17 {
					t.Errorf("%d probes: probing did not stop", n)
				}
				l.guard.Update(kubeDNS(podB))
				l.wantFlows()
				l.add(flow(99, vip, podC))
				time.Sleep(ctguard.GracePeriod)
				l.wantFlows() // without a probe
			})
		})
	}
}

// notServing is a snapshot in which the first endpoint does not serve.
func notServing(pods ...string) *ctguard.Snapshot {
	s := kubeDNS(pods...)
	s.Services[0].Ports[0].Endpoints[0].Serving = false
	return s
}

// TestRestartWithDeadEndpoint covers an endpoint that was removed before the guard
// started.
func TestRestartWithDeadEndpoint(t *testing.T) {
	for _, tt := range []struct {
		name    string
		updated *ctguard.Snapshot
		want    string
	}{
		{"gone", kubeDNS(podB), "endpoint_gone"},
		{"not serving", notServing(podA, podB), "not_serving"},
		{"other port", kubeDNS("10.244.0.3:53", podB), "endpoint_gone"},
	} {
		for _, known := range []string{"found by the sweep", "event"} {
			t.Run(tt.name+", "+known, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					l := start(t, &ctguardtest.Table{}, withProber(newProber(podB)))
					if known != "event" {
						l.table.Set(flow(1, vip, podA))
					}
					l.guard.Update(tt.updated)
					synctest.Wait()
					if known == "event" {
						l.add(flow(1, vip, podA))
					}
					time.Sleep(detectionTime - 2*time.Millisecond)
					l.wantPurges()
					time.Sleep(2 * time.Millisecond)
					l.wantPurges("1 " + tt.want)

					// Outdated rules recreate the flow.
					l.add(flow(2, vip, podA))
					l.wantPurgesAfterGrace("2 " + tt.want + " event")
				})
			})
		}
	}
}

// TestUnknownEndpoint follows an unknown endpoint that answers, fails, recovers, and
// expires after its last flow.
func TestUnknownEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProber(podB, podC)
		l := start(t, &ctguardtest.Table{}, withProber(p))
		l.guard.Update(kubeDNS(podB))
		time.Sleep(37 * time.Second)
		l.add(flow(1, vip, podC))
		time.Sleep(4 * time.Minute) // with no further event or sweep
		l.wantPurges()
		p.set(podC, false)
		time.Sleep(5*time.Second + detectionTime)
		l.wantPurges("1 endpoint_gone")
		p.set(podC, true)
		time.Sleep(detectionTime)
		l.add(flow(2, vip, podC))
		time.Sleep(600 * time.Second)
		l.wantPurges()
		l.wantFlows(2)
		l.expire(flow(2, vip, podC))
		time.Sleep(resync + 67*time.Second)
		before := p.probes(podC)
		time.Sleep(607 * time.Second)
		if n := p.probes(podC); n != before {
			t.Errorf("%d probes without a flow", n-before)
		}

		// The failed probes expire with the record.
		p.set(podC, false)
		l.add(flow(3, vip, podC))
		time.Sleep(detectionTime)
		l.wantPurges("3 endpoint_gone")
		time.Sleep(127 * time.Second)
		p.set(podC, true)
		l.add(flow(4, vip, podC))
		time.Sleep(67 * time.Second)
		l.wantPurges()
	})
}

// TestUnknownWithoutPeer checks that a flow to an unresponsive unknown endpoint is kept
// until a peer answers, since the probes may be blocked.
func TestUnknownWithoutPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProber()
		l := start(t, &ctguardtest.Table{}, withProber(p))
		l.table.Set(flow(1, vip, podA))
		l.guard.Update(kubeDNS(podB))
		time.Sleep(607 * time.Second)
		l.wantPurges()
		p.set(podB, true)
		time.Sleep(probeRound + detectionTime)
		l.wantPurges("1 endpoint_gone")
	})
}

// TestPeersOfOtherService checks that DNS pods are not used as peers of the
// endpoints of another Service.
func TestPeersOfOtherService(t *testing.T) {
	const syslog, leaving, ready, unknown = "10.96.0.20:514", "10.244.0.7:514", "10.244.0.8:514", "10.244.0.9:514"
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, withProber(newProber(podA, podB)))
		s := kubeDNS(podA, podB)
		s.Services = append(s.Services, ctguard.Service{
			Name: "x/syslog", Addrs: []netip.Addr{addr(syslog).Addr()},
			Ports: []ctguard.Port{{Port: 514, Endpoints: []ctguard.Endpoint{{Addr: addr(leaving), Serving: true, Terminating: true}, {Addr: addr(ready), Serving: true}}}},
		})
		l.guard.Update(s)
		l.add(flow(1, syslog, leaving), flow(2, syslog, unknown))
		time.Sleep(67 * time.Second)
		l.wantPurges()
	})
}

// TestRemovedEndpointExpires checks that probes decide if kube-proxy keeps using a removed
// endpoint. If probes are blocked, the snapshot is trusted for an hour.
func TestRemovedEndpointExpires(t *testing.T) {
	for name, tt := range map[string]struct {
		answer []string // probes
		before time.Duration
		after  time.Duration
		purges []string
	}{
		"at once": {[]string{podA, podB}, 7 * time.Second, 2 * time.Second, []string{"1 endpoint_gone event"}},
		"50 s later, after a day without updates": {[]string{podA, podB}, 24 * time.Hour, 50 * time.Second, nil},
		"50 s later":                  {[]string{podA, podB}, 7 * time.Second, 50 * time.Second, nil},
		"50 s later, probes blocked":  {nil, 7 * time.Second, 50 * time.Second, []string{"1 endpoint_gone event"}},
		"hours later, probes blocked": {nil, 7 * time.Second, 2 * time.Hour, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := start(t, &ctguardtest.Table{}, withProber(newProber(tt.answer...)))
				l.guard.Update(kubeDNS(podA, podB))
				time.Sleep(tt.before)
				l.guard.Update(kubeDNS(podB))
				time.Sleep(tt.after)
				l.add(flow(1, vip, podA))
				l.wantPurgesAfterGrace(tt.purges...)
			})
		})
	}
}

// TestFirstSeenTerminating checks that an endpoint first seen as terminating and not
// serving is purged without a probe.
func TestFirstSeenTerminating(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, withProber(newProber()))
		l.table.Set(flow(1, vip, podA))
		s := notServing(podA, podB)
		s.Services[0].Ports[0].Endpoints[0].Terminating = true
		l.guard.Update(s)
		l.wantPurges("1 not_serving")
	})
}

// While no pod is ready, an existing flow is its client's only way to one. However long that lasts,
// the flow is deleted as soon as there is a better endpoint, even if its own still answers probes.
func TestAllEndpointsUnready(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, withProber(newProber(podA, podB)))
		l.add(flow(1, vip, podA))
		l.guard.Update(kubeDNS(podA))
		time.Sleep(67 * time.Second)

		l.guard.Update(notServing(podA))
		time.Sleep(607 * time.Second)
		l.wantPurges()

		l.guard.Update(notServing(podA, podB))
		l.wantPurges("1 not_serving")
	})
}
