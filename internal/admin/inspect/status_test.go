//go:build linux

package inspect

import (
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
	"github.com/dnsguard/dnsguard/internal/admin/purgelog"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// Only a flow to a removed endpoint counts as pinned, not an idle one to a terminating pod, which
// the guard deletes in every rollout, nor that of a finished lookup.
func TestStatusFlows(t *testing.T) {
	vip, client := netip.MustParseAddrPort("10.96.0.10:53"), netip.MustParseAddrPort("10.244.1.1:4000")
	terminating, gone, next := netip.MustParseAddrPort("10.244.0.2:53"), netip.MustParseAddrPort("10.244.0.3:53"), netip.MustParseAddrPort("10.244.0.4:53")
	table := new(ctguardtest.Table)
	for _, endpoint := range []netip.AddrPort{terminating, gone} {
		table.Set(ctguard.Flow{
			Proto: unix.IPPROTO_UDP, Orig: ctguard.Tuple{Src: client, Dst: vip}, Reply: ctguard.Tuple{Src: endpoint, Dst: client},
			Remaining: 50 * time.Second, Assured: true,
		})
	}
	in, now := newInspector(), &State{Cluster: new(kube.State)}
	var err error
	if now.Guard, err = ctguard.New(ctguard.Config{Table: table}); err != nil {
		t.Fatal(err)
	}
	now.Guard.Update(&ctguard.Snapshot{Services: []ctguard.Service{{
		Name: "kube-system/kube-dns", Addrs: []netip.Addr{vip.Addr()},
		Ports: []ctguard.Port{{Port: 53, Endpoints: []ctguard.Endpoint{{Addr: terminating, Serving: true, Terminating: true}, {Addr: next, Serving: true}}}},
	}}})
	flows, err := now.Guard.Flows(t.Context(), ctguard.Filter{})
	if err != nil || len(flows) != 2 {
		t.Fatal(flows, err)
	}
	finished := netip.AddrPortFrom(client.Addr(), client.Port()+1)
	table.Set(ctguard.Flow{Proto: unix.IPPROTO_UDP, Orig: ctguard.Tuple{Src: finished, Dst: vip}, Reply: ctguard.Tuple{Src: gone, Dst: finished}, SeenReply: true})
	s := new(status.Status)
	in.addGuard(s, now, now.dumpOnce(t.Context()), nil)
	pinned := status.Pinned{Client: client.Addr().String(), Endpoint: gone.String()}
	if diff := cmp.Diff([]status.Pinned{pinned}, s.Pinned); diff != "" {
		t.Error(diff)
	}
}

func TestEndpointNamesAreBounded(t *testing.T) {
	in, stable := newInspector(), ctguard.Endpoint{Addr: netip.MustParseAddrPort("[fd00::1]:53"), Pod: "kube-system/stable"}
	addr := stable.Addr.Addr()
	for range 2 * keptEndpoints {
		addr = addr.Next()
		port := ctguard.Port{Endpoints: []ctguard.Endpoint{stable, {Addr: netip.AddrPortFrom(addr, 53), Pod: "kube-system/new"}}}
		snapshot := &ctguard.Snapshot{Services: []ctguard.Service{{Ports: []ctguard.Port{port}}}}
		in.Publish(&State{Config: new(config.Config), Cluster: &kube.State{Guard: snapshot}})
	}
	removed := in.endpointName(netip.AddrPortFrom(addr.Prev(), 53))
	if n, oldest := in.dnsPods.Len(), in.endpointName(stable.Addr); n > keptEndpoints || oldest != stable.Pod || removed != "kube-system/new" {
		t.Errorf("%d names; the oldest endpoint is %s, the last removed one %s", n, oldest, removed)
	}
}

// An upstream that answers only over TCP is worth a notice, but is not an outage.
func TestStatusTCPOnly(t *testing.T) {
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go dns.ActivateAndServe(l, nil, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) { _ = w.WriteMsg(new(dns.Msg).SetReply(q)) }))
	c := upstream.Config{Routes: []upstream.Route{{Zones: []string{"."}, Servers: []netip.AddrPort{netip.MustParseAddrPort(l.Addr().String())}}}}
	monitor := health.New(health.Dialing(nil))
	defer monitor.Close()
	monitor.Watch(c)
	f, err := upstream.New(c, monitor)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	down := func(p health.PathStatus) bool { return p.State.Down() }
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		var s status.Status
		failed := slices.ContainsFunc(monitor.Status().Paths, down)
		if (&State{Forwarder: f, Health: monitor}).addUpstreams(&s); failed && !s.AllDown {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("all upstreams down: %v; %v", s.AllDown, s.Facts)
		}
	}
}

