package intercept

import (
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/server"
)

// equal compares a value of the fake, which is read under its lock, or any other.
func equal[T any](f *fake, what string, got *T, want T) {
	f.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	if diff := cmp.Diff(want, *got, cmpopts.EquateComparable(netip.Addr{}, netip.AddrPort{}), cmpopts.EquateEmpty()); diff != "" {
		f.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

func (f *fake) expectVerdict(key datapath.Key, want Verdict) {
	f.Helper()
	equal(f, "verdict of "+key.Client.String(), new(f.verdict(key)), want)
}

func (f *fake) beginOutage() {
	f.setNetwork(down)
	f.update(func(s *Settings) { s.UpstreamUnusable = true })
}

func TestIdleClientCostsOneProbe(t *testing.T) {
	run(t, func(f *fake) {
		syn := f.send(podA, true)
		f.expect(podA, forwarded, rtt)
		equal(f, "SYN", new(<-syn), replayed)
		f.expect(podA, forwarded, 0)
		sleep(time.Hour)
		equal(f, "probes", &f.probes, map[netip.Addr]int{podA.Client: 1})
		f.expect(podA, forwarded, rtt)
	})
}

func TestActiveClientNeverWaits(t *testing.T) {
	run(t, func(f *fake) {
		f.expect(podA, forwarded, rtt)
		f.expect(podB, forwarded, rtt)
		start := time.Now()
		for range 100 {
			equal(f, "kernel hits", new(f.hitFor(podA, time.Second)), time.Second)
			equal(f, "TCP query", new(f.interceptor.admit(podB)), server.Allow)
		}
		equal(f, "elapsed time", new(time.Since(start)), 100*time.Second)
		equal(f, "probes at 0, 4, 31, 58 and 85 s", &f.probes, map[netip.Addr]int{podA.Client: 5, podB.Client: 5})
	})
}

func TestRevocation(t *testing.T) {
	for age, limit := range map[time.Duration]time.Duration{0: shortLease, 4100 * time.Millisecond: testLease} {
		run(t, func(f *fake) {
			f.expect(podA, forwarded, rtt)
			f.hitFor(podA, age)
			f.setNetwork(dropFrom(podA.Client))
			if took := f.hitFor(podA, time.Hour); took > limit {
				f.Errorf("a client aged %v was served for %v after its denial, want at most %v", age, took, limit)
			}
			f.expect(podA, passed, 0)
			equal(f, "TCP query", new(f.interceptor.admit(podA)), server.Deny)
			equal(f, "closed clients", &f.closed, []netip.Addr{podA.Client})
		})
	}
}

func TestDeniedClient(t *testing.T) {
	refuse := func(from netip.Addr) (uint16, time.Duration) {
		if from == podA.Client {
			return dnswire.RcodeRefused, rtt
		}
		return healthy(from)
	}
	for name, policy := range map[string]network{"dropped": dropFrom(podA.Client), "refused": refuse} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fake) {
				f.expect(podA, forwarded, rtt)
				f.setNetwork(policy)
				sleep(90 * time.Second)
				f.expect(podA, reinjected, probeWindow)
				sleep(probeInterval)
				f.expectVerdict(podA, Denied)

				f.locked(func() { clear(f.probes) })
				for range 10 {
					f.expect(podA, passed, 0)
					sleep(reprobeInterval)
					f.expect(podA, reinjected, 0)
				}
				sleep(time.Hour)
				equal(f, "probes", &f.probes, map[netip.Addr]int{podA.Client: 10 * fewProbes})

				f.setNetwork(healthy)
				f.expect(podA, reinjected, 0)
				sleep(rtt)
				f.expect(podA, forwarded, 0)
			})
		})
	}
}

func TestLateServfailGrantsLease(t *testing.T) {
	run(t, func(f *fake) {
		f.setNetwork(func(netip.Addr) (uint16, time.Duration) { return dnswire.RcodeServFail, 4 * time.Second })
		f.expect(podA, reinjected, probeWindow)
		sleep(4 * time.Second)
		f.expect(podA, forwarded, 0)
	})
}

// With one of two endpoints dead, allowed pods are served and revoked ones are not.
func TestHalfOfProbesLost(t *testing.T) {
	run(t, func(f *fake) {
		random := rand.New(rand.NewPCG(1, 2))
		for n := range byte(50) {
			f.setNetwork(dropIf(func(netip.Addr) bool { return random.IntN(2) == 0 }))
			equal(f, "first query", new(<-f.send(pod(n), false)), forwarded)
			sleep(time.Minute)
			f.setNetwork(dropIf(func(from netip.Addr) bool { return from != nodeIP || random.IntN(2) == 0 }))
			f.expect(pod(n), reinjected, probeWindow)
			sleep(time.Minute)
		}
	})
}

