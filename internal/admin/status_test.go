package admin

import (
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/internal/status"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// Only a flow to a removed endpoint counts as pinned, not an idle one to a terminating pod, which
// the guard deletes in every rollout.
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
	srv, now := newTestServer(), &State{Cluster: new(kube.State)}
	var err error
	if now.Guard, err = ctguard.New(ctguard.Config{Table: table}); err != nil {
		t.Fatal(err)
	}
	now.Guard.Update(&ctguard.Snapshot{Services: []ctguard.Service{{
		Name: "kube-system/kube-dns", Addrs: []netip.Addr{vip.Addr()},
		Ports: []ctguard.Port{{Port: 53, Endpoints: []ctguard.Endpoint{{Addr: terminating, Serving: true, Terminating: true}, {Addr: next, Serving: true}}}},
	}}})
	flows, err := now.Guard.Flows(t.Context())
	if err != nil || len(flows) != 2 {
		t.Fatal(flows, err)
	}
	for _, f := range flows {
		srv.Purges.Record(ctguard.Purge{Decision: f})
	}
	s := new(status.Status)
	srv.addGuard(t.Context(), s, now)
	for i := range s.Pinned {
		s.Pinned[i].Purged = time.Time{}
	}
	pinned := status.Pinned{Client: client.Addr().String(), Endpoint: gone.String()}
	if diff := cmp.Diff([]status.Pinned{pinned, pinned}, s.Pinned); diff != "" { // in the table, and purged
		t.Error(diff)
	}
}

func TestEndpointNamesAreBounded(t *testing.T) {
	srv, stable := newTestServer(), ctguard.Endpoint{Addr: netip.MustParseAddrPort("[fd00::1]:53"), Pod: "kube-system/stable"}
	addr := stable.Addr.Addr()
	for range 2 * keptEndpoints {
		addr = addr.Next()
		port := ctguard.Port{Endpoints: []ctguard.Endpoint{stable, {Addr: netip.AddrPortFrom(addr, 53), Pod: "kube-system/new"}}}
		snapshot := &ctguard.Snapshot{Services: []ctguard.Service{{Ports: []ctguard.Port{port}}}}
		srv.Publish(&State{Config: new(config.Config), Cluster: &kube.State{Guard: snapshot}})
	}
	removed := srv.endpointName(netip.AddrPortFrom(addr.Prev(), 53))
	if n, oldest := srv.dnsPods.Len(), srv.endpointName(stable.Addr); n > keptEndpoints || oldest != stable.Pod || removed != "kube-system/new" {
		t.Errorf("%d names; the oldest endpoint is %s, the last removed one %s", n, oldest, removed)
	}
}

// An upstream that answers only over TCP is worth a notice, but is not an outage.
func TestStatusTCPOnly(t *testing.T) {
	l, err := listenHTTP(t.Context(), "127.0.0.1:0")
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
	var s status.Status
	for deadline := time.Now().Add(20 * time.Second); s.Severity != status.Notice; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("severity %d: %s", s.Severity, s.Diagnosis)
		}
		s = status.Status{}
		(&State{Forwarder: f, Health: monitor}).addUpstreams(&s)
		s.Diagnose()
	}
}
