package migrate

import (
	"maps"
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/corefile"
)

// convertLog sets log.queries from NodeLocal's log plugins.
func (p *planner) convertLog() {
	for _, block := range p.nodeLocal.blocks {
		for _, plugin := range block.Body {
			if plugin.Name() != "log" || p.Config.Log.Queries == "all" {
				continue
			}
			p.Config.Log.Queries = "all"
			if len(plugin.Body) == 1 && slices.Equal(plugin.Body[0].Words, []string{"class", "error"}) {
				p.Config.Log.Queries = "failures"
			}
		}
	}
	if p.Config.Log.Queries != "" {
		p.note("log.queries replaces NodeLocal's log plugin. It covers all zones, has another format, " +
			"and writes at most 500 records a second. See docs/reference/commands.md#query-log.")
	}
}

// listDropped notes the lines of NodeLocal's Corefile that change no answer, but whose absence a client or
// an operator may notice. A line that several blocks have is listed once.
func (p *planner) listDropped() {
	var list strings.Builder
	listed := map[string]bool{}
	for _, zone := range slices.Sorted(maps.Keys(p.nodeLocal.blocks)) {
		for _, plugin := range p.nodeLocal.blocks[zone].Body {
			for _, text := range p.dropped(plugin, zone) {
				if !listed[text] {
					listed[text] = true
					list.WriteString("\n  * " + plugin.Pos + ": " + text)
				}
			}
		}
	}
	if len(listed) > 0 {
		p.note("These settings of NodeLocal are not carried over:%s", &list)
	}
}

// dropped describes what is lost of a plugin in the server block for zone.
func (p *planner) dropped(plugin corefile.Directive, zone string) []string {
	line := strings.Join(plugin.Words, " ")
	switch name := plugin.Name(); name {
	case "bind", "log": // converted
	case "debug", "errors", "health", "loop", "metadata", "multisocket", "ready", "reload", "root":
		// These concern only NodeLocal's process.
	case "cache", "forward":
		return p.droppedOptions(plugin)
	case "hosts":
		return p.droppedHosts(p.nodeLocal.hosts[plugin.Pos])
	case "loadbalance": // dnsguard rotates addresses where CoreDNS does
		if _, inCoreDNS := p.draft.route(zone).block.Find(name); !inCoreDNS || len(plugin.Body) > 0 {
			return []string{line}
		}
	case "prometheus":
		return []string{line + " (dnsguard's metrics have another port and other names)"}
	default:
		if corefile.Transparent(name) { // others are compared with CoreDNS's
			return []string{line}
		}
	}
	return nil
}

// droppedHosts describes what is lost of a hosts plugin whose entries CoreDNS serves.
func (p *planner) droppedHosts(table hostsTable) (lines []string) {
	if table.File == corefile.DefaultHostsFile && !table.unread {
		lines = append(lines, "hosts: any names in hostAliases or the node's "+corefile.DefaultHostsFile)
	}
	ttl, hasTTL := table.plugin.Find("ttl")
	for name, entries := range table.byName {
		successor, _ := p.draft.route(name).block.Find("hosts")
		theirs, _ := successor.Find("ttl")
		if hasTTL && len(entries) > 0 && !slices.Equal(ttl.Words, theirs.Words) {
			return append(lines, "hosts: "+formatDirective(ttl))
		}
	}
	return lines
}

// droppedOptions returns the options of a cache or forward plugin that have no equivalent.
func (p *planner) droppedOptions(plugin corefile.Directive) (lines []string) {
	for _, option := range plugin.Body {
		line := plugin.Name() + ": " + strings.Join(option.Words, " ")
		var kept bool
		switch args := option.Args(); option.Name() {
		case "disable", "except", "failover", "next", "prefetch", "tls", "tls_servername":
			kept = true
		case "success", "denial": // CAPACITY [TTL [MINTTL]]
			kept = len(args) < 3
		case "serve_stale": // [DURATION [immediate|verify]]
			kept = slices.Contains(args, "verify")
			line += " (expired answers are served only if the upstream fails or is slow)"
		case "policy":
			kept = slices.Contains(args, "sequential")
		case "force_tcp":
			kept = slices.ContainsFunc(p.nodeLocal.zones, func(zone string) bool {
				r := p.nodeLocal.route(zone)
				return r.forward.Pos == plugin.Pos && p.goesDirect(r)
			})
		}
		if !kept {
			lines = append(lines, line)
		}
	}
	return lines
}
