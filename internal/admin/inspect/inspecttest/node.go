//go:build linux

// Package inspecttest provides an [inspect.Inspector] over real components, for tests without root.
// Its DNS pods listen on loopback, and its conntrack table is a fake.
package inspecttest

import (
	"log/slog"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
	"github.com/dnsguard/dnsguard/internal/admin/inspect"
	"github.com/dnsguard/dnsguard/internal/admin/purgelog"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/search"
	"github.com/dnsguard/dnsguard/resolver/server"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// The pods of a [Node].
const (
	Client     = "shop/cart-0" // of the workload shop/cart; it has a flow to each DNS pod
	ClientAddr = "10.244.0.7"
	HealthyPod = "kube-system/coredns-a" // the only upstream; it answers with 192.0.2.1
	FailingPod = "kube-system/coredns-b" // it returns SERVFAIL
)

// Node is a daemon without interception. Its DNS Service does not respond, as if kube-proxy were broken.
type Node struct {
	*inspect.Inspector
	Conditions *finding.Conditions
}

// New returns a node with the default configuration, which is stopped when the test ends.
func New(t testing.TB) *Node {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	log, client, service := slog.New(slog.DiscardHandler), netip.MustParseAddr(ClientAddr), []netip.Addr{netip.MustParseAddr("127.0.96.10")}
	healthy, failing := dnsPod(t, dns.RcodeSuccess), dnsPod(t, dns.RcodeServerFailure)
	s := &inspect.State{
		NodeName: "node1", Service: service, Search: new(resolver.Search), Health: health.New(health.Dialing(nil)),
		Cluster: &kube.State{
			Clients: map[netip.Addr]kube.Client{client: {Namespace: "shop", Name: "cart-0", Workload: "cart"}},
			DNS:     &kube.DNSService{ClusterIPs: service, EndpointsCurrent: true},
		},
	}
	t.Cleanup(s.Health.Close)

	table, port := new(ctguardtest.Table), ctguard.Port{Port: 53}
	for pod, addr := range map[string]netip.AddrPort{HealthyPod: healthy, FailingPod: failing} {
		s.Cluster.DNS.Endpoints = append(s.Cluster.DNS.Endpoints, kube.Endpoint{Addr: addr, Pod: pod, Serving: true})
		port.Endpoints = append(port.Endpoints, ctguard.Endpoint{Addr: addr, Pod: pod, Serving: true})
		from := netip.AddrPortFrom(client, addr.Port())
		table.Set(ctguard.Flow{
			Proto: unix.IPPROTO_UDP, SeenReply: true, Remaining: 30 * time.Second,
			Orig: ctguard.Tuple{Src: from, Dst: netip.AddrPortFrom(service[0], 53)}, Reply: ctguard.Tuple{Src: addr, Dst: from},
		})
	}
	s.Cluster.Guard = &ctguard.Snapshot{Services: []ctguard.Service{{Name: "kube-system/kube-dns", Addrs: service, Ports: []ctguard.Port{port}}}}

	var err error
	s.Config, err = config.Parse("", nil, nil)
	check(err)
	s.Guard, err = ctguard.New(ctguard.Config{Table: table})
	check(err)
	s.Guard.Update(s.Cluster.Guard)
	upstreams := upstream.Config{Routes: []upstream.Route{{Zones: []string{"."}, Servers: []netip.AddrPort{healthy}}}}
	s.Health.Watch(upstreams)
	s.Forwarder, err = upstream.New(upstreams, s.Health)
	check(err)
	t.Cleanup(s.Forwarder.Close)
	s.Cache, err = cache.New(8 << 20)
	check(err)
	s.Search.Policy, err = search.New(search.Config{ClusterDomain: s.Config.ClusterDomain})
	check(err)
	s.Resolver, err = resolver.New(s.Cache, resolver.Settings{
		Forwarder: s.Forwarder, Search: s.Search, CachePolicy: cache.Fixed(cache.TTLPolicy{Positive: time.Hour}),
		StaleAfter: time.Second, Limits: resolver.Limits{InFlight: 10, InFlightPerClient: 10},
	})
	check(err)
	s.Server = server.New(s.Resolver, server.Config{})

	n := &Node{Conditions: finding.NewConditions(log)}
	n.Inspector = inspect.New(inspect.Options{
		Version: "test", Conditions: n.Conditions, Purges: purgelog.New(log), QueryLog: log.Handler(), OnUnanswered: func() {},
	})
	n.Publish(s)
	return n
}

// Change publishes a copy of the state and of its configuration, after edit has modified it.
func (n *Node) Change(edit func(*inspect.State)) {
	s := *n.State()
	s.Config = new(*s.Config)
	edit(&s)
	n.Publish(&s)
}

// Respond records that [Client] got a response for example.org. from the upstream, after 20 ms.
func (n *Node) Respond(rcode uint16) {
	n.Observe(resolver.Event{
		Client: netip.MustParseAddr(ClientAddr), Name: []byte("\x07example\x03org\x00"), Type: dns.TypeA,
		Rcode: rcode, Source: resolver.SourceUpstream, Latency: 20 * time.Millisecond,
	})
}

func dnsPod(t testing.TB, rcode int) netip.AddrPort {
	t.Helper()
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	go func() { // until conn is closed
		_ = dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
			m := new(dns.Msg).SetRcode(q, rcode)
			if name := q.Question[0]; rcode == dns.RcodeSuccess && name.Qtype == dns.TypeA {
				m.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: name.Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 300}, A: net.IPv4(192, 0, 2, 1)}}
			}
			_ = w.WriteMsg(m)
		}))
	}()
	return netip.MustParseAddrPort(conn.LocalAddr().String())
}
