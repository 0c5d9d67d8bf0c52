package agent

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/freshness"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// withFreshness adds the rules that depend on the Service watch to the resolver's settings.
func (a *agent) withFreshness(s resolver.Settings) resolver.Settings {
	if tracker, configured := a.freshness, s.CachePolicy.TTL; tracker != nil {
		s.CachePolicy.TTL = func(name []byte) cache.TTLPolicy { return tracker.Limit(name, configured(name)) }
		s.IsExternalName = tracker.IsExternalName
	}
	return s
}

// serviceWatchWarning describes an error of the watch on all Services. It returns "" for nil.
func serviceWatchWarning(err error) string {
	if err == nil {
		return ""
	}
	text := fmt.Sprintf("cannot watch Services, so their names are cached for only %v: %v", freshness.ShortTTL, err)
	if kube.IsForbidden(err) {
		text += "; grant list and watch on services in dnsguard's ClusterRole"
	}
	return text
}

// movedNames matches the names that two configurations forward to different servers.
func movedNames(old, next upstream.Config) func(name string) bool {
	before, after := serversByZone(old), serversByZone(next)
	return func(name string) bool {
		a, _ := before.Match([]byte(name))
		b, _ := after.Match([]byte(name))
		return !slices.Equal(a, b)
	}
}

// serversByZone counts the DNS Service as one server, whatever its addresses are.
func serversByZone(c upstream.Config) dnswire.Zones[[]upstream.Server] {
	zones := dnswire.Zones[[]upstream.Server]{}
	for _, r := range c.Routes {
		servers := slices.Clone(r.Servers)
		for i, s := range servers {
			if s.Service {
				servers[i].Addr = netip.AddrPort{}
			}
		}
		servers = slices.Compact(servers)
		for _, zone := range r.Zones {
			_ = zones.Add(zone, servers) // already validated
		}
	}
	return zones
}

// outside matches the names that are not in the cluster domain.
func outside(clusterDomain string) func(name string) bool {
	zone, _ := dnswire.ParseName(clusterDomain) // already validated
	return func(name string) bool { return !dnswire.IsSubdomain([]byte(name), zone) }
}
