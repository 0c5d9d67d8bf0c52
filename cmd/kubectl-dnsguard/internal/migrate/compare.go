package migrate

import (
	"net/netip"
	"slices"

	"github.com/dnsguard/dnsguard/internal/corefile"
)

// compareRoutes reports the differences between how NodeLocal and CoreDNS resolve a zone, and adds those that
// can be merged mechanically to the draft. It must be called for a zone before its subdomains.
func (p *planner) compareRoutes(zone string) {
	before := p.nodeLocal.route(zone)
	viaKubeDNS := p.isKubeDNS(before)
	if !p.checkHostsFiles(before) || (viaKubeDNS && !p.checkRewriteTarget(zone, before)) {
		return
	}
	if !viaKubeDNS && (!p.checkServers(before) || !p.compareServers(zone, before)) {
		return
	}
	// Each plugin is added at the top of its block, so this keeps their order.
	for _, e := range slices.Backward(before.effectsMissingFrom(p.draft.route(zone))) {
		p.reportLost(zone, before, e)
	}

	after := p.draft.route(zone)
	if viaKubeDNS {
		p.checkDeadEnd(before, after)
	}
	after.effects = slices.DeleteFunc(after.effects, p.harmlessRewrites(zone, before, after))
	if len(before.effectsMissingFrom(after)) == 0 && p.checkOrder(before, after) && !viaKubeDNS {
		p.reportGained(before, after)
	}
}

// harmlessRewrites returns a test for the rewrite rules of CoreDNS that may run before NodeLocal's plugins
// without changing a zone's answers.
func (p *planner) harmlessRewrites(zone string, before, after route) func(effect) bool {
	var table hostsTable
	if len(before.effects) == 1 {
		table = p.nodeLocal.hosts[before.effects[0].plugin.Pos]
	}
	singleName := len(table.byName[zone]) > 0 && table.wildcardAddrs(zone) == nil

	switch viaKubeDNS := p.isKubeDNS(before); {
	case singleName && viaKubeDNS:
		return func(e effect) bool { return e.spares(zone) }
	case singleName: // the names below it will also go to kube-dns
		return func(e effect) bool { return e.sparesZone(zone) }
	case viaKubeDNS && p.onlyFilters(before, after):
		return func(e effect) bool { return corefile.ParseRewrite(e.plugin).Field == "name" }
	default:
		return func(effect) bool { return false }
	}
}

// onlyFilters reports whether NodeLocal's plugins are all templates that, in CoreDNS, apply to any name, as one
// that suppresses AAAA records does.
func (p *planner) onlyFilters(before, after route) bool {
	root := p.draft.route(".")
	dependsOnName := func(e effect) bool {
		_, matches := e.plugin.Find("match")
		return e.plugin.Name() != "template" || matches || !root.has(e)
	}
	return after.block.Pos == root.block.Pos && !slices.ContainsFunc(before.effects, dependsOnName)
}

// checkServers reports servers that CoreDNS cannot be told to forward to, because it would query itself.
func (p *planner) checkServers(r route) bool {
	for _, s := range r.servers {
		withPort, _ := netip.ParseAddrPort(s)
		switch {
		case p.leadsToKubeDNS(s):
			p.problem("%s: NodeLocal forwards to both kube-dns and other servers, which CoreDNS cannot do when "+
				"dnsguard fails open. Forward either to kube-dns or to the others.", r.pos())
			return false
		case address(s).IsLoopback(), withPort.Addr().IsLoopback():
			p.problem("%s: NodeLocal forwards to %s, which CoreDNS's pods cannot reach when dnsguard fails open. "+
				"Name servers that both can reach.", r.pos(), s)
			return false
		}
	}
	return true
}

// checkRewriteTarget reports a name that NodeLocal rewrites for kube-dns, if its target is resolved in another
// server block of CoreDNS. A query that CoreDNS rewrites itself stays in its block.
func (p *planner) checkRewriteTarget(zone string, before route) bool {
	for _, e := range before.effects {
		to, ok := rewriteTarget(e.plugin)
		if !ok || !p.rewritesIn(zone, e) {
			continue
		}
		want := p.draft.route(to)
		got := p.draft.routeIn(p.draft.route(zone).block, to)
		got.effects = append(got.effects, e) // the target's block may have the same rule
		if got.destination() != want.destination() || len(want.effectsMissingFrom(got)) > 0 {
			p.problem("%s: dnsguard has no rewrite plugin, and a query that CoreDNS rewrites stays in its server "+
				"block. Put this line in the block of CoreDNS that gets its names, or give them a new one. "+
				"That block must resolve %s as the block %s does.", e.plugin.Pos, to, want.block.Pos)
			return false
		}
	}
	return true
}

