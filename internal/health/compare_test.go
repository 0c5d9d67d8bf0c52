package health

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// answering returns a network that answers the given shares of the probes. Its losses are the same
// in every run.
func answering(node, pods float64) network {
	chance := map[sent]*rand.Rand{}
	return dropIf(func(s sent) bool {
		if chance[s] == nil {
			chance[s] = rand.New(rand.NewPCG(uint64(len(chance)), 0))
		}
		if s.pod {
			return chance[s].Float64() >= pods
		}
		return chance[s].Float64() >= node
	})
}

// forward imitates a forwarder some of whose attempts are overdue, and calls each between two.
func (f *fake) forward(d time.Duration, each func()) {
	for start := time.Now(); time.Since(start) < d; wait(100 * ms) {
		f.Suspect(udp4)
		f.Responded(udp4, time.Now())
		each()
	}
}

func TestPartialCutOff(t *testing.T) {
	run(t, healthy, func(f *fake) {
		f.set(answering(0.25, 1))
		f.forward(6*time.Second, func() {})
		f.expectFor(10*time.Minute, CutOff)
		if n := f.probesIn(time.Minute); n > 6*60 {
			f.Errorf("%d probes in a minute, want at most 6 a second", n)
		}
		f.set(healthy)
		f.expectWithin(10*time.Second, Healthy) // after the backoff of the last comparison
	})
}

func TestUniformLossIsNoCutOff(t *testing.T) {
	for _, share := range []float64{0.95, 0.75, 0.5} {
		run(t, healthy, func(f *fake) {
			f.set(answering(share, share))
			f.forward(10*time.Minute, func() {
				if got := f.StateFor(service4.Addr()); got != Healthy {
					f.Fatalf("%v of all probes are answered: %v", share, got)
				}
			})
		})
	}
}

// Of two probes that are sent together, a rate limiter passes only the first.
func TestRateLimitIsNoCutOff(t *testing.T) {
	run(t, healthy, func(f *fake) {
		var admitted time.Time
		f.set(dropIf(func(sent) bool {
			if time.Since(admitted) < 10*ms {
				return true
			}
			admitted = time.Now()
			return false
		}))
		f.forward(time.Minute, func() {
			if got := f.StateFor(service4.Addr()); got != Healthy {
				f.Fatal(got)
			}
		})
	})
}

// A failing check spreads to the server's other paths only if none of them is responding.
func TestCheckDoesNotSpreadWhileQueriesAreAnswered(t *testing.T) {
	run(t, healthy, func(f *fake) {
		f.set(dropIf(func(s sent) bool {
			if s.Addr == service6 {
				f.Errorf("%v was probed", s.Path)
			}
			return s.Transport == upstream.TCP
		}))
		tcp4 := upstream.Path{Addr: service4, Transport: upstream.TCP}
		f.Suspect(tcp4)
		if f.forward(2*time.Second, func() {}); !f.Down(tcp4) {
			f.Errorf("%v is not down", tcp4)
		}
	})
}

