package agent

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

func TestDomainProblem(t *testing.T) {
	for rcode, want := range map[int]string{
		dns.RcodeSuccess: "", dns.RcodeServerFailure: "", dns.RcodeNotImplemented: "",
		dns.RcodeNameError: "NXDOMAIN for the SOA of k8s.example", dns.RcodeRefused: "REFUSED for the SOA of k8s.example",
	} {
		if got := domainProblem("k8s.example", rcode); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("rcode %d: %q", rcode, got)
		}
	}
}

func TestEndpointRemoved(t *testing.T) {
	a, b := kube.Endpoint{Pod: "a", Serving: true}, kube.Endpoint{Pod: "b", Serving: true}
	terminating := kube.Endpoint{Pod: "b", Serving: true, Terminating: true}
	with := func(endpoints ...kube.Endpoint) *kube.DNSService { return &kube.DNSService{Endpoints: endpoints} }
	for name, tt := range map[string]struct {
		old, next *kube.DNSService
		want      bool
	}{
		"first list":  {nil, with(a), false},
		"added":       {with(a), with(a, b), false},
		"deleted":     {with(a, b), with(a), true},
		"not ready":   {with(a, b), with(a, kube.Endpoint{Pod: "b"}), true},
		"terminating": {with(a, b), with(a, terminating), true},
		"terminated":  {with(a, terminating), with(a), false},
	} {
		if got := endpointRemoved(tt.old, tt.next); got != tt.want {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
	}
}

func TestClusterZonesStayWithTheService(t *testing.T) {
	for upstreams, want := range map[string]string{
		"":                       "",
		"{servers: [192.0.2.1]}": "example.com",
		"{zones: [local, arpa], servers: [192.0.2.1]}":     "",
		"{zones: [cluster.local], servers: [192.0.2.1]}":   "db.pay.svc.cluster.local",
		"{zones: [10.in-addr.arpa], servers: [192.0.2.1]}": "1.0.96.10.in-addr.arpa",
	} {
		c, err := upstreamConfig(parse(t, "upstreams: ["+upstreams+"]"), []netip.Addr{netip.MustParseAddr("10.96.0.10")}, machine{})
		if err != nil {
			t.Fatal(err)
		}
		f, err := upstream.New(c)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"example.com", "db.pay.svc.cluster.local", "1.0.96.10.in-addr.arpa", "d.f.ip6.arpa"} {
			if got := f.ViaService(soaQuery(name).Name); got != (name != want) {
				t.Errorf("upstreams [%s]: ViaService(%s) = %v", upstreams, name, got)
			}
		}
		f.Close()
	}
}