// rewritesIn reports whether a rewrite rule's queries reach CoreDNS's block for a zone. A regular expression
// has no zone of its own, so it counts for those that it matches, or else for its block in NodeLocal.
func (p *planner) rewritesIn(zone string, e effect) bool {
	matches := func(zone string) bool { return zone != "." && !e.sparesZone(zone) }
	return matches(zone) || (p.nodeLocal.hasBlock(zone) && !slices.ContainsFunc(p.draft.zones, matches))
}

// checkDeadEnd reports a plugin that passes queries on to kube-dns in NodeLocal, and to nothing in CoreDNS.
func (p *planner) checkDeadEnd(before, after route) {
	if after.servers != nil || len(after.effects) == 0 {
		return
	}
	last := after.effects[len(after.effects)-1]
	if before.has(last) && last.passesOn() {
		p.problem("%s: no plugin follows this %s plugin, so the queries that it passes on get SERVFAIL. "+
			"Add a forward plugin to its server block.", last.plugin.Pos, last.plugin.Name())
	}
}

// checkOrder reports if another plugin of CoreDNS would answer before those that it shares with NodeLocal.
func (p *planner) checkOrder(before, after route) bool {
	for i, e := range before.effects[:min(len(before.effects), len(after.effects))] {
		if first := after.effects[i]; first.what != e.what {
			p.problem("%s: in CoreDNS, the %s plugin at %s runs before this %s plugin, and may answer for its names. "+
				"Give those names a server block of their own, with NodeLocal's plugins in NodeLocal's order, "+
				"and whatever else resolves them today.",
				e.plugin.Pos, first.plugin.Name(), first.plugin.Pos, e.plugin.Name())
			return false
		}
	}
	return true
}

// compareServers compares where a zone is forwarded. It returns false if CoreDNS lacks the zone, and the
// operator has to add it.
func (p *planner) compareServers(zone string, before route) bool {
	after := p.draft.route(zone)
	switch inNodeLocal := p.nodeLocal.routesApart(zone); {
	case before.destination() == after.destination():
		if before.forcesTCP() && !after.forcesTCP() {
			p.note("%s: unlike NodeLocal's, this forward lacks force_tcp. Add it if %s answers only over TCP.",
				after.pos(), after.destination())
		}
	case inNodeLocal && !p.draft.hasBlock(zone):
		return p.reportStubZone(zone, before)
	case p.coreDNS.blocks == nil: // already a problem
	case zone != "." && !inNodeLocal && !p.draft.routesApart(zone): // reported for a parent
	case zone != "." && !inNodeLocal && p.goesDirect(before):
		p.note("%s: only CoreDNS has the zone %s. Like NodeLocal, dnsguard forwards it to %s, "+
			"but queries that bypass dnsguard go to %s.", after.pos(), zone, before.destination(), after.destination())
	default:
		p.problem("%s: NodeLocal forwards %q to %s, but CoreDNS forwards it to %s. "+
			"Make them agree, because CoreDNS answers whenever dnsguard fails open.",
			before.pos(), zone, before.destination(), after.destination())
	}
	return true
}

