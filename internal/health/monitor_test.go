package health

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

const (
	ms = time.Millisecond
	// recoveryTime is how long a comparison takes to end a cut-off.
	recoveryTime = -recoveryScore * ProbeInterval
)

var (
	service4 = netip.MustParseAddrPort("10.96.0.10:53")
	service6 = netip.MustParseAddrPort("[fd00:10:96::a]:53")
	stub     = netip.MustParseAddrPort("192.0.2.1:53")
	udp4     = upstream.Path{Addr: service4}

	serviceName = []byte("\x08kube-dns\x0bkube-system\x03svc\x07cluster\x05local\x00")
)

// sent is a probe on the fake network.
type sent struct {
	upstream.Path
	zone  string
	qtype uint16
	pod   bool
}

// reply is the fate of a probe. The zero value means that it is lost.
type reply struct {
	after time.Duration
	rcode uint16
	err   error
}

type network func(sent) reply

func always(r reply) network { return func(sent) reply { return r } }

func dropIf(drop func(sent) bool) network {
	return func(s sent) reply {
		if drop(s) {
			return reply{}
		}
		return reply{after: ms}
	}
}

var (
	healthy  = always(reply{after: ms})
	silent   = always(reply{})
	onlyPods = dropIf(func(s sent) bool { return !s.pod })
)

// fake is the network and the pods of a Monitor under test.
type fake struct {
	*testing.T
	*Monitor

	mu      sync.Mutex
	network network
	probes  int
}

func dualStack(routes ...upstream.Route) upstream.Config {
	addrs := []netip.AddrPort{service4, service6}
	return upstream.Config{
		Routes:  append(routes, upstream.Route{Zones: []string{"."}, Servers: addrs}),
		Service: upstream.Service{Addrs: addrs, Zone: "cluster.local", SyncCheck: serviceName, FailOpen: true},
	}
}

// run runs test in virtual time, 2 s after the start of a Monitor.
func run(t *testing.T, n network, test func(f *fake)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := &fake{T: t, network: n}
		f.Monitor = New(f.nodeProbe)
		defer f.Close()
		f.SetPods(f)
		f.Watch(dualStack())
		wait(2 * time.Second)
		test(f)
	})
}

func wait(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (f *fake) transmit(s sent) reply {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.probes++
	return f.network(s)
}

func (f *fake) nodeProbe(ctx context.Context, p upstream.Path, zone []byte, qtype uint16) (uint16, error) {
	r := f.transmit(sent{Path: p, zone: dnswire.NameString(zone), qtype: qtype})
	if r == (reply{}) {
		r.after = time.Hour
	}
	if !ctxtime.Sleep(ctx, r.after) {
		return 0, ctx.Err()
	}
	return r.rcode, r.err
}

func (f *fake) Probe(ctx context.Context) bool {
	r := f.transmit(sent{Path: udp4, pod: true})
	lost := r.after == 0 || r.rcode == dnswire.RcodeRefused
	if lost || !ctxtime.Sleep(ctx, r.after) {
		return false
	}
	f.PodAnswered()
	return true
}

func (f *fake) set(n network) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.network = n
}

// fault changes the network, and reports an overdue query.
func (f *fake) fault(n network) {
	f.set(n)
	f.Suspect(udp4)
}

func (f *fake) probesSent() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.probes
}

// probesIn returns the number of probes in the next d.
func (f *fake) probesIn(d time.Duration) int {
	before := f.probesSent()
	wait(d)
	return f.probesSent() - before
}

func (f *fake) expectWithin(d time.Duration, want State) {
	f.Helper()
	for start := time.Now(); f.State() != want; wait(10 * ms) {
		if time.Since(start) > d {
			f.Fatalf("state after %v: %v, want %v", d, f.State(), want)
		}
	}
}

func (f *fake) expectFor(d time.Duration, want State) {
	f.Helper()
	for start := time.Now(); time.Since(start) < d; wait(10 * ms) {
		if got := f.State(); got != want {
			f.Fatalf("state after %v: %v, want %v", time.Since(start), got, want)
		}
	}
}

func (f *fake) downPaths() (down []string) {
	for _, p := range f.Status().Paths {
		if f.Down(p.Path) {
			down = append(down, p.String())
		}
	}
	return down
}

