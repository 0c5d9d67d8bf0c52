//go:build linux

package settings

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
)

func TestLinkLocalAddrs(t *testing.T) {
	v4, v6 := netip.MustParseAddr("192.0.2.10"), netip.MustParseAddr("2001:db8::a")
	for name, tt := range map[string]struct {
		mode         config.InterceptMode
		clusterIPs   []netip.Addr
		listen, want string
	}{
		"not listed yet":         {config.InterceptClusterIP, nil, "169.254.20.10", "[169.254.20.10]"},
		"IPv4":                   {config.InterceptClusterIP, []netip.Addr{v4}, "169.254.20.10", "[169.254.20.10]"},
		"dual-stack":             {config.InterceptClusterIP, []netip.Addr{v6, v4}, "169.254.20.10", "[169.254.20.10]"},
		"IPv6":                   {config.InterceptClusterIP, []netip.Addr{v6}, "169.254.20.10", "[]"},
		"IPv6, observing":        {config.InterceptObserve, []netip.Addr{v6}, "169.254.20.10", "[]"},
		"IPv6, link-local alone": {config.InterceptLinkLocal, []netip.Addr{v6}, "169.254.20.10", "[169.254.20.10]"},
		"IPv6, not the default":  {config.InterceptClusterIP, []netip.Addr{v6}, "169.254.25.10", "[169.254.25.10]"},
	} {
		cfg := config.Default()
		cfg.Intercept.Mode, cfg.Listen = tt.mode, []netip.AddrPort{netip.MustParseAddrPort(tt.listen + ":53")}
		if got := fmt.Sprint(linkLocalAddrs(cfg, tt.clusterIPs)); got != tt.want {
			t.Errorf("%s: got %s, want %s", name, got, tt.want)
		}
	}
}

func TestNoEndpoints(t *testing.T) {
	for name, tt := range map[string]struct {
		dns  *kube.DNSService
		want bool
	}{
		"not listed yet": {nil, false},
		"failing watch":  {&kube.DNSService{}, false},
		"none":           {&kube.DNSService{EndpointsCurrent: true}, true},
		"none serving":   {&kube.DNSService{EndpointsCurrent: true, Endpoints: []kube.Endpoint{{}}}, true},
		"one serving":    {&kube.DNSService{EndpointsCurrent: true, Endpoints: []kube.Endpoint{{Serving: true}}}, false},
	} {
		s := &Settings{Config: config.Default(), Cluster: &kube.State{DNS: tt.dns}}
		if got := interceptSettings(s).NoEndpoints; got != tt.want {
			t.Errorf("%s: got %t, want %t", name, got, tt.want)
		}
	}
}

func TestDeletedServiceHasNoEndpoints(t *testing.T) {
	last := &kube.DNSService{EndpointsCurrent: true, Endpoints: []kube.Endpoint{{Serving: true}}}
	s := &Settings{Config: config.Default(), Cluster: &kube.State{DNS: last, DNSMissing: true}}
	if !interceptSettings(s).NoEndpoints {
		t.Error("its last endpoints still count")
	}
}
