package agent

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// TestKeysOfRestart: what a reload changes, and the names of all others.
func TestKeysOfRestart(t *testing.T) {
	for name, tt := range map[string]struct {
		text string
		want []string
	}{
		"nothing": {"", nil},
		"what a reload changes": {
			`
upstreams: [{servers: [192.0.2.1]}]
timeouts: {total: 1600ms}
budget: {retry: 5}
cache: {prefetch: false, zones: {".": {positive: 1s}}}
search: {lookahead: false}
aaaa: nodata
limits: {inFlight: 4000}
intercept: {exclude: [10.0.0.0/8]}
log: {level: debug}
`, nil,
		},
		"what it does not": {
			`
listen: [169.254.20.11]
control: /run/a.sock
http: ""
clusterDomain: k8s.example
kubernetes: {dnsService: dns/coredns}
intercept: {mode: link-local, zone: 7}
cache: {size: 8Mi, prefetch: false}
guard: {dryRun: true}
log: {format: json}
`, []string{"listen", "control", "http", "clusterDomain", "kubernetes.dnsService", "intercept.mode", "intercept.zone", "cache.size", "guard.services", "guard.dryRun", "log.format"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			if diff := cmp.Diff(tt.want, keysOfRestart(parse(t, ""), parse(t, tt.text))); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// TestReloadWhileDown: that nobody answers is not forgotten with the upstreams' settings. The tap
// would end the proofs of all clients, who live on what is known.
func TestReloadWhileDown(t *testing.T) {
	t.Setenv("KUBE_DNS_SERVICE_HOST", "127.99.99.99")
	const text = "kubernetes: {source: file, file: /none}\nintercept: {mode: none}\nguard: {enabled: false}\n"
	a := started(t, text)
	eventually(t, "the Service to be down", func() bool {
		_, _ = a.forwarder.Exchange(t.Context(), upstream.Query{Name: []byte{0}, Type: 2, Class: 1})
		a.down = a.serviceDown()
		return a.down
	})
	next := parse(t, text+"timeouts: {total: 1600ms}\n")
	next.Listen = nil
	before := a.forwarder
	if err := a.useConfig(next); err != nil || a.forwarder == before {
		t.Fatalf("no new forwarder: %v", err)
	}
	if !a.serviceDown() {
		t.Error("the Service is believed to answer")
	}
}

// TestReloadAAAA: what was answered by another setting of aaaa is not answered any more, and names of
// the cluster stay cached.
func TestReloadAAAA(t *testing.T) {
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
	text := fmt.Sprintf("upstreams: [{servers: ['%v']}]\nkubernetes: {source: none}\nintercept: {mode: none}\n", conn.LocalAddr())
	a := started(t, text)
	for i, tt := range []struct{ aaaa, outside string }{{"pass", "data"}, {"nodata", "NODATA"}, {"pass", "data"}} {
		next := parse(t, text+"aaaa: "+tt.aaaa+"\n")
		next.Listen = nil
		if err := a.useConfig(next); err != nil {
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

// TestReloadRefuses: a configuration that waits for a restart, and with which no process would
// start, is refused at once.
func TestReloadRefuses(t *testing.T) {
	a := started(t, alone)
	a.options.Load = func() (*config.Config, error) {
		return parse(t, "intercept: {mode: cluster-ip}\nlisten: [169.254.20.10, 169.254.20.11]\n"), nil
	}
	a.reload()
	if _, warnings := a.conditions.Get(); !strings.Contains(strings.Join(warnings, "\n"), "refused, an older one is in use: listen: 169.254.20.10 and 169.254.20.11") {
		t.Errorf("warnings %q", warnings)
	}
}

// TestReloadTriesAgain: a configuration that is right, and refused for a reason that passes, is in use
// later. It counts as refused once.
func TestReloadTriesAgain(t *testing.T) {
	a := started(t, alone)
	file := writeFile(t, "")
	a.options.Load = func() (*config.Config, error) {
		cfg := parse(t, strings.Replace(alone, "127.0.0.1:9", file, 1))
		cfg.Listen = nil
		return cfg, nil
	}
	a.reload()
	a.takeFiles()
	if _, warnings := a.conditions.Get(); a.reloads.Failed != 1 || !strings.Contains(strings.Join(warnings, "\n"), "no nameservers in "+file) {
		t.Errorf("%d refusals, warnings %q", a.reloads.Failed, warnings)
	}
	if err := os.WriteFile(file, []byte("nameserver 192.0.2.1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	a.takeFiles()
	if _, warnings := a.conditions.Get(); a.reloads.Succeeded != 1 || strings.Contains(strings.Join(warnings, "\n"), "config") {
		t.Errorf("%d reloads, warnings %q", a.reloads.Succeeded, warnings)
	}
}

// TestCheckFile: whether a file has nameservers is no matter of the configuration.
func TestCheckFile(t *testing.T) {
	if err := Check(parse(t, "upstreams: [{servers: [/run/another/machine/resolv.conf]}]\n")); err != nil {
		t.Error(err)
	}
}
