//go:build linux

package agent

import (
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/internal/settings"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/cache"
)

// A change to resolv.conf during an outage must not make the DNS Service look healthy.
func TestNewForwarderWhileDown(t *testing.T) {
	const clusterIP = "127.99.99.99"
	hostenv.RequireNoDNS(t, netip.MustParseAddr(clusterIP))
	t.Setenv("KUBE_DNS_SERVICE_HOST", clusterIP)
	resolvConf := filepath.Join(t.TempDir(), "resolv.conf")
	writeFile(t, resolvConf, "nameserver 127.99.99.1\n")
	a := startedWithAPI(t, "https://127.0.0.1:1", fmt.Sprintf("{zones: [corp.example], servers: [%q]}", resolvConf))
	eventually(t, "the Service to be down", func() bool { return a.forwarder.Down([]byte{0}) })

	before := a.forwarder
	writeFile(t, resolvConf, "nameserver 127.99.99.2\n")
	a.pollHost()
	if a.forwarder == before {
		t.Fatal("no new forwarder")
	}
	if !a.forwarder.Down([]byte{0}) {
		t.Error("the Service is considered healthy")
	}
}

func TestOffSwitchAfterRejectedFile(t *testing.T) {
	const clusterIP = "127.99.99.99"
	t.Setenv("KUBE_DNS_SERVICE_HOST", clusterIP)
	resolvConf := filepath.Join(t.TempDir(), "resolv.conf")
	writeFile(t, resolvConf, "nameserver 127.99.99.1\n")
	a := startedWithAPI(t, "https://127.0.0.1:1", fmt.Sprintf("{zones: [corp.example], servers: [%q]}", resolvConf))
	before := a.forwarder

	writeFile(t, resolvConf, "nameserver "+clusterIP+"\n")
	off := &kube.DNSService{ClusterIPs: []netip.Addr{netip.MustParseAddr(clusterIP)}, Intercept: "false"}
	if err := a.handleCluster(&kube.State{Listed: true, DNS: off}); err != nil {
		t.Fatal(err)
	}
	if a.settings.Cluster.DNS != off {
		t.Error("the off switch is not applied")
	}
	if a.forwarder != before {
		t.Errorf("the routes have changed to %v", a.settings.Upstream.Routes)
	}
	a.pollHost()
	if !a.conditions.Has(finding.HostChangeRejected) {
		t.Error("the file is not reported")
	}
}

// serveAAAA starts a server that gives every name an IPv6 address, and returns a configuration that
// uses it.
func serveAAAA(t *testing.T) string {
	t.Helper()
	conn, err := (&net.ListenConfig{}).ListenPacket(t.Context(), "udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &dns.Server{PacketConn: conn, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		m.Answer = []dns.RR{&dns.AAAA{
			Hdr:  dns.RR_Header{Name: q.Question[0].Name, Rrtype: dns.TypeAAAA, Class: dns.ClassINET, Ttl: 300},
			AAAA: net.ParseIP("2001:db8::1"),
		}}
		_ = w.WriteMsg(m)
	})}
	ended := make(chan error, 1)
	go func() { ended <- server.ActivateAndServe() }()
	t.Cleanup(func() {
		_ = conn.Close() // unlike Shutdown, this also stops a server that has yet to start
		<-ended
	})
	return fmt.Sprintf(`upstreams: [{servers: ['%v']}]
kubernetes: {source: none}
intercept: {mode: none}
`, conn.LocalAddr())
}

// Answers from a previous upstream are no longer fresh, but are served stale if the new one fails.
func TestNewUpstreamKeepsStaleAnswers(t *testing.T) {
	a := started(t, serveAAAA(t))
	explain := func() resolver.ExplainedState {
		x, err := a.resolver.Explain(t.Context(), "www.example.com.", "AAAA", netip.Addr{}, "")
		if err != nil {
			t.Fatal(err)
		}
		return x.Steps[0].States[0]
	}
	explain()
	next, err := settings.Build(parse(t, standalone), new(kube.State), a.settings.Host) // its upstream is a closed port
	if err != nil {
		t.Fatal(err)
	}
	if err := a.apply(next); err != nil {
		t.Fatal(err)
	}
	if got := explain(); got.State != "data" || got.Cached {
		t.Errorf("got %+v, want a stale answer", got)
	}
}

// Departed pods must not keep their shares of the cache's reserve.
func TestQuietPodKeepsAnswersThroughChurn(t *testing.T) {
	const namesPerPod = 30
	a := started(t, standalone+"\ncache: {size: 1Mi}")
	addr := func(pod int) netip.Addr { return netip.AddrFrom4([4]byte{10, 244, byte(pod >> 8), byte(pod)}) }
	key := func(pod, name int) []byte {
		return cache.AppendKey(nil, fmt.Appendf(nil, "\x08%04d%04d\x00", pod, name), dns.TypeA, dns.ClassINET, false, false)
	}
	policy := cache.Fixed(cache.TTLPolicy{Positive: time.Hour, Negative: time.Hour})

	for pod := range 300 { // the first one stays
		if err := a.applyCluster(&kube.State{Clients: map[netip.Addr]kube.Client{addr(0): {}, addr(pod): {}}}); err != nil {
			t.Fatal(err)
		}
		for name := range namesPerPod {
			query := new(dns.Msg).SetQuestion(fmt.Sprintf("%04d%04d.", pod, name), dns.TypeA)
			nxdomain := new(dns.Msg).SetRcode(query, dns.RcodeNameError)
			a.cache.Put(addr(pod), key(pod, name), nxdomain, 0, policy)
		}
	}
	for name := range namesPerPod {
		if _, kind := a.cache.Peek(key(0, name), 0); kind != cache.Negative {
			t.Fatalf("name %d is a %v", name, kind)
		}
	}
}
