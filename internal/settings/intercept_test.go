//go:build linux

package settings

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/dnsguard/dnsguard/internal/config"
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
