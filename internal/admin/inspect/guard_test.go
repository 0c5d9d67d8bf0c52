//go:build linux

package inspect

import (
	"context"
	"iter"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
)

var (
	serviceAddr = netip.MustParseAddrPort("10.96.0.10:53")
	livePod     = netip.MustParseAddrPort("10.244.0.2:53")
	leavingPod  = netip.MustParseAddrPort("10.244.0.3:53")
	gonePod     = netip.MustParseAddrPort("10.244.0.4:53")
	sidecar     = netip.MustParseAddrPort("10.244.1.1:4000")
)

const crowdSize = 50_000

// crowdedTable has crowdSize flows to one endpoint, and then two from sidecar's address to gonePod.
type crowdedTable struct {
	ctguard.Table
	client    string // empty for a new address in each flow
	endpoint  netip.AddrPort
	seenReply bool
}

func (c crowdedTable) Flows(context.Context) iter.Seq2[ctguard.Flow, error] {
	flow := func(client, endpoint netip.AddrPort, seenReply bool) ctguard.Flow {
		return ctguard.Flow{
			Proto:     unix.IPPROTO_UDP,
			Orig:      ctguard.Tuple{Src: client, Dst: serviceAddr},
			Reply:     ctguard.Tuple{Src: endpoint, Dst: client},
			SeenReply: seenReply,
			Remaining: 30 * time.Second,
		}
	}
	return func(yield func(ctguard.Flow, error) bool) {
		for i := range uint16(crowdSize) {
			client := netip.AddrFrom4([4]byte{10, 245, byte(i >> 8), byte(i)})
			if c.client != "" {
				client = netip.MustParseAddr(c.client)
			}
			if !yield(flow(netip.AddrPortFrom(client, 10_000+i), c.endpoint, c.seenReply), nil) {
				return
			}
		}
		if yield(flow(sidecar, gonePod, false), nil) {
			yield(flow(netip.AddrPortFrom(sidecar.Addr(), sidecar.Port()+1), gonePod, false), nil)
		}
	}
}

func (c crowdedTable) inspector(t *testing.T) *Inspector {
	t.Helper()
	guard, err := ctguard.New(ctguard.Config{Table: c})
	if err != nil {
		t.Fatal(err)
	}
	endpoints := []ctguard.Endpoint{{Addr: livePod, Serving: true}, {Addr: leavingPod, Serving: true, Terminating: true}}
	guard.Update(&ctguard.Snapshot{Services: []ctguard.Service{{
		Addrs: []netip.Addr{serviceAddr.Addr()},
		Ports: []ctguard.Port{{Port: 53, Endpoints: endpoints}},
	}}})
	in := newInspector()
	in.Publish(&State{Config: new(config.Config), Cluster: new(kube.State), Guard: guard})
	return in
}

func TestFlowsInCrowdedTable(t *testing.T) {
	const all = crowdSize + 2
	for name, tt := range map[string]struct {
		table      crowdedTable
		stale, own int
	}{
		"live":                     {crowdedTable{client: "10.244.1.2", endpoint: livePod}, 2, 2},
		"deferred":                 {crowdedTable{client: "10.244.1.2", endpoint: leavingPod}, 2, 2},
		"another pod's stale ones": {crowdedTable{client: "10.244.1.2", endpoint: gonePod}, all, 2},
		"its own live ones":        {crowdedTable{client: "10.244.1.1", endpoint: livePod}, 2, all},
		"forged addresses":         {crowdedTable{endpoint: leavingPod}, 2, 2},
	} {
		t.Run(name, func(t *testing.T) {
			in := tt.table.inspector(t)
			for _, filter := range []struct {
				client string
				stale  bool
				want   int
			}{{"", false, all}, {"", true, tt.stale}, {sidecar.Addr().String(), false, tt.own}} {
				flows, omitted, err := in.Flows(t.Context(), filter.client, filter.stale)
				if err != nil || len(flows)+omitted != filter.want || len(flows) < min(filter.want, 10_000) || len(flows) > 15_000 {
					t.Errorf("%+v: %d flows are listed and %d omitted, error %v", filter, len(flows), omitted, err)
				}
				if !slices.ContainsFunc(flows, func(f Flow) bool { return f.Client == sidecar.String() }) {
					t.Errorf("%+v: the pinned client is missing", filter)
				}
			}
		})
	}
}

func TestStatusInCrowdedTable(t *testing.T) {
	for name, tt := range map[string]struct {
		table        crowdedTable
		probes       []netip.AddrPort
		pinned, live int
	}{
		"live":                     {crowdedTable{client: "10.244.1.2", endpoint: livePod}, nil, 1, crowdSize},
		"deferred":                 {crowdedTable{client: "10.244.1.2", endpoint: leavingPod}, nil, 1, 0},
		"another pod's stale ones": {crowdedTable{client: "10.244.1.2", endpoint: gonePod}, nil, 2, 0},
		"its own finished lookups": {crowdedTable{client: "10.244.1.1", endpoint: gonePod, seenReply: true}, nil, 1, 0},
		"forged addresses":         {crowdedTable{endpoint: livePod}, nil, 1, crowdSize},
		"a probe's flow":           {crowdedTable{client: "10.244.1.1", endpoint: gonePod}, []netip.AddrPort{sidecar}, 1, 0},
	} {
		t.Run(name, func(t *testing.T) {
			in := tt.table.inspector(t)
			s := &status.Status{DNSPods: []status.DNSPod{{Name: livePod.String(), Address: livePod.String()}}}
			in.addGuard(s, in.State(), in.State().dumpOnce(t.Context()), tt.probes)

			want := status.Pinned{Client: sidecar.Addr().String(), Endpoint: gonePod.String()}
			if len(s.Pinned) != tt.pinned || !slices.Contains(s.Pinned, want) {
				t.Errorf("got %d pinned clients, want %d that include %v", len(s.Pinned), tt.pinned, want)
			}
			if pod := s.DNSPods[0]; pod.Flows != tt.live || pod.Waiting != tt.live {
				t.Errorf("the live pod has %d flows and %d waiting, want %d of each", pod.Flows, pod.Waiting, tt.live)
			}
			if len(s.Misrouted) != len(tt.probes) {
				t.Errorf("got the misrouted endpoints %v, want %d", s.Misrouted, len(tt.probes))
			}
		})
	}
}
