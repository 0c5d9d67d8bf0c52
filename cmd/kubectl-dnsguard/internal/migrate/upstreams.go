package migrate

import (
	"maps"
	"slices"
	"strings"
)

// skipsCoreDNS reports whether NodeLocal forwards a zone to other servers than kube-dns.
func (p *planner) skipsCoreDNS(zone string) bool {
	r := p.nodeLocal.route(zone)
	return r.servers != nil && !p.isKubeDNS(r)
}

// goesDirect reports whether dnsguard will forward past CoreDNS as one of NodeLocal's routes does.
func (p *planner) goesDirect(r route) bool {
	onlyForwards := r.servers != nil && len(r.effects) == 0
	return p.Direct && onlyForwards && r.plainDNS() && !slices.ContainsFunc(r.servers, p.leadsToKubeDNS)
}

// planUpstreams sets the key upstreams, with only those zones that would otherwise go elsewhere.
func (p *planner) planUpstreams() {
	viaService := Upstream{Servers: []string{service}}
	chosen := map[string]Upstream{ // at first, dnsguard's defaults
		".": viaService, p.clusterDomain(): viaService, "in-addr.arpa": viaService, "ip6.arpa": viaService,
	}
	for _, zone := range topDown(p.nodeLocal.zones, p.coreDNS.zones, slices.Collect(maps.Keys(chosen))) {
		u := viaService
		if r := p.nodeLocal.route(zone); p.goesDirect(r) {
			u.Servers = r.servers
			if r.forcesTCP() {
				u.Protocol = "tcp"
			}
		}
		inherits := zone
		for chosen[inherits].Servers == nil {
			inherits = parent(inherits)
		}
		if !u.sameServers(chosen[inherits]) {
			p.addUpstream(zone, u)
		}
		chosen[zone] = u
	}

	if len(p.Config.Upstreams) > 0 {
		p.note("Like NodeLocal, dnsguard will forward past CoreDNS. Queries that bypass dnsguard get CoreDNS's " +
			"answers, which may be for another availability zone, so the two configurations must be kept in sync. " +
			"With Helm, leave outageFallback.enabled off.")
	}
	if p.skipsCoreDNS(".") && !p.goesDirect(p.nodeLocal.route(".")) {
		p.addFallback()
	}
	p.noteDetours()
	p.noteOutage()
}

func (u Upstream) sameServers(other Upstream) bool {
	return slices.Equal(u.Servers, other.Servers) && u.Protocol == other.Protocol
}

// addUpstream adds a zone to the entry with the servers of u.
func (p *planner) addUpstream(zone string, u Upstream) {
	i := slices.IndexFunc(p.Config.Upstreams, u.sameServers)
	if i < 0 {
		i = len(p.Config.Upstreams)
		p.Config.Upstreams = append(p.Config.Upstreams, u)
	}
	p.Config.Upstreams[i].Zones = append(p.Config.Upstreams[i].Zones, zone)
}

// addFallback makes NodeLocal's servers for external names the outage fallback.
func (p *planner) addFallback() {
	const lost = "Unlike with NodeLocal, uncached external names will fail while CoreDNS is down"
	switch r := p.nodeLocal.route("."); {
	case !r.plainDNS():
		p.note("%s: the outage fallback cannot forward to %s.", lost, r.destination())
	case p.allReserved != "":
		p.note("%s: its Corefile rules out the outage fallback (%s).", lost, p.allReserved)
	default:
		p.addUpstream(".", Upstream{Servers: append([]string{service}, r.servers...)})
		p.note("upstreams enables the outage fallback: while CoreDNS is down, uncached external names go to %s. "+
			"Cached ones keep their last answer. With Helm, leave outageFallback.enabled off.",
			strings.Join(r.servers, ", "))
	}
}

// noteDetours lists the zones that NodeLocal forwards past CoreDNS, and dnsguard will not.
func (p *planner) noteDetours() {
	var zones []string
	for _, zone := range p.nodeLocal.zones {
		ownRoute := zone == "." || p.nodeLocal.routesApart(zone) || p.goesDirect(p.nodeLocal.route(parent(zone)))
		if ownRoute && p.skipsCoreDNS(zone) && !p.goesDirect(p.nodeLocal.route(zone)) {
			zones = append(zones, zone)
		}
	}
	why := "dnsguard does not support their transport or plugins"
	if !p.Direct {
		why = "of --direct=false"
	}
	if len(zones) > 0 {
		p.note("The zones %q will go through CoreDNS, because %s. All names in them then meet its plugins, "+
			"their answers may be for another availability zone, "+
			"and a stub zone's uncached names fail while CoreDNS is down.", zones, why)
	}
}

// noteOutage says where NodeLocal depends less on CoreDNS than dnsguard does.
func (p *planner) noteOutage() {
	if slices.ContainsFunc(p.nodeLocal.zones, p.skipsCoreDNS) {
		p.note("NodeLocal resolves external names for every pod while CoreDNS is down. With dnsguard, a pod that " +
			"starts then gets only cached names and Services, and forwarding for other pods can end after an hour. " +
			"See docs/guide/migrate.md#what-differs-in-an-outage.")
	}
	for _, zone := range slices.Sorted(maps.Keys(p.Config.Cache.Zones)) {
		if stale := p.Config.Cache.Zones[zone].Stale; stale != "" {
			p.note("stale is %s for %q, as in NodeLocal's serve_stale. "+
				"Without that key, stale answers last for up to 24 hours in an outage.", stale, zone)
		}
	}
}