// reportStubZone reports a zone that only NodeLocal has, and whether it was added to the draft.
func (p *planner) reportStubZone(zone string, r route) (added bool) {
	for _, e := range r.effects {
		if !p.checkShareable(e.plugin) {
			return false
		}
	}
	const lacks = "%s: only NodeLocal has the zone %s, but CoreDNS answers whenever dnsguard fails open. "
	for _, e := range p.draft.route(zone).effectsMissingFrom(r) {
		p.note("%s: with a block of its own, %s no longer meets this %s plugin. "+
			"That affects only clients that query CoreDNS past NodeLocal.", e.plugin.Pos, zone, e.plugin.Name())
	}
	if p.addZone(zone, r) {
		p.problem(lacks+"The diff below adds it.", r.pos(), zone)
		return true
	}

	block := p.stubBlock(zone, r)
	for _, e := range r.effects {
		if e.plugin.Pos != r.forward.Pos {
			block.Body = append(block.Body, e.plugin)
		}
	}
	var first string
	if keys := p.shadowedKeys(zone); keys != "" {
		first = "First add " + keys + " to the zones of CoreDNS's existing block, or the new one will capture them. "
	}
	p.problem(lacks+"%sGive CoreDNS's pods any file or variable that this block uses, and then add it:\n\n%s",
		r.pos(), zone, first, formatDirective(block))
	return false
}

// reportLost reports a plugin of NodeLocal whose effect on a zone CoreDNS lacks.
func (p *planner) reportLost(zone string, before route, e effect) {
	const lacks = "%s: dnsguard has no equivalent of this %s plugin, so CoreDNS must give its answers. "
	pos, name := e.plugin.Pos, e.plugin.Name()
	if !p.checkShareable(e.plugin) {
		return
	}
	if p.addPlugin(zone, e) {
		p.problem(lacks+"The diff below adds them.", pos, name)
		return
	}

	how := "Add it to CoreDNS's Corefile, after any file or variable that it uses."
	if existing, ok := p.coreDNS.route(zone).block.Find(name); ok && !repeatable(name) {
		how = "Merge it and its files into " + existing.Pos +
			": a second " + name + " there can keep CoreDNS from starting."
	}
	cluster := p.clusterDomain()
	sharesBlock := p.coreDNS.blocks != nil && p.draft.route(zone).block.Pos == p.draft.route(cluster).block.Pos
	coversCluster := p.nodeLocal.effectOf(e.plugin, cluster, before.forward) != ""
	if sharesBlock && coversCluster && !p.nodeLocal.route(cluster).has(e) {
		how = "In CoreDNS's existing block it would also apply to " + cluster + ". So first give that zone, " +
			"in-addr.arpa and ip6.arpa a server block of their own, with a copy of the kubernetes plugin. " + how
	}
	p.problem(lacks+"%s It must apply only to the names of NodeLocal's block %q:\n\n%s",
		pos, name, how, before.block.Name(), formatDirective(e.plugin))
}

// checkHostsFiles reports a hosts plugin of NodeLocal whose entries are unknown, such as the node's own.
func (p *planner) checkHostsFiles(r route) bool {
	for _, e := range r.effects {
		if table := p.nodeLocal.hosts[e.plugin.Pos]; table.unread {
			p.problem("%s: the file %s cannot be read here, and CoreDNS's pods may have another. "+
				"List its entries inline, and run migrate again.", e.plugin.Pos, table.File)
			return false
		}
	}
	return true
}

// checkShareable reports a plugin that would fail dnsguard's check of CoreDNS's Corefile.
func (p *planner) checkShareable(plugin corefile.Directive) bool {
	c := corefile.Corefile{{Body: []corefile.Directive{plugin}}}
	err := p.checkCacheable(c)
	if err != nil {
		p.problem("%v, so moving it to CoreDNS would turn dnsguard's cache off. Remove it, or keep NodeLocal.", err)
	}
	return err == nil
}

// checkCacheable applies the daemon's check of the Corefile.
func (p *planner) checkCacheable(c corefile.Corefile) error {
	if err := c.CheckCacheable(); err != nil || len(p.dns.Spec.ClusterIPs) < 2 {
		return err
	}
	return c.CheckDualStack()
}

// reportGained reports CoreDNS's plugins for names that do not reach CoreDNS today.
func (p *planner) reportGained(before, after route) {
	for _, e := range after.effectsMissingFrom(before) {
		if p.goesDirect(before) {
			p.note("%s: like NodeLocal, dnsguard forwards past CoreDNS's %s plugin. "+
				"The plugin applies to queries that bypass dnsguard.", e.plugin.Pos, e.plugin.Name())
			continue
		}
		p.problem("%s: CoreDNS's %s plugin will apply to names that NodeLocal forwards past it (%s). "+
			"If that is intended, point that forward at kube-dns first.", e.plugin.Pos, e.plugin.Name(), before.pos())
	}
}
