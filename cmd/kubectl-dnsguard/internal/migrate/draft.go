package migrate

import (
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/aymanbagabas/go-udiff"

	"github.com/dnsguard/dnsguard/internal/corefile"
)

// A draft is CoreDNS with the changes to its Corefile that have been proposed so far. Changes are made
// to the text, so that comments and layout stay. Imported files are never changed.
type draft struct {
	server
	name string // of the Corefile in server.files
}

func (d draft) text() string { return d.files[d.name] }

// with returns the draft for another text, or false if that is invalid.
func (d draft) with(text string) (draft, bool) {
	if d.blocks == nil {
		return draft{}, false
	}
	files := maps.Clone(d.files)
	files[d.name] = text
	c, err := corefile.Parse(d.name, files)
	if err != nil || corefile.Rejected(d.name, files) {
		return draft{}, false
	}
	return draft{server: newServer(c, files, d.nameservers), name: d.name}, true
}

// editOpening returns the text with a change to the line that opens the body of block. It returns false if
// that line is in another file, or has more on it.
func (d draft) editOpening(block corefile.Directive, edit func(line string) string) (string, bool) {
	number, err := strconv.Atoi(strings.TrimPrefix(block.Pos, d.name+":"))
	lines := strings.Split(d.text(), "\n")
	if err != nil || !opensBlock.MatchString(lines[number-1]) {
		return "", false
	}
	lines[number-1] = edit(lines[number-1])
	return strings.Join(lines, "\n"), true
}

var (
	opensBlock = regexp.MustCompile(`^[^{#]*{\s*(#.*)?$`)
	// variable matches what only NodeLocal's pods may be able to substitute.
	variable = regexp.MustCompile(`{[$%]|__PILLAR__`)
)

// prepend returns the text with directives at the top of the body of block.
func (d draft) prepend(block corefile.Directive, directives ...corefile.Directive) (string, bool) {
	return d.editOpening(block, func(line string) string {
		indent := strings.TrimSuffix(line, strings.TrimLeft(line, " \t")) + "    "
		lines := []string{line}
		for _, directive := range directives {
			lines = append(lines, strings.Split(formatDirective(directive), "\n")...)
		}
		return strings.Join(lines, "\n"+indent)
	})
}

// repeatable reports whether a server block can have several instances of a plugin, which run in order.
func repeatable(plugin string) bool { return plugin == "rewrite" || plugin == "template" }

// portable reports whether a plugin of NodeLocal works in CoreDNS's pods without a file or a variable.
func portable(plugin corefile.Directive) bool {
	switch name := plugin.Name(); {
	case variable.MatchString(formatDirective(plugin)):
		return false
	case name == "forward":
		certificates, _ := plugin.Find("tls")
		isFile := func(to string) bool { return strings.HasPrefix(to, "/") && to != resolvConf }
		return len(certificates.Args()) == 0 && !slices.ContainsFunc(plugin.Args(), isFile) && !retriesOnRcode(plugin)
	default:
		return repeatable(name) || name == "hosts" // whose entries are copied
	}
}

// addZone adds a server block that forwards a zone as r does, if all of r's plugins can follow.
func (p *planner) addZone(zone string, r route) bool {
	needsMore := func(e effect) bool { return !portable(e.plugin) }
	if slices.ContainsFunc(r.effects, needsMore) || (r.servers != nil && !portable(r.forward)) {
		return false
	}
	text, ok := p.draft.text(), true
	if keys := p.shadowedKeys(zone); keys != "" {
		text, ok = p.draft.editOpening(p.draft.route(zone).block, func(line string) string { return keys + " " + line })
	}
	if !ok {
		return false
	}
	next, ok := p.draft.with(strings.TrimSuffix(text, "\n") + "\n" + formatDirective(p.stubBlock(zone, r)) + "\n")
	if !ok || !next.hasBlock(zone) || next.route(zone).destination() != r.destination() {
		return false
	}
	p.draft = next
	return true
}

// stubBlock returns a server block for CoreDNS that forwards and caches a zone as r does.
func (p *planner) stubBlock(zone string, r route) corefile.Directive {
	body := []corefile.Directive{{Words: []string{"errors"}}}
	if bind, ok := p.draft.route(p.clusterDomain()).block.Find("bind"); ok {
		body = append(body, bind)
	}
	for _, name := range []string{"cache", "loadbalance"} {
		if plugin, ok := r.block.Find(name); ok {
			body = append(body, plugin)
		}
	}
	if r.servers != nil {
		forward := r.forward
		forward.Words = slices.Concat(forward.Words[:2], r.servers)
		body = append(body, forward)
	}
	return corefile.Directive{Words: []string{p.blockKey(zone)}, Body: body}
}