func TestCheck(t *testing.T) {
	// With one of two endpoints dead, only the last probe of a series may reach the other.
	probes := map[sent]int{}
	unlucky := dropIf(func(s sent) bool { probes[s]++; return probes[s]%SeriesLength != 0 })
	for name, tt := range map[string]struct {
		network network
		want    State
		down    int // of 4 paths
	}{
		"healthy":              {healthy, Healthy, 0},
		"SERVFAIL":             {always(reply{after: ms, rcode: dnswire.RcodeServFail}), Healthy, 0},
		"one of two dead":      {unlucky, Healthy, 0},
		"no file descriptors":  {always(reply{err: syscall.EMFILE}), Healthy, 0},
		"IPv4 blocked":         {dropIf(func(s sent) bool { return s.Addr == service4 }), Healthy, 2},
		"unresponsive":         {silent, Outage, 4},
		"no endpoints":         {always(reply{err: syscall.ECONNREFUSED}), Outage, 4},
		"conntrack full":       {always(reply{err: syscall.EPERM}), Outage, 4},
		"everyone is refused":  {always(reply{after: ms, rcode: dnswire.RcodeRefused}), Outage, 4},
		"UDP blocked":          {dropIf(func(s sent) bool { return s.Transport == upstream.UDP }), Outage, 2},
		"node blocked":         {onlyPods, CutOff, 4},
		"node blocked for UDP": {dropIf(func(s sent) bool { return s.Transport == upstream.UDP && !s.pod }), CutOff, 2},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, healthy, func(f *fake) {
				for range 2 { // the first fault must not affect the second
					f.fault(tt.network)
					wait(800 * ms)
					f.expectFor(time.Minute, tt.want)
					if down := f.downPaths(); len(down) != tt.down {
						f.Errorf("down: %v, want %d paths", down, tt.down)
					}
					f.set(healthy)
					f.expectWithin(leadPollInterval*5/4+map[State]time.Duration{CutOff: recoveryTime}[tt.want], Healthy)
					if wait(otherPollInterval * 5 / 4); len(f.downPaths()) > 0 {
						f.Errorf("still down: %v", f.downPaths())
					}
				}
			})
		})
	}
}

func TestHealthyNodeDoesNotProbe(t *testing.T) {
	run(t, healthy, func(f *fake) {
		if n := f.probesIn(time.Hour); n != int(time.Hour/zoneInterval) {
			f.Errorf("%d probes in an hour, want only those for the cluster domain", n)
		}
	})
}

func TestChecksAreRateLimited(t *testing.T) {
	run(t, healthy, func(f *fake) {
		probes := 0
		for range 1000 {
			f.SuspectService()
			probes += f.probesIn(10 * ms)
		}
		if probes == 0 || probes > 2*20 {
			f.Errorf("%d probes on two paths in 10 s, want 1 to 40", probes)
		}
	})
}

func TestResponsesReplaceProbes(t *testing.T) {
	run(t, healthy, func(f *fake) {
		f.set(silent)
		f.SetPods(nil) // see TestComparisonsAreRateLimited
		for range 1000 {
			f.Responded(udp4, time.Now())
			f.Suspect(udp4)
			if n := f.probesIn(100 * ms); n > 0 {
				f.Fatalf("%d probes while queries are answered", n)
			}
		}
	})
}

// A check begins up to minSilence after its path was first suspected. A response to a query from
// that interval does not prove a recovery.
func TestOutageEndsOnlyWithResponseToLaterQuery(t *testing.T) {
	run(t, healthy, func(f *fake) {
		f.Responded(udp4, time.Now())
		wait(ms)
		f.fault(silent)
		wait(ms)
		beforeCheck := time.Now()
		f.expectWithin(2*time.Second, Outage)

		if f.Responded(udp4, beforeCheck); !f.Down(udp4) {
			f.Error("the response to a query from before the check has ended the outage")
		}
		if f.Responded(udp4, time.Now()); f.Down(udp4) {
			f.Error("the response to a new query has not ended the outage")
		}
	})
}

func TestProbesBackOff(t *testing.T) {
	for _, n := range []network{silent, onlyPods} {
		run(t, healthy, func(f *fake) {
			f.fault(n)
			wait(10 * time.Second)
			for range 100 {
				f.SuspectService()
				f.SendNodeProbe(service4.Addr())
				if n := f.probesIn(20 * time.Second); n < 32 || n > 60 {
					f.Fatalf("%d probes in 20 s, want 32 to 60", n)
				}
			}
		})
	}
}

func TestCutOffAndOutageAlternate(t *testing.T) {
	run(t, healthy, func(f *fake) {
		f.fault(onlyPods)
		for range 10 {
			f.expectWithin(2*time.Second, CutOff)
			f.expectFor(time.Minute, CutOff)
			f.set(silent)
			f.expectWithin(otherPollInterval*5/2+time.Second, Outage)
			f.expectFor(time.Minute, Outage)
			f.set(onlyPods)
		}
	})
}

// Bypassing the cache would add to the load of a CoreDNS that answers now and then.
func TestHeavyLossIsNoCutOff(t *testing.T) {
	run(t, healthy, func(f *fake) {
		probes := 0
		f.fault(dropIf(func(s sent) bool {
			if s.pod && s.Addr == service4 {
				probes++
				return probes%5 != 0
			}
			return true
		}))
		wait(time.Second)
		f.expectFor(time.Minute, Outage)
	})
}

// When a hung CoreDNS resumes, many pods are answered at once, possibly just before the node.
func TestRecoveryIsNoCutOff(t *testing.T) {
	run(t, healthy, func(f *fake) {
		f.fault(silent)
		wait(590 * ms)
		for range 100 {
			f.PodAnswered()
		}
		if wait(20 * ms); f.StateFor(service4.Addr()) != Outage {
			f.Errorf("got %v, want an outage", f.StateFor(service4.Addr()))
		}
	})
}

