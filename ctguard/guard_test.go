package ctguard_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
)

const (
	vip  = "10.96.0.10:53"
	podA = "10.244.0.3:5353"
	podB = "10.244.0.4:5353"
)

func addr(s string) netip.AddrPort { return netip.MustParseAddrPort(s) }

// flow returns the flow of a client that has just sent a packet.
func flow(client int, frontend, endpoint string) ctguard.Flow {
	c := netip.AddrPortFrom(netip.MustParseAddr("10.244.1.1"), uint16(client))
	return ctguard.Flow{
		Proto:     unix.IPPROTO_UDP,
		Orig:      ctguard.Tuple{Src: c, Dst: addr(frontend)},
		Reply:     ctguard.Tuple{Src: addr(endpoint), Dst: c},
		Remaining: 119 * time.Second,
		SeenReply: true,
		Assured:   true,
	}
}

// kubeDNS returns a snapshot of kube-dns. A "-" prefix marks a terminating pod.
func kubeDNS(pods ...string) *ctguard.Snapshot {
	var es []ctguard.Endpoint
	for _, p := range pods {
		terminating := p[0] == '-'
		if terminating {
			p = p[1:]
		}
		es = append(es, ctguard.Endpoint{Addr: addr(p), Serving: true, Terminating: terminating})
	}
	return &ctguard.Snapshot{Services: []ctguard.Service{{
		Name:  "kube-system/kube-dns",
		Addrs: []netip.Addr{addr(vip).Addr()},
		Ports: []ctguard.Port{{Port: 53, Endpoints: es}},
	}}}
}

// resync is the default interval between periodic sweeps. The tests sleep for odd times, such as
// 67 s, so that the next step coincides with neither a sweep nor a refresh of the settings.
const resync = 5 * time.Minute

// fixture is a guard with an in-memory table.
type fixture struct {
	t     *testing.T
	table *ctguardtest.Table
	guard *ctguard.Guard
	dumps int // as of the last wantDumps

	mu     sync.Mutex
	purges []string // client port, reason and trigger
	states []ctguard.State
}

// start runs a guard until the test ends. It must be called in a synctest bubble.
func start(t *testing.T, table *ctguardtest.Table, change func(*ctguard.Config)) *fixture {
	t.Helper()
	l := &fixture{t: t, table: table}
	cfg := ctguard.Config{
		Table:  table,
		Events: table,
		Host:   table,
		OnPurge: func(p ctguard.Purge) {
			l.mu.Lock()
			defer l.mu.Unlock()
			s := fmt.Sprintf("%d %v", p.Flow.Orig.Src.Port(), p.Reason)
			if p.Event {
				s += " event"
			}
			if p.DryRun {
				s += " dry"
			}
			l.purges = append(l.purges, s)
		},
		OnState: func(s ctguard.State) {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.states = append(l.states, s)
		},
	}
	if change != nil {
		change(&cfg)
	}
	g, err := ctguard.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	l.guard = g
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- g.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	return l
}

// add creates entries.
func (l *fixture) add(fs ...ctguard.Flow) {
	l.t.Helper()
	for _, f := range fs {
		if err := l.table.Add(f); err != nil {
			l.t.Fatal(err)
		}
	}
}

// expire removes an entry, as its timeout would.
func (l *fixture) expire(f ctguard.Flow) {
	l.t.Helper()
	if existed, err := l.table.Delete(l.t.Context(), f); !existed {
		l.t.Fatalf("no entry %v: %v", f, err)
	}
}

// wantDumps checks the number of dumps since the last call.
func (l *fixture) wantDumps(want int) {
	l.t.Helper()
	synctest.Wait()
	total := l.table.Requests().Dumps
	if got := total - l.dumps; got != want {
		l.t.Errorf("%d dumps, want %d", got, want)
	}
	l.dumps = total
}

// wantPurges checks and clears the reported purges.
func (l *fixture) wantPurges(want ...string) {
	l.t.Helper()
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	if diff := cmp.Diff(want, l.purges); diff != "" {
		l.t.Errorf("purges (-want +got):\n%s", diff)
	}
	l.purges = nil
}

// wantPurgesAfterGrace checks that the purges come at the end of a grace period that begins now.
func (l *fixture) wantPurgesAfterGrace(want ...string) {
	l.t.Helper()
	time.Sleep(ctguard.GracePeriod - time.Nanosecond)
	l.wantPurges()
	time.Sleep(time.Nanosecond)
	l.wantPurges(want...)
}

// wantFlows compares the table by the client ports.
func (l *fixture) wantFlows(want ...int) {
	l.t.Helper()
	synctest.Wait()
	var got []int
	for _, f := range l.table.All() {
		got = append(got, int(f.Orig.Src.Port()))
	}
	if diff := cmp.Diff(want, got); diff != "" {
		l.t.Errorf("flows in the table (-want +got):\n%s", diff)
	}
}

