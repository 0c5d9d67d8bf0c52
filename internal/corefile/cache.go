package corefile

import (
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// CacheArgs splits the arguments of "cache [TTL] [ZONES...]". ttl is in seconds, or empty.
func CacheArgs(p Directive) (ttl string, zones []string) {
	args := p.Args()
	notDigit := func(r rune) bool { return r < '0' || r > '9' }
	if len(args) > 0 && !strings.ContainsFunc(args[0], notDigit) {
		return args[0], args[1:]
	}
	return "", args
}

// Caches reports whether a server block caches a kind of response, "success" or "denial", for a name
// that the block serves. An environment variable matches no name.
func (d Directive) Caches(kind, name string) bool {
	plugin, ok := d.Find("cache")
	_, zones := CacheArgs(plugin)
	if !ok || (len(zones) > 0 && !containedIn(zoneArgs(zones), name)) {
		return false
	}
	// Of several lines "disable KIND [ZONES...]", the last counts. CoreDNS takes these zones
	// literally, so a CIDR does not stand for its reverse zones.
	for _, option := range slices.Backward(plugin.Body) {
		if args := option.Args(); option.Name() == "disable" && len(args) > 0 && args[0] == kind {
			return len(args) > 1 && !containedIn(args[1:], name)
		}
	}
	return true
}

// Uncached returns a map that is true for the names in the cluster's zones whose successful
// responses CoreDNS does not cache. It returns nil if an environment variable or a cache on another
// port makes that uncertain. domain is as for [Corefile.ClusterZones].
func (c Corefile) Uncached(domain string) dnswire.Zones[bool] {
	for _, block := range c.onOtherPorts() {
		if containedIn(block.plainZones(), domain) && block.Caches("success", domain) {
			return nil // the DNS Service may lead to this port
		}
	}
	uncached := dnswire.Zones[bool]{}
	for _, part := range c.clusterParts(domain) {
		plugin, _ := part.block.Find("cache")
		words := plugin.allArgs()
		if slices.ContainsFunc(slices.Concat(part.block.plainZones(), words), hasVariable) {
			return nil
		}
		// The result can differ in each subdomain that the plugin names, such as svc.cluster.local.
		// Its other words, such as the TTL, are not within part.zone.
		for _, zone := range append(zoneArgs(words), part.zone) {
			if contains(part.zone, zone) {
				_ = uncached.Add(zone, !part.block.Caches("success", zone)) // a zone may be repeated
			}
		}
	}
	return uncached
}
