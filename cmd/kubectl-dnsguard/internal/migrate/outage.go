package migrate

import (
	"maps"
	"slices"
	"strings"
)

// planOutage preserves as much as it can of NodeLocal's independence from CoreDNS, and notes the rest.
func (p *planner) planOutage(opts Options) {
	if !opts.Direct {
		p.addFallback()
		p.noteStubZones()
	}
	if slices.ContainsFunc(p.nodeLocal.zones(), p.skipsCoreDNS) {
		p.note("NodeLocal resolves external names for every pod while CoreDNS is down. With dnsguard, a pod that " +
			"starts then gets only cached names and Services, and other pods' queries are forwarded for only 1 hour " +
			"unless kube-dns is known to have no serving endpoint. " +
			"See docs/guide/migrate.md#what-differs-in-an-outage.")
	}
	for _, zone := range slices.Sorted(maps.Keys(p.Config.Cache.Zones)) {
		if stale := p.Config.Cache.Zones[zone].Stale; stale != "" {
			p.note("stale is %s for %q, as in NodeLocal's serve_stale. "+
				"Without that key, stale answers last for up to 24 hours in an outage.", stale, zone)
		}
	}
}

// skipsCoreDNS reports whether NodeLocal forwards a zone to other servers than kube-dns.
func (p *planner) skipsCoreDNS(zone string) bool {
	r := p.nodeLocal.route(zone)
	return r.servers != nil && !p.isKubeDNS(r)
}

// addFallback makes NodeLocal's servers for external names the outage fallback.
func (p *planner) addFallback() {
	if !p.skipsCoreDNS(".") {
		return
	}
	const lost = "Unlike with NodeLocal, uncached external names will fail while CoreDNS is down"
	r := p.nodeLocal.route(".")
	if !r.plainDNS() {
		p.note("%s: the outage fallback cannot forward to %s.", lost, r.destination())
		return
	}
	if p.allReserved != "" {
		p.note("%s: its Corefile rules out the outage fallback (%s).", lost, p.allReserved)
		return
	}

	servers := []string{service}
	for _, s := range r.servers {
		// dnsguard's resolv.conf is the node's, which lacks the servers in NodeLocal's dnsConfig.
		if own := nameservers(p.daemonSet.pod()); s == resolvConf && len(own) > 0 {
			servers = append(servers, own...)
		} else {
			servers = append(servers, s)
		}
	}
	p.Config.Upstreams = append(p.Config.Upstreams, Upstream{Zones: []string{"."}, Servers: servers})
	p.note("upstreams enables the outage fallback: while CoreDNS is down, uncached external names go to %s. "+
		"Cached ones keep their last answer. With Helm, leave outageFallback.enabled off.",
		strings.Join(servers[1:], ", "))
}

// noteStubZones lists the zones with servers of their own, which the outage fallback does not cover.
func (p *planner) noteStubZones() {
	var zones []string
	for _, zone := range p.nodeLocal.zones() {
		inRootBlock := p.coreDNS.route(zone).forward.Pos == p.coreDNS.route(".").forward.Pos
		sameServers := p.nodeLocal.route(zone).destination() == p.nodeLocal.route(".").destination()
		covered := inRootBlock && sameServers
		if p.skipsCoreDNS(zone) && !covered {
			zones = append(zones, zone)
		}
	}
	if len(zones) > 0 {
		p.note("Unlike with NodeLocal, uncached names in %s will fail while CoreDNS is down. "+
			"Use --direct to keep forwarding them past CoreDNS.", strings.Join(zones, ", "))
	}
}
