package freshness

import (
	"github.com/dnsguard/dnsguard/internal/corefile"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/search"
)

// Zones maps a name to the zone under which CoreDNS serves the cluster's Services, in wire format.
// The value is empty for a part of such a zone that is served otherwise.
type Zones = dnswire.Zones[string]

// Rules say which answers follow from the Services. They can be compared with [reflect.DeepEqual].
type Rules struct {
	Zones Zones
	// AlwaysForwarded holds the names that something other than the kubernetes plugin may answer.
	AlwaysForwarded corefile.Names
	// NotForwarded holds the names that CoreDNS does not simply forward. No cached answer depends
	// on it.
	NotForwarded corefile.Names
	// AAAA says for which of the cluster's other names the Corefile turns AAAA off, and how.
	AAAA corefile.AAAARules
	// Rerouted is true for the names that dnsguard sends to other servers than kube-dns.
	Rerouted dnswire.Zones[bool]
	// Dependencies says which of the plugin's answers depend on more than the Services.
	Dependencies corefile.Dependencies
	// Uncached is true for the cluster's names whose successful responses CoreDNS does not cache.
	Uncached dnswire.Zones[bool]
	// Strict keeps an outage from extending the stale answers that hold pods' addresses.
	Strict bool
}

// parse locates name in the cluster's zones. Outside them it returns the zero ClusterName.
func (r *Rules) parse(name []byte) search.ClusterName {
	zone, _ := r.Zones.Match(name)
	if zone == "" {
		return search.ClusterName{}
	}
	return search.ParseClusterName(name, name[len(name)-len(zone):])
}

// alwaysForwards reports whether responses for name must come from an upstream, and never from an
// NXDOMAIN cut or the watch. They are still cached.
func (r *Rules) alwaysForwards(name []byte) bool {
	rerouted, _ := r.Rerouted.Match(name)
	return rerouted || r.AlwaysForwarded.Contains(name)
}
