package agent

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/search"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// zoneServers are the servers that are asked, by zone in folded wire form. The cluster's DNS
// Service is one, whatever its addresses are.
type zoneServers map[string][]upstream.Server

func newZoneServers(c upstream.Config) zoneServers {
	z := zoneServers{}
	for _, r := range c.Routes {
		var servers []upstream.Server
		for _, s := range r.Servers {
			if s.Service {
				s.Addr = netip.AddrPort{}
			}
			servers = append(servers, s)
		}
		for _, zone := range r.Zones {
			if name, err := dnswire.ParseName(zone); err == nil { // always: it is validated
				z[string(name)] = slices.Compact(servers)
			}
		}
	}
	return z
}

// of returns the servers that are asked about a name: those of the longest zone.
func (z zoneServers) of(name string) []upstream.Server {
	for {
		if servers, ok := z[name]; ok || name[0] == 0 {
			return servers
		}
		name = name[1+int(name[0]):]
	}
}

// movedNames returns what tells the names about which other servers are asked from now on:
// what the old ones have said need not hold.
func movedNames(old, next upstream.Config) func(name string) bool {
	before, after := newZoneServers(old), newZoneServers(next)
	return func(name string) bool { return !slices.Equal(before.of(name), after.of(name)) }
}

// outside returns what tells the names outside the cluster's domain.
func outside(clusterDomain string) func(name string) bool {
	zone, _ := dnswire.ParseName(clusterDomain) // it is validated
	return func(name string) bool { return !strings.HasSuffix(name, string(zone)) }
}

// newNamespaces returns what tells the names of namespaces that have come, or nil if there
// are none: before, they were denied for as long as CoreDNS's SOA record says.
func newNamespaces(clusterDomain string, before, now search.Namespaces) func(name string) bool {
	var come []string // in folded wire form, with the cluster's domain
	for ns := range now {
		if _, known := before[ns]; known || len(before) == 0 {
			continue
		}
		if name, err := dnswire.ParseName(ns + ".svc." + clusterDomain); err == nil {
			come = append(come, string(name))
		}
	}
	if len(come) == 0 {
		return nil
	}
	return func(name string) bool {
		return slices.ContainsFunc(come, func(ns string) bool { return strings.HasSuffix(name, ns) })
	}
}