func TestFamilies(t *testing.T) {
	run(t, dropIf(func(s sent) bool { return s.Addr == service6 && !s.pod }), func(f *fake) {
		if all, v4, v6 := f.State(), f.StateFor(service4.Addr()), f.StateFor(netip.IPv6Loopback()); all != Healthy || v4 != Healthy || v6 != CutOff {
			f.Errorf("got %v, %v for IPv4 and %v for IPv6", all, v4, v6)
		}
	})
}

func TestSlowServiceStaysHealthy(t *testing.T) {
	run(t, healthy, func(f *fake) {
		f.fault(always(reply{after: 1500 * ms}))
		wait(2 * time.Second) // at first this looks like an outage
		for range 20 {
			f.SuspectService()
			f.expectFor(10*time.Second, Healthy)
		}

		f.set(healthy)
		wait(otherPollInterval * 2)
		f.fault(silent)
		f.expectWithin(1300*ms, Outage)
	})
}

func TestStarting(t *testing.T) {
	run(t, dropIf(func(s sent) bool { return s.Transport == upstream.UDP }), func(f *fake) {
		f.expectFor(time.Minute, Starting)
		changed := f.Changed()
		f.set(healthy)
		<-changed
		f.expectWithin(leadPollInterval*5/4, Healthy)
	})
}

func TestStateOutlivesNewRoutes(t *testing.T) {
	run(t, healthy, func(f *fake) {
		f.fault(silent)
		f.expectWithin(time.Second, Outage)
		f.Watch(dualStack(upstream.Route{Zones: []string{"corp.example"}, Servers: []netip.AddrPort{stub}}))
		f.expectFor(time.Minute, Outage)

		f.Watch(upstream.Config{})
		if wait(probeTimeout); f.probesIn(time.Minute) > 0 {
			f.Error("removed servers are still probed")
		}
	})
}

func TestSilentRoutes(t *testing.T) {
	backup := netip.MustParseAddrPort("192.0.2.2:53")
	run(t, dropIf(func(s sent) bool { return s.Addr == stub }), func(f *fake) {
		f.Watch(dualStack(
			upstream.Route{Zones: []string{"a.example"}, Servers: []netip.AddrPort{stub}},
			upstream.Route{Zones: []string{"b.example"}, Servers: []netip.AddrPort{stub, backup}}))
		expect := func(want string) {
			f.Helper()
			if wait(3 * time.Second); fmt.Sprint(f.Status().Silent) != want {
				f.Errorf("got %v, want %s", f.Status().Silent, want)
			}
		}
		expect("[{[a.example] [192.0.2.1:53] 0 false}]")
		f.set(healthy)
		expect("[]")
		f.set(silent)
		f.Suspect(upstream.Path{Addr: stub})
		expect("[]")
	})
}

// The root and a stub zone share a resolver, which answers the probe for only one of them.
func TestServerOfTwoRoutes(t *testing.T) {
	servers := []netip.AddrPort{stub}
	for _, silentAbout := range []string{"corp.example.", "1.0.0.127.in-addr.arpa."} {
		run(t, dropIf(func(s sent) bool { return s.zone == silentAbout }), func(f *fake) {
			f.Watch(upstream.Config{Routes: []upstream.Route{
				{Zones: []string{"."}, Servers: servers},
				{Zones: []string{"corp.example"}, Servers: servers},
			}})
			wait(3 * time.Second)
			p := upstream.Path{Addr: stub, Transport: upstream.UDP}
			f.Suspect(p)
			wait(3 * time.Second)
			if silent := f.Status().Silent; len(silent) > 0 || f.Down(p) {
				f.Errorf("without %s: silent routes %v, and Down is %t", silentAbout, silent, f.Down(p))
			}
		})
	}
}

func TestUnknownZones(t *testing.T) {
	rcodes := map[string][2]uint16{ // of the Service and the stub server
		"cluster.local.": {dnswire.RcodeNXDomain},
		"private.":       {dnswire.RcodeRefused, dnswire.RcodeNoError},
		"both.":          {dnswire.RcodeNoError, dnswire.RcodeNoError},
		"neither.":       {dnswire.RcodeNXDomain, dnswire.RcodeNXDomain},
		"starting.":      {dnswire.RcodeServFail, dnswire.RcodeNoError},
	}
	run(t, func(s sent) reply {
		if s.Addr == stub {
			return reply{after: ms, rcode: rcodes[s.zone][1]}
		}
		return reply{after: ms, rcode: rcodes[s.zone][0]}
	}, func(f *fake) {
		f.Watch(dualStack(upstream.Route{Zones: []string{"both", "private", "neither", "starting"}, Servers: []netip.AddrPort{stub}}))
		wait(time.Second)
		want := []UnknownZone{{"cluster.local", dnswire.RcodeNXDomain}, {"private", dnswire.RcodeRefused}}
		if diff := cmp.Diff(want, f.Status().UnknownZones); diff != "" {
			f.Error(diff)
		}
		f.set(healthy)
		if wait(zoneRetry); len(f.Status().UnknownZones) > 0 {
			f.Errorf("after the Corefile was fixed: %v", f.Status().UnknownZones)
		}
	})
}
