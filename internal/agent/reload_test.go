//go:build linux

package agent

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/resolver"
)

// A reload during an outage must not make the DNS Service look healthy.
func TestReloadWhileDown(t *testing.T) {
	t.Setenv("KUBE_DNS_SERVICE_HOST", "127.99.99.99")
	const text = "kubernetes: {source: file, file: /none}\nintercept: {mode: none}\nguard: {enabled: false}\n"
	a := started(t, text)
	eventually(t, "the Service to be down", func() bool { return a.forwarder.Down([]byte{0}) })
	next := parse(t, text+"timeouts: {total: 1600ms}\n")
	next.Listen = nil
	before := a.forwarder
	if err := a.applyConfig(next); err != nil || a.forwarder == before {
		t.Fatalf("no new forwarder: %v", err)
	}
	if !a.forwarder.Down([]byte{0}) {
		t.Error("the Service is considered healthy")
	}
}

// serveAAAA starts a server that gives every name an IPv6 address, and returns a configuration that uses it.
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
		_ = server.Shutdown()
		<-ended
	})
	return fmt.Sprintf("upstreams: [{servers: ['%v']}]\nkubernetes: {source: none}\nintercept: {mode: none}\n", conn.LocalAddr())
}

// Answers from the previous upstream are not fresh after a reload, but still stand in if the new one fails.
func TestReloadKeepsStaleAnswers(t *testing.T) {
	a := started(t, serveAAAA(t))
	explain := func() resolver.ExplainedState {
		x, err := a.resolver.Explain(t.Context(), "www.example.com.", "AAAA", netip.Addr{}, "")
		if err != nil {
			t.Fatal(err)
		}
		return x.Steps[0].States[0]
	}
	explain()
	next := parse(t, standalone) // its upstream is a closed port
	next.Listen = nil
	if err := a.applyConfig(next); err != nil {
		t.Fatal(err)
	}
	if got := explain(); got.State != "data" || got.Cached {
		t.Errorf("got %+v, want a stale answer", got)
	}
}

// Changing aaaa expires external names and keeps cluster names fresh.
func TestReloadAAAA(t *testing.T) {
	text := serveAAAA(t)
	a := started(t, text)
	for i, tt := range []struct{ aaaa, outside string }{{"pass", "data"}, {"nodata", "NODATA"}, {"pass", "data"}} {
		next := parse(t, text+"aaaa: "+tt.aaaa+"\n")
		next.Listen = nil
		if err := a.applyConfig(next); err != nil {
			t.Fatal(err)
		}
		for name, want := range map[string]resolver.ExplainedState{
			"www.example.com.":           {State: tt.outside},
			"db.shop.svc.cluster.local.": {State: "data", Cached: i > 0},
		} {
			x, err := a.resolver.Explain(t.Context(), name, "AAAA", netip.Addr{}, "")
			if err != nil {
				t.Fatal(err)
			}
			if got := x.Steps[0].States[0]; got.State != want.State || got.Cached != want.Cached {
				t.Errorf("aaaa: %s: %s has %s, cached %v; want %s, %v", tt.aaaa, name, got.State, got.Cached, want.State, want.Cached)
			}
		}
	}
}

// A configuration that would fail at the next restart is rejected immediately.
func TestReloadRejected(t *testing.T) {
	a := started(t, standalone)
	a.options.Load = func() (*config.Config, error) {
		return parse(t, "intercept: {mode: cluster-ip}\nlisten: [169.254.20.10, 169.254.20.11]\n"), nil
	}
	a.reload()
	if warnings, _ := a.conditions.Get(); !strings.Contains(fmt.Sprint(warnings), "rejected, the previous one is still in use: listen: 169.254.20.10 and 169.254.20.11") {
		t.Errorf("warnings %q", warnings)
	}
}

// A configuration that is rejected for a transient reason is applied later, and counts
// as one failure.
func TestReloadRetries(t *testing.T) {
	a := started(t, standalone)
	file := filepath.Join(t.TempDir(), "resolv.conf")
	a.options.Load = func() (*config.Config, error) {
		cfg := parse(t, strings.Replace(standalone, "127.0.0.1:9", file, 1))
		cfg.Listen = nil
		return cfg, nil
	}
	a.reload()
	a.pollHost()
	if warnings, _ := a.conditions.Get(); a.reloads.Failed != 1 || !strings.Contains(fmt.Sprint(warnings), "no nameservers in "+file) {
		t.Errorf("%d refusals, warnings %q", a.reloads.Failed, warnings)
	}
	if err := os.WriteFile(file, []byte("nameserver 192.0.2.1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	a.pollHost()
	if warnings, _ := a.conditions.Get(); a.reloads.Succeeded != 1 || strings.Contains(fmt.Sprint(warnings), "config") {
		t.Errorf("%d reloads, warnings %q", a.reloads.Succeeded, warnings)
	}
}
