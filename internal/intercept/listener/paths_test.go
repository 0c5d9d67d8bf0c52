//go:build linux

package listener

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/dnsguard/dnsguard/iptables"
)

func TestListenerPaths(t *testing.T) {
	addr, prefix := netip.MustParseAddr, netip.MustParsePrefix
	for name, tt := range map[string]struct {
		settings       Settings
		hasDatapath    bool
		paths, exclude string
	}{
		"cluster-ip": {
			Settings{InterceptClusterIPs: true},
			true,
			"[host-network queries to 169.254.20.10 pods' TCP queries over IPv4 host-network queries to 10.96.0.10 " +
				"host-network queries to fd00::a pods' TCP queries over IPv6]", "[172.30.0.2/32]",
		},
		"link-local": {
			Settings{CheckAccess: true},
			true,
			"[host-network queries to 169.254.20.10 pods' TCP queries over IPv4]", "[172.30.0.2/32]",
		},
		"pods are not served unchecked when eBPF fails": {
			Settings{CheckAccess: true}, false, "[host-network queries to 169.254.20.10]", "[172.30.0.2/32]",
		},
		"link-local without the access check": {
			Settings{},
			false,
			"[host-network queries to 169.254.20.10 pods' queries to 169.254.20.10]", "[10.244.0.4/32 172.30.0.2/32]",
		},
		"rules only": {Settings{InterceptClusterIPs: true, RulesOnly: true}, false, "[]", "[172.30.0.2/32]"},
	} {
		t.Run(name, func(t *testing.T) {
			s := tt.settings
			s.Rules = iptables.Config{Addresses: []netip.Addr{addr("169.254.20.10")}, ClusterIPs: []netip.Addr{addr("10.96.0.10"), addr("fd00::a")}}
			s.Exclude = []netip.Prefix{prefix("172.30.0.2/32"), prefix("10.244.0.4/32")}
			s.Pods = map[netip.Addr]bool{addr("10.244.0.4"): true}
			if got := fmt.Sprint(s.paths(tt.hasDatapath)); got != tt.paths {
				t.Errorf("paths = %s, want %s", got, tt.paths)
			}
			if got := fmt.Sprint(s.healthyRules().Listener.Exclude); got != tt.exclude {
				t.Errorf("excluded by the rules: %s, want %s", got, tt.exclude)
			}
		})
	}
}

func TestSNATRangeCollisions(t *testing.T) {
	for route, want := range map[string]bool{
		"0.0.0.0/0":          false,
		"128.0.0.0/1":        false, // half of a VPN's default route
		"169.254.0.0/16":     false,
		"169.254.169.254/32": false,
		"169.254.128.0/17":   true,
		"169.254.208.0/20":   true,
		"169.254.223.255/32": true,
	} {
		if got := collides(netip.MustParsePrefix("169.254.208.0/20"), netip.MustParsePrefix(route)); got != want {
			t.Errorf("collides with %s = %v, want %v", route, got, want)
		}
	}
}

// The rules leave single pods to the datapath, but a range can also contain host-network clients.
func TestExcludedRangeStartingAtPod(t *testing.T) {
	excluded := netip.MustParsePrefix("10.0.0.4/30")
	s := Settings{CheckAccess: true, Exclude: []netip.Prefix{excluded}, Pods: map[netip.Addr]bool{excluded.Addr(): true}}
	s.Rules.Addresses = []netip.Addr{netip.MustParseAddr("169.254.20.10")}
	if got := s.healthyRules().Listener.Exclude; len(got) != 1 || got[0] != excluded {
		t.Errorf("excluded by the rules: %v, want %v", got, excluded)
	}
}