// blockKey returns a zone with the port on which CoreDNS serves the cluster, which is 8053 on Gardener.
func (p *planner) blockKey(zone string) string {
	for _, a := range p.draft.route(p.clusterDomain()).block.Addresses() {
		if a.Transport == "dns" {
			return strings.TrimSuffix(zone+":"+a.Port, ":") // without one, CoreDNS's flag -dns.port applies
		}
	}
	return zone + ":53"
}

// shadowedKeys returns the subzones that CoreDNS serves to NodeLocal and that a new block for zone would
// capture, such as cluster.local under local. They are formatted as the keys of a server block.
func (p *planner) shadowedKeys(zone string) string {
	block := p.draft.route(zone).block
	var keys []string
	for _, sub := range p.nodeLocal.zones {
		captured := appliesTo([]string{zone}, sub) && p.draft.route(sub).block.Pos == block.Pos
		if captured && p.nodeLocal.routesApart(sub) && p.isKubeDNS(p.nodeLocal.route(sub)) {
			keys = append(keys, p.blockKey(sub))
		}
	}
	return strings.Join(keys, " ")
}

// addPlugin gives the draft an effect on a zone, if that changes no other name's answers.
func (p *planner) addPlugin(zone string, e effect) bool {
	if !portable(e.plugin) {
		return false
	}
	into := p.draft.route(zone).block
	lines := []corefile.Directive{e.plugin}
	switch e.plugin.Name() {
	case "hosts":
		into, lines = p.mergeHosts(into, p.nodeLocal.hosts[e.plugin.Pos])
	case "template": // its zones default to those of its block
		if len(zoneArgs(e.plugin)) == 0 {
			lines[0].Words = slices.Concat(e.plugin.Words, []string{zone})
		}
	}
	text, ok := p.draft.prepend(into, lines...)
	if !ok {
		return false
	}
	next, ok := p.draft.with(text)
	if !ok || !next.route(zone).has(e) || p.hasSideEffects(next) {
		return false
	}
	p.draft = next
	return true
}

// mergeHosts returns the lines that give a server block the entries of one of NodeLocal's hosts plugins, and
// the directive that they go into. A name that the block already has is left to the operator.
func (p *planner) mergeHosts(
	block corefile.Directive, table hostsTable,
) (into corefile.Directive, lines []corefile.Directive) {
	existing, merges := block.Find("hosts")
	for _, name := range slices.Sorted(maps.Keys(table.byName)) {
		served := p.nodeLocal.route(name).has(effect{what: table.effect(name)})
		taken := len(p.draft.hosts[existing.Pos].byName[name]) > 0
		if served && !taken && p.draft.route(name).block.Pos == block.Pos {
			for _, entry := range table.byName[name] {
				lines = append(lines, corefile.Directive{Words: strings.Fields(entry)})
			}
		}
	}
	// NodeLocal usually has the reverse zones in other blocks.
	servesPTR := slices.ContainsFunc(p.nodeLocal.zones, func(zone string) bool {
		return p.nodeLocal.route(zone).has(effect{what: reverseEntry})
	})
	if merges {
		if _, off := existing.Find("no_reverse"); !off && !servesPTR {
			p.note("%s: unlike NodeLocal, this plugin will also answer reverse lookups of the added addresses.",
				existing.Pos)
		}
		return existing, lines
	}

	plugin := corefile.Directive{Words: []string{"hosts"}, Body: lines}
	if len(table.Zones) > 0 {
		plugin.Words = append([]string{"hosts", corefile.DefaultHostsFile}, table.Zones...)
	}
	if !servesPTR {
		plugin.Body = append(plugin.Body, corefile.Directive{Words: []string{"no_reverse"}})
	}
	for _, name := range []string{"ttl", "fallthrough"} {
		if option, ok := table.plugin.Find(name); ok {
			plugin.Body = append(plugin.Body, option)
		}
	}
	return block, []corefile.Directive{plugin}
}

// hasSideEffects reports whether next adds an effect to a zone on which NodeLocal does not have it. A PTR
// record for a hosts entry is accepted, because it cannot be turned off for single entries.
func (p *planner) hasSideEffects(next draft) bool {
	for _, zone := range slices.Concat(p.nodeLocal.zones, next.zones) {
		for _, e := range next.route(zone).effectsMissingFrom(p.draft.route(zone)) {
			if e.what != reverseEntry && !p.nodeLocal.route(zone).has(e) {
				return true
			}
		}
	}
	return false
}

// finishDraft sets [Plan.Diff].
func (p *planner) finishDraft() {
	name := p.draft.name
	p.Diff = udiff.Unified(name, name, p.coreDNS.files[name], p.draft.text())
	if p.Diff != "" && strings.Contains(p.draft.text(), "custom/") {
		p.note("Platforms such as AKS and k3s revert changes to CoreDNS's Corefile. There, put a server block for " +
			"each zone or name in the diff into a *.server key of the ConfigMap coredns-custom. " +
			"Unless the diff gives the whole block, also copy the other plugins that serve those names, " +
			"such as forward and cache.")
	}
}
