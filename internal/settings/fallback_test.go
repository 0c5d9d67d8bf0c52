//go:build linux

package settings

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/internal/kube"
)

const forwarding = ". {\nkubernetes cluster.local\nforward . /etc/resolv.conf\n}\n"

// withFallback returns the settings for a node whose resolv.conf is listed after the DNS Service.
func withFallback(t *testing.T, service, corefile, resolvConf string) *Settings {
	t.Helper()
	upstreams := "upstreams: [{servers: [service, " + writeFile(t, resolvConf) + "]}]\n"
	cfg := parse(t, "listen: [169.254.20.10]\nintercept: {mode: cluster-ip}\n"+upstreams)
	h := ReadHost(cfg, Host{})
	h.envClusterIP = service
	h.coreDNS = withCorefile(t, corefile)
	s, err := Build(cfg, new(kube.State), h)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestFallback(t *testing.T) {
	const usable, loops = "nameserver 192.0.2.1\n", "nameserver 169.254.20.10\nnameserver 10.96.0.10\n"
	for name, tt := range map[string]struct {
		corefile, resolvConf, warning string
		allowed                       bool
	}{
		"usable":                {forwarding, usable, "", true},
		"after dnsguard":        {forwarding, loops + usable, "", true},
		"only dnsguard":         {forwarding, "nameserver 169.254.20.10\n", "no nameserver other than", true},
		"dnsguard and kube-dns": {forwarding, loops, "no nameserver other than", true},
		"stub zone":             {forwarding + "org {\nforward . 192.0.2.2\n}", usable, "", false},
		"no Corefile":           {"", usable, "Corefile is not mounted", false},
		"malformed Corefile":    {". {", usable, "cannot be read", false},
		"unknown plugin":        {". {\nwhoami\n}", usable, "Corefile:2: whoami", false},
	} {
		t.Run(name, func(t *testing.T) {
			s := withFallback(t, "10.96.0.10", tt.corefile, tt.resolvConf)
			if got := s.FallbackWarning(); !strings.Contains(got, tt.warning) || tt.warning == "" && got != "" {
				t.Errorf("warning = %q, want %q", got, tt.warning)
			}
			if got := s.FallbackAllowed()([]byte("\x07example\x03org\x00")); got != tt.allowed {
				t.Errorf("example.org is allowed = %t", got)
			}
			if routes := fmt.Sprint(s.Upstream.Routes); strings.Contains(routes, "169.254.20.10") {
				t.Errorf("routes lead to dnsguard: %s", routes)
			}
		})
	}
	s, err := Build(parse(t, "upstreams: [{servers: [192.0.2.1, service]}]"), new(kube.State), Host{})
	if err != nil || s.FallbackWarning() != "" {
		t.Errorf("without a fallback: warning %q, error %v", s.FallbackWarning(), err)
	}
}

// Without the Service before it, a fallback would get every name, and its answers would be cached.
func TestFallbackWaitsForTheService(t *testing.T) {
	if routes := withFallback(t, "", forwarding, "nameserver 192.0.2.1\n").Upstream.Routes; len(routes) > 0 {
		t.Errorf("routes = %v, want none", routes)
	}
}

func TestFallbackMovesNoNames(t *testing.T) {
	old := withFallback(t, "10.96.0.10", forwarding, "nameserver 192.0.2.1\n").Upstream
	next := withFallback(t, "10.96.0.10", forwarding, "nameserver 192.0.2.2\n").Upstream
	if last := next.Routes[0].Servers[1]; last != netip.MustParseAddrPort("192.0.2.2:53") {
		t.Fatalf("the fallback is %v", last)
	}
	if MovedNames(old, next)("\x07example\x03org\x00") {
		t.Error("a new fallback flushes the cache")
	}
}
