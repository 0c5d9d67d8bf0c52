//go:build linux

package settings

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
)

// buildAnnotated returns the settings for intercepting a DNS Service on a node with the given pods.
func buildAnnotated(t *testing.T, dns kube.DNSService, h Host, pods ...kube.Client) *Settings {
	t.Helper()
	cfg := config.Default()
	cfg.Intercept.Mode = config.InterceptClusterIP
	dns.ClusterIPs = []netip.Addr{netip.MustParseAddr("192.0.2.10")}
	cluster := &kube.State{DNS: &dns, Clients: map[netip.Addr]kube.Client{}}
	for i, pod := range pods {
		cluster.Clients[netip.AddrFrom4([4]byte{10, 244, 1, byte(i)})] = pod
	}
	s, err := Build(cfg, cluster, h)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestSwitchAndOverride(t *testing.T) {
	cacheable := withCorefile(t, ". {\nkubernetes cluster.local\n}")
	var (
		plain     = Host{coreDNS: cacheable}
		antrea    = Host{coreDNS: cacheable, antrea: true}
		acl       = Host{coreDNS: withCorefile(t, ". {\nacl {\nblock net 10.244.1.0/24\n}\n}")}
		unmounted = Host{}
	)
	type effects struct{ off, reinjectRefused, warnsSkipped, warnsUnmounted bool }
	for name, tt := range map[string]struct {
		host            Host
		intercept, skip kube.Switch
		want            effects
	}{
		"on":                  {plain, "true", "", effects{}},
		"off":                 {plain, "False", "", effects{off: true}},
		"misspelled":          {plain, "flase", "", effects{off: true}},
		"on, acl":             {acl, "true", "", effects{off: true}},
		"on, Antrea":          {antrea, "true", "", effects{off: true}},
		"on, unmounted":       {unmounted, "true", "", effects{warnsUnmounted: true}},
		"skipped":             {plain, "", "true", effects{reinjectRefused: true}},
		"skipped, acl":        {acl, "", "true", effects{reinjectRefused: true, warnsSkipped: true}},
		"skipped, Antrea":     {antrea, "", "true", effects{reinjectRefused: true, warnsSkipped: true}},
		"skipped, unmounted":  {unmounted, "", "true", effects{reinjectRefused: true}},
		"skipped, but off":    {acl, "0", "true", effects{off: true, reinjectRefused: true}},
		"misspelled override": {acl, "", "ture", effects{off: true}},
	} {
		t.Run(name, func(t *testing.T) {
			s := buildAnnotated(t, kube.DNSService{Intercept: tt.intercept, SkipSafetyChecks: tt.skip}, tt.host)
			missing, _ := s.CorefileWarnings()
			got := effects{
				off:             s.Intercept.Off != nil,
				reinjectRefused: s.Intercept.ReinjectRefused,
				warnsSkipped:    s.SkippedChecksWarning() != "",
				warnsUnmounted:  missing != "",
			}
			if got != tt.want {
				t.Errorf("got %+v, want %+v", got, tt.want)
			}
		})
	}
}

func TestAnnotationWarning(t *testing.T) {
	pod := func(name string, own, inherited kube.Switch) kube.Client {
		return kube.Client{Namespace: "shop", Name: name, Intercept: own, NamespaceIntercept: inherited}
	}
	for name, tt := range map[string]struct {
		dns  kube.DNSService
		pods []kube.Client
		want string
	}{
		"recognized": {dns: kube.DNSService{Intercept: "Off"}, pods: []kube.Client{pod("a", "yes", "0")}},
		"override": {
			dns:  kube.DNSService{SkipSafetyChecks: "all"},
			want: `Service kube-system/kube-dns has dnsguard.io/skip-safety-checks="all"`,
		},
		"a namespace is listed once": {
			pods: []kube.Client{pod("a", "", "x"), pod("b", "", "x")},
			want: `namespace shop has dnsguard.io/intercept="x"`,
		},
		"control characters": {
			pods: []kube.Client{pod("a", "\x1b\n", "")},
			want: `pod shop/a has dnsguard.io/intercept="\x1b\n"`,
		},
		"pods do not displace the Service": {
			dns:  kube.DNSService{Intercept: "x"},
			pods: []kube.Client{pod("a", "z", "y"), pod("b", "z", "y"), pod("c", "z", "y")},
			want: `Service kube-system/kube-dns has dnsguard.io/intercept="x", ` +
				`namespace shop has dnsguard.io/intercept="y", pod shop/a has dnsguard.io/intercept="z", and 2 more`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			warning := buildAnnotated(t, tt.dns, Host{}, tt.pods...).AnnotationWarning()
			_, detail, _ := strings.Cut(warning, ": ")
			if got, _, _ := strings.Cut(detail, "; "); got != tt.want {
				t.Errorf("got %q, want it to list %q", warning, tt.want)
			}
		})
	}
}