// Whenever an outage begins or ends relative to a series of probes, it must not cause a denial.
func TestOutageIsNeverADenial(t *testing.T) {
	for _, begins := range []bool{true, false} {
		for offset := 10 * time.Millisecond; offset < probeWindow; offset += probeInterval {
			run(t, func(f *fake) {
				f.expect(podA, forwarded, rtt)
				sleep(time.Minute)
				start := time.Now()
				f.setNetwork(dropIf(func(from netip.Addr) bool {
					at := time.Since(start)
					if begins { // the pod is unlucky until then
						return at > offset || from != nodeIP
					}
					// It ends after the early controls, and the pod is unlucky for the rest of the series.
					return at < offset+fewProbes*probeInterval || from != nodeIP && at < probeWindow
				}))
				<-f.send(podA, false)
				sleep(time.Minute)
				f.expectVerdict(podA, Allowed)
				equal(f, "closed clients", &f.closed, nil)
			})
		}
	}
}

// A policy that admits the node only over TCP leaves the upstream usable but drops its controls.
func TestOtherPodsCountAsControls(t *testing.T) {
	run(t, func(f *fake) {
		f.expect(podA, forwarded, rtt)
		sleep(time.Minute)
		f.setNetwork(dropIf(func(from netip.Addr) bool { return from != podB.Client }))
		f.expect(podB, forwarded, rtt)
		f.expect(podA, reinjected, probeWindow)
		sleep(probeWindow)
		f.expectVerdict(podA, Denied)
	})
}

// A full conntrack table or an overloaded CoreDNS lets a few controls through. If those counted,
// allowed pods would be denied one by one, and stay denied, when they need the cache most.
func TestHeavyLossIsAnOutage(t *testing.T) {
	for _, percent := range []int{80, 90, 95, 99} {
		run(t, func(f *fake) {
			var served, sent atomic.Int64
			var pods sync.WaitGroup
			for n := range byte(100) {
				f.expect(pod(n), forwarded, rtt)
				pods.Go(func() {
					for range 280 {
						time.Sleep(rand.N(2 * time.Second))
						sent.Add(1)
						if got := <-f.send(pod(n), false); got == forwarded || got == cachedOnly {
							served.Add(1)
						}
					}
				})
				sleep(testLease / 100)
			}
			f.setNetwork(dropIf(func(netip.Addr) bool { return rand.IntN(100) < percent }))
			pods.Wait()
			share := 100 * float64(served.Load()) / float64(sent.Load())
			f.Logf("%d %% of probes and controls lost: %.1f %% of queries served", percent, share)
			if share < 95 {
				f.Error("want at least 95 %")
			}
		})
	}
}

func TestOutageKeepsVerdicts(t *testing.T) {
	for name, detect := range map[string]func(*fake){
		"upstream unusable": (*fake).beginOutage,
		"no endpoints":      func(f *fake) { f.update(func(s *Settings) { s.NoEndpoints = true }) },
		"controls lost": func(f *fake) {
			f.expect(pod(3), reinjected, probeWindow)
			equal(f, "health checks", &f.checks, 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fake) {
				f.setNetwork(dropFrom(podB.Client))
				f.expect(podA, forwarded, rtt)
				lastReply := time.Now()
				f.expect(podB, reinjected, probeWindow)
				sleep(time.Minute)
				f.setNetwork(down)
				detect(f)
				f.expect(podB, reinjected, 0)
				f.expect(pod(4), reinjected, 0)

				for ; time.Since(lastReply) < forwardLimit-shortLease; sleep(time.Second) {
					f.expect(podA, forwarded, 0)
				}
				f.hitFor(podA, forwardLimit-time.Since(lastReply))
				f.expect(podA, cachedOnly, 0)
				f.expectVerdict(podB, Denied)

				f.setNetwork(healthy)
				f.hitFor(podA, shortLease)
				f.expect(podA, forwarded, 0)
			})
		})
	}
}

func TestRecoveryEndsUnprobedLeases(t *testing.T) {
	run(t, func(f *fake) {
		f.expect(podA, forwarded, rtt)
		sleep(time.Minute)
		f.beginOutage()
		f.expect(podB, reinjected, 0)
		sleep(time.Second)
		f.setNetwork(dropFrom(podA.Client))
		f.update(func(s *Settings) { s.UpstreamUnusable = false })
		f.expect(podA, reinjected, probeWindow)
	})
}