// TestComparisonErrorRates checks the error rates that the constants claim.
func TestComparisonErrorRates(t *testing.T) {
	const runs = 200_000
	for _, tt := range []struct {
		from       State
		node, pods float64 // share of answered probes
		min, max   float64 // share of comparisons that change the state
	}{
		{Healthy, 0.25, 1, 0.99, 1},
		{Healthy, 0.25, 0.9, 0.99, 1},
		{Healthy, 0.5, 1, 0.75, 1},
		{Healthy, 0.9, 0.9, 0, 1e-4},
		{Healthy, 0.5, 0.5, 0, 1e-4},
		{Healthy, 0.3, 0.3, 0, 2e-4},
		{Healthy, 0.15, 0.15, 0, 2e-4},
		{CutOff, 0.25, 1, 0, 1e-4},
		{CutOff, 0.5, 1, 0, 2e-4},
		{CutOff, 1, 1, 1, 1},
		{CutOff, 0.5, 0.5, 0.75, 1},
	} {
		rng, changed := rand.New(rand.NewPCG(1, 0)), 0
		answered := func(share float64) int { return int(rng.Float64() + share) }
		for range runs {
			next, decided := tt.from, false
			for pair, pods, node := 0, 0, 0; pair < maxPairs && !decided; pair++ {
				pods, node = pods+answered(tt.pods), node+answered(tt.node)
				next, decided = judgeComparison(tt.from, pods, node)
			}
			if next != tt.from {
				changed++
			}
		}
		if got := float64(changed) / runs; got < tt.min || got > tt.max {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}

func TestComparisonsAreRateLimited(t *testing.T) {
	for name, n := range map[string]network{"healthy": healthy, "lossy": answering(0.1, 0.1), "slow": always(reply{after: 2 * time.Second})} {
		run(t, healthy, func(f *fake) {
			f.set(n)
			before := f.probesSent()
			f.forward(10*time.Minute, func() {})
			if rate := float64(f.probesSent()-before) / 600; rate == 0 || rate > 4.2 {
				f.Errorf("%s: %.1f probes a second, want about 4 at most", name, rate)
			}
		})
	}
}

// One overdue query must not start checks that keep each other going.
func TestProbesSubside(t *testing.T) {
	for _, rtt := range []time.Duration{100 * ms, 160 * ms, 250 * ms, 400 * ms, 700 * ms, 1500 * ms} {
		for want, n := range map[State]network{
			Healthy: always(reply{after: rtt}),
			CutOff: func(s sent) reply {
				if s.pod {
					return reply{after: rtt}
				}
				return reply{}
			},
		} {
			run(t, healthy, func(f *fake) {
				f.fault(n)
				wait(30 * time.Second)
				if probes := f.probesIn(time.Minute); f.State() != want || probes > 4*60 {
					f.Errorf("round trips of %v: %v with %d probes in a minute, want %v with at most 4 a second", rtt, f.State(), probes, want)
				}
			})
		}
	}
}

func TestOutageBesideABrokenFamily(t *testing.T) {
	run(t, dropIf(func(s sent) bool { return s.Addr == service6 }), func(f *fake) {
		wait(time.Minute)
		f.fault(silent)
		wait(700 * ms)
		f.expectFor(time.Minute, Outage)
	})
}

func TestCutOffEndsAfterAChangeOfProtocol(t *testing.T) {
	run(t, healthy, func(f *fake) {
		c := dualStack()
		c.Routes[0].Protocol = upstream.TCPOnly
		f.Watch(c)
		f.set(onlyPods)
		f.SuspectService()
		f.expectWithin(2*time.Second, CutOff)
		f.Watch(dualStack())
		f.set(healthy)
		if wait(time.Minute); len(f.downPaths()) > 0 {
			f.Errorf("still down: %v", f.downPaths())
		}
	})
}

// CoreDNS answers a query for a dead resolver after seconds. By then the node may be cut off.
func TestLateResponsesProveNothing(t *testing.T) {
	for want, n := range map[State]network{CutOff: onlyPods, Outage: silent} {
		run(t, healthy, func(f *fake) {
			began := time.Now()
			f.fault(n)
			for time.Since(began) < 4*time.Second {
				f.Responded(udp4, time.Now().Add(-5*time.Second))
				if wait(100 * ms); time.Since(began) > time.Second && f.State() != want {
					f.Fatalf("after %v: %v, want %v", time.Since(began), f.State(), want)
				}
			}
		})
	}
}

func TestNoOutageBesideAHealthyFamily(t *testing.T) {
	run(t, dropIf(func(s sent) bool { return s.Addr == service6 || s.pod }), func(f *fake) {
		if got := f.StateFor(service6.Addr()); got != CutOff {
			f.Errorf("IPv6: %v, want %v", got, CutOff)
		}
		f.fault(silent)
		f.expectWithin(time.Second, Outage)
		if got := f.StateFor(service6.Addr()); got != Outage {
			f.Errorf("IPv6 after IPv4 has failed too: %v, want %v", got, Outage)
		}
	})
}

func TestOnlyOverTCP(t *testing.T) {
	withTCP := func(udp network) network {
		return func(s sent) reply {
			if s.Transport == upstream.TCP {
				return healthy(s)
			}
			return udp(s)
		}
	}
	for name, tt := range map[string]struct {
		network network
		want    bool
	}{
		"all UDP is lost":     {withTCP(onlyPods), true},
		"some UDP is lost":    {withTCP(answering(0.5, 1)), false},
		"TCP is lost as well": {onlyPods, false},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, healthy, func(f *fake) {
				for range 60 {
					f.fault(tt.network)
					wait(time.Second)
				}
				if state, got := f.State(), f.OnlyOverTCP(); state != CutOff || got != tt.want {
					t.Errorf("got %t in state %v, want %t while cut off", got, state, tt.want)
				}
				f.set(healthy)
				f.expectWithin(time.Minute, Healthy)
				if f.OnlyOverTCP() {
					t.Error("still true after the recovery")
				}
			})
		})
	}
}
