package agent

import (
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
	"github.com/dnsguard/dnsguard/internal/status"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// TestStatusShared: many who ask at once wait no longer than one.
func TestStatusShared(t *testing.T) {
	a := started(t, alone)
	start := time.Now()
	var asking sync.WaitGroup
	for range 20 {
		asking.Go(func() { a.status() })
	}
	asking.Wait()
	if took := time.Since(start); took > 5*statusWindow {
		t.Errorf("it took %v", took)
	}
	if a.lookups.watched() {
		t.Error("look-ups are still watched")
	}
}

// TestStatusRollOut: a client is not pinned to a DNS pod that terminates, and whose flow is idle: the
// guard deletes that in every roll-out.
func TestStatusRollOut(t *testing.T) {
	vip, client := netip.MustParseAddrPort("10.96.0.10:53"), netip.MustParseAddrPort("10.244.1.1:4000")
	leaving, gone, next := netip.MustParseAddrPort("10.244.0.2:53"), netip.MustParseAddrPort("10.244.0.3:53"), netip.MustParseAddrPort("10.244.0.4:53")
	table := new(ctguardtest.Table)
	for _, endpoint := range []netip.AddrPort{leaving, gone} {
		table.Set(ctguard.Flow{
			Proto: unix.IPPROTO_UDP, Orig: ctguard.Tuple{Src: client, Dst: vip}, Reply: ctguard.Tuple{Src: endpoint, Dst: client},
			Remaining: 50 * time.Second, Assured: true,
		})
	}
	a := started(t, alone)
	var err error
	if a.guard, err = ctguard.New(ctguard.Config{Table: table}); err != nil {
		t.Fatal(err)
	}
	a.guard.Update(&ctguard.Snapshot{Services: []ctguard.Service{{
		Name: "kube-system/kube-dns", Addrs: []netip.Addr{vip.Addr()},
		Ports: []ctguard.Port{{Port: 53, Endpoints: []ctguard.Endpoint{{Addr: leaving, Serving: true, Terminating: true}, {Addr: next, Serving: true}}}},
	}}})
	flows, err := a.guard.Flows(t.Context())
	if err != nil || len(flows) != 2 {
		t.Fatal(flows, err)
	}
	for _, f := range flows {
		a.purges.add(ctguard.Purge{Decision: f})
	}
	s := new(status.Status)
	a.addFlows(t.Context(), s, a.published.Load())
	for i := range s.Pinned {
		s.Pinned[i].Freed = time.Time{}
	}
	pinned := status.Pinned{Client: client.Addr().String(), Endpoint: gone.String()}
	if diff := cmp.Diff([]status.Pinned{pinned, pinned}, s.Pinned); diff != "" { // it is, and it was
		t.Error(diff)
	}
}

// TestStatusTCPAlone: with UDP blocked, clients are served over TCP.
func TestStatusTCPAlone(t *testing.T) {
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &dns.Server{Listener: l, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) { _ = w.WriteMsg(new(dns.Msg).SetReply(q)) })}
	go func() { _ = server.ActivateAndServe() }()
	defer func() { _ = l.Close() }()
	a := started(t, strings.Replace(alone, "127.0.0.1:9", l.Addr().String(), 1))
	eventually(t, "a notice", func() bool {
		_, _ = a.forwarder.Exchange(t.Context(), upstream.Query{Name: []byte{0}, Type: 2, Class: 1})
		s := new(status.Status)
		a.addFacts(s, a.published.Load())
		return len(s.Down) == 1 && s.AnyUp
	})
}