func TestNodeCutOff(t *testing.T) {
	run(t, func(f *fake) {
		f.expect(podA, forwarded, rtt)
		f.setNetwork(dropFrom(nodeIP))
		f.update(func(s *Settings) { s.UpstreamUnusable = true })
		sleep(probeWindow)
		for range 60 {
			f.expectState(CutOff, "allow the node's addresses")
			f.expect(podA, passed, 0)
			sleep(time.Second)
		}

		f.setNetwork(down)
		sleep(cutOffInterval + 2*probeWindow)
		f.expectState(Outage, "")
		f.expect(podA, forwarded, 0)

		// Neither heavy loss nor a recovery that the forwarder has yet to notice is a cut-off.
		sent := 0
		lossy := dropIf(func(from netip.Addr) bool {
			if from != nodeIP {
				sent++
			}
			return from == nodeIP || sent%5 != 0
		})
		for _, n := range []network{lossy, healthy} {
			f.setNetwork(n)
			for range 100 {
				sleep(100 * time.Millisecond)
				f.expectState(Outage, "")
			}
		}
		f.update(func(s *Settings) { s.UpstreamUnusable = false })
		f.expectState(Serving, "")
	})
}

func TestSlowQueryTriggersProbe(t *testing.T) {
	run(t, func(f *fake) {
		f.expect(podA, forwarded, rtt)
		f.hitFor(podA, 10*time.Second)
		f.locked(func() { clear(f.probes) })
		for range 100 {
			f.slow(podA.Client)
			sleep(100 * time.Millisecond)
		}
		equal(f, "probes in 10 s", &f.probes, map[netip.Addr]int{podA.Client: 2})
	})
}

func TestLeaseEndsWithVeth(t *testing.T) {
	run(t, func(f *fake) {
		f.expect(podA, forwarded, rtt)
		f.setNetwork(down)
		held := f.send(podB, false)
		f.handler.LinkRemoved(podA.Ifindex)
		f.handler.LinkRemoved(podB.Ifindex)
		equal(f, "held query", new(<-held), reinjected)
		equal(f, "kernel hit", new(f.hit(podA)), false)
		equal(f, "closed clients", &f.closed, []netip.Addr{podA.Client})
		f.expect(podA, reinjected, probeWindow)
	})
}

func TestSpoofingPodIsContained(t *testing.T) {
	run(t, func(f *fake) {
		f.setNetwork(dropIf(func(from netip.Addr) bool { return from != nodeIP && from != podB.Client }))
		held := 0
		for n := range 10000 {
			key := podA
			key.Client = netip.AddrFrom4([4]byte{10, 9, 0, byte(n)})
			if len(f.send(key, false)) == 0 {
				held++
			}
		}
		equal(f, "held queries", &held, maxHeldPerVeth)
		equal(f, "clients", new(len(f.interceptor.Status().Clients)), maxClientsPerVeth)
		f.expect(podB, forwarded, rtt)
		sleep(time.Minute)
		equal(f, "addresses whose connections were closed", &f.closed, nil)
	})
}

func TestIdleAddressesAreEvicted(t *testing.T) {
	run(t, func(f *fake) {
		for n := range byte(3 * maxClientsPerVeth) {
			key := pod(n)
			key.Ifindex = 1
			f.expect(key, forwarded, rtt)
			sleep(time.Second)
		}
	})
}

func TestDenialsAreNotEvicted(t *testing.T) {
	run(t, func(f *fake) {
		f.setNetwork(dropIf(func(from netip.Addr) bool { return from != nodeIP }))
		for n := range byte(2 * maxClientsPerVeth) {
			key, wait := pod(n), probeWindow
			if key.Ifindex = podA.Ifindex; n >= maxClientsPerVeth {
				wait = 0 // the veth is full, so this address is not probed
			}
			f.expect(key, reinjected, wait)
			sleep(2 * reprobeInterval)
		}
		f.expectVerdict(podA, Denied)
	})
}

func TestAccessCheckOff(t *testing.T) {
	run(t, func(f *fake) {
		f.update(func(s *Settings) { s.CheckAccess = false })
		f.beginOutage()
		for range 20 {
			f.expect(podA, forwarded, 0)
			equal(f, "kernel hits", new(f.hitFor(podA, time.Hour)), testLease)
		}
		equal(f, "probes", &f.probes, nil)
	})
}