// New flows to a removed endpoint are normal for a moment in every rollout.
func TestMisrouted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old := ctguard.Endpoint{Addr: netip.MustParseAddrPort("10.244.0.2:53"), Pod: "kube-system/old", Serving: true}
		in := newInspector()
		probe := netip.MustParseAddrPort("172.30.0.2:40000")
		publish := func(endpoints ...ctguard.Endpoint) {
			snapshot := &ctguard.Snapshot{Services: []ctguard.Service{{Ports: []ctguard.Port{{Endpoints: endpoints}}}}}
			in.Publish(&State{Config: new(config.Config), Cluster: &kube.State{Guard: snapshot}})
		}
		flow := func(reason ctguard.Reason, replied bool) ctguard.Decision {
			return ctguard.Decision{Reason: reason, Flow: ctguard.Flow{Reply: ctguard.Tuple{Src: old.Addr}, SeenReply: replied}}
		}
		expect := func(when string, want []string, table ...ctguard.Decision) {
			t.Helper()
			if diff := cmp.Diff(want, in.misrouted(table, []netip.AddrPort{probe})); diff != "" {
				t.Errorf("%s:\n%s", when, diff)
			}
		}
		publish(old)
		time.Sleep(time.Hour)
		publish()
		time.Sleep(time.Second)
		in.opts.Purges.Record(ctguard.Purge{Decision: flow(ctguard.EndpointGone, false), Event: true})
		time.Sleep(10 * time.Second)
		in.opts.Purges.Record(ctguard.Purge{Decision: flow(ctguard.EndpointGone, true)})
		expect("after a rollout", nil)

		in.opts.Purges.Record(ctguard.Purge{Decision: flow(ctguard.EndpointGone, false), Event: true, DryRun: true})
		expect("kube-proxy is stopped", []string{old.Pod})
		time.Sleep(time.Minute)
		expect("a minute later", nil)

		unreplied := flow(ctguard.EndpointGone, false)
		unreplied.Flow.Orig.Src = netip.AddrPortFrom(probe.Addr(), probe.Port()+1)
		expect("a host-network client is pinned", nil, unreplied)
		unreplied.Flow.Orig.Src = probe
		expect("a probe went to the endpoint", []string{old.Pod}, unreplied)

		expect("the guard has forgotten the endpoint", []string{old.Pod}, flow(ctguard.EndpointUnknown, false))
		expect("the watch is behind kube-proxy's", nil, flow(ctguard.EndpointUnknown, true), flow(ctguard.EndpointUnknown, false))
	})
}

func TestScoreEndpoints(t *testing.T) {
	pod := func(i byte) netip.AddrPort { return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 244, 0, i}), 53) }
	idle, busy, neverAnswered, hung, unresponsive := pod(1), pod(2), pod(3), pod(4), pod(5)
	flows := func(n int, to netip.AddrPort, replied bool) []ctguard.Decision {
		return slices.Repeat([]ctguard.Decision{{Flow: ctguard.Flow{Reply: ctguard.Tuple{Src: to}, SeenReply: replied}}}, n)
	}
	scores := scoreEndpoints(
		&ctguard.Stats{Answered: []netip.AddrPort{idle, busy, hung, unresponsive}, Unresponsive: []netip.AddrPort{unresponsive}},
		slices.Concat(flows(50, busy, true), flows(2, busy, false), flows(10, hung, false)))
	ascending := []netip.AddrPort{idle, busy, neverAnswered, hung, unresponsive}
	for i, next := range ascending[1:] {
		if scores[ascending[i].String()] >= scores[next.String()] {
			t.Errorf("%v does not rank below %v: %v", ascending[i], next, scores)
		}
	}
}

// Pods with high scores are always probed, but do not displace the reference pods. Repeated samples
// cover all pods.
func TestSamplePods(t *testing.T) {
	pods := make([]status.DNSPod, 313)
	for i := range pods {
		pods[i].Address = strconv.Itoa(i)
	}
	probed := func(nodes int, scores map[string]int) map[string]int {
		counts := map[string]int{}
		for range nodes {
			sample := samplePods(slices.Clone(pods), scores)
			if len(sample) != maxProbedPods {
				t.Fatalf("%d pods are probed", len(sample))
			}
			for _, p := range sample {
				counts[p.Address]++
			}
		}
		return counts
	}
	if got := probed(2000, map[string]int{"7": 1, "300": 9}); len(got) != len(pods) || got["7"] != 2000 || got["300"] != 2000 {
		t.Errorf("%d pods were covered, and those with high scores %d and %d times", len(got), got["7"], got["300"])
	}
	scores := map[string]int{}
	for _, p := range pods[2:] {
		scores[p.Address] = 1
	}
	if got := probed(1, scores); got["0"] != 1 || got["1"] != 1 {
		t.Errorf("the reference pods are missing from %v", got)
	}
}

// A flow in its grace period is no sign that the guard has failed to delete it.
func TestPostponedFlowIsNotPinned(t *testing.T) {
	in := New(Options{Purges: purgelog.New(slog.New(slog.DiscardHandler))})
	for postponed, want := range map[bool]int{false: 1, true: 0} {
		flows := []ctguard.Decision{{Reason: ctguard.EndpointGone, Postponed: postponed}}
		if got := in.pinnedClients(&State{Cluster: &kube.State{}}, flows); len(got) != want {
			t.Errorf("postponed %t: got %v, want %d pinned clients", postponed, got, want)
		}
	}
}
