//go:build linux

package settings

import (
	"net/netip"
	"slices"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/freshness"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// MovedNames matches the names that two configurations forward to different servers.
func MovedNames(old, next upstream.Config) func(name string) bool {
	before := serversByZone(old)
	after := serversByZone(next)
	return func(name string) bool {
		a, _ := before.Match([]byte(name))
		b, _ := after.Match([]byte(name))
		return !slices.Equal(a, b)
	}
}

// serversByZone counts the DNS Service as one server, whatever its addresses are. It omits the
// fallbacks after it, whose answers are not cached.
func serversByZone(c upstream.Config) dnswire.Zones[[]netip.AddrPort] {
	isService := func(s netip.AddrPort) bool { return slices.Contains(c.Service.Addrs, s) }
	zones := dnswire.Zones[[]netip.AddrPort]{}
	for _, r := range c.Routes {
		servers := slices.Clone(r.Servers)
		if i := slices.IndexFunc(servers, isService); i >= 0 {
			servers = append(servers[:i], netip.AddrPort{}) // the zero address stands for the Service
		}
		servers = slices.Compact(servers)
		for _, zone := range r.Zones {
			_ = zones.Add(zone, servers) // already validated
		}
	}
	return zones
}

// ClusterNames matches the names that are in a cluster zone under either of two settings.
func ClusterNames(old, next freshness.Zones) func(name string) bool {
	return func(name string) bool {
		a, _ := old.Match([]byte(name))
		b, _ := next.Match([]byte(name))
		return a != "" || b != ""
	}
}