// TestPurgesAtOnce checks that cached flows are deleted on the update and others in the
// next sweep.
func TestPurgesAtOnce(t *testing.T) {
	const walk = 20 * time.Millisecond
	for _, tt := range []struct {
		name    string
		prepare func(*fixture) // after the first update, in which nothing is stale
		within  time.Duration
	}{
		{"seen by a sweep", func(l *fixture) {
			l.table.Set(flow(1, vip, podA))
			time.Sleep(resync + 7*time.Second)
		}, 0},
		{"not known", func(l *fixture) {
			time.Sleep(65 * time.Second)
			l.table.Set(flow(1, vip, podA))
		}, walk + walk/10},
		{"too short-lived for the flow cache", func(l *fixture) {
			f := flow(1, vip, podA)
			f.Assured = false
			l.table.Set(f)
			time.Sleep(65 * time.Second)
		}, walk + walk/10},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				// The removed endpoint still answers, but is not probed.
				l := start(t, &ctguardtest.Table{DumpTime: walk}, withProber(newProber(podA, podB)))
				l.table.Set(flow(2, vip, podB))
				l.table.Set(flow(3, "10.96.0.99:53", podA))
				l.guard.Update(kubeDNS(podA, podB))
				tt.prepare(l)
				l.wantPurges()

				l.guard.Update(kubeDNS(podB))
				if tt.within > 0 {
					l.wantPurges()
					time.Sleep(tt.within)
				}
				l.wantPurges("1 endpoint_gone")
				l.wantFlows(2, 3)
				time.Sleep(50 * time.Millisecond)

				s := l.guard.Stats()
				if n := s.PurgeLatency.Count(); n != 1 || s.PurgeLatency.Sum != tt.within {
					t.Errorf("purge latency: %d times, %v", n, s.PurgeLatency.Sum)
				}
				want := map[ctguard.Reason]uint64{ctguard.EndpointGone: 1}
				if diff := cmp.Diff(want, s.Deleted); diff != "" {
					t.Errorf("deleted (-want +got):\n%s", diff)
				}
				flows := map[ctguard.Verdict]int{ctguard.Live: 1}
				if tt.within > 0 {
					flows[ctguard.Stale] = 1
				}
				if diff := cmp.Diff(flows, s.Flows); diff != "" {
					t.Errorf("flows (-want +got):\n%s", diff)
				}
				if early := s.DeletedFromCache == 1; early != (tt.within == 0) {
					t.Errorf("%d deleted early", s.DeletedFromCache)
				}
			})
		})
	}
}

func TestNothingBeforeFirstSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, nil)
		l.add(flow(1, vip, podA))
		time.Sleep(607 * time.Second)
		l.wantFlows(1)
		if r := l.table.Requests(); r != (ctguardtest.Requests{}) {
			t.Errorf("unexpected table operations: %+v", r)
		}
		if fs, err := l.guard.Flows(t.Context(), ctguard.Filter{}); err != nil || fs != nil {
			t.Errorf("Flows = %v, %v", fs, err)
		}
		if s := l.guard.Stats().State; s != ctguard.Waiting {
			t.Errorf("state %v", s)
		}
	})
}

func TestFlows(t *testing.T) {
	// Flows must work without Run.
	table, prober := &ctguardtest.Table{}, newProber()
	g, err := ctguard.New(ctguard.Config{Table: table, Prober: prober})
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range []ctguard.Flow{
		flow(4, vip, vip), flow(1, vip, podA), flow(2, vip, podB), flow(3, "10.96.0.99:53", podB),
	} {
		table.Set(f)
	}
	g.Update(kubeDNS(podB))
	fs, err := g.Flows(t.Context(), ctguard.Filter{})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, f := range fs {
		got = append(got, fmt.Sprintf("%v: %v, %v (%s)", f.Flow, f.Verdict, f.Reason, f.Frontend.Service))
	}
	want := []string{
		"10.244.1.1:1 -> 10.96.0.10:53 => 10.244.0.3:5353: stale, endpoint_gone (kube-system/kube-dns)",
		"10.244.1.1:2 -> 10.96.0.10:53 => 10.244.0.4:5353: live, serving (kube-system/kube-dns)",
		"10.244.1.1:4 -> 10.96.0.10:53 => 10.96.0.10:53: stale, untranslated (kube-system/kube-dns)",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("flows (-want +got):\n%s", diff)
	}
	if stale, err := g.Flows(t.Context(), ctguard.Filter{StaleOnly: true}); len(stale) != 2 {
		t.Errorf("stale flows: got %v, %v; want two", stale, err)
	}
	if n := len(table.All()); n != 4 {
		t.Errorf("%d flows left", n)
	}
	if n := prober.probes(podA); n != 0 {
		t.Errorf("%d probes without Run", n)
	}
	table.Fail(ctguard.OpDump, unix.EPERM)
	if _, err := g.Flows(t.Context(), ctguard.Filter{}); !errors.Is(err, unix.EPERM) {
		t.Errorf("Flows: %v", err)
	}
}

func TestNewNeedsTable(t *testing.T) {
	if _, err := ctguard.New(ctguard.Config{}); err == nil {
		t.Error("no error")
	}
}
