package migrate

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/corefile"
)

// An effect is what a plugin does to the names of one zone.
type effect struct {
	plugin corefile.Directive
	what   string // equal for plugins that give the same answers, however they are written
}

// rank follows CoreDNS's plugin.cfg for the plugins that answer or alter queries before the backends do.
func (e effect) rank() int {
	first := []string{"acl", "rewrite", "template", "hosts"}
	if i := slices.Index(first, e.plugin.Name()); i >= 0 {
		return i
	}
	return len(first)
}

// spares reports whether the plugin is a rewrite rule that does not match a name.
func (e effect) spares(name string) bool {
	return e.plugin.Name() == "rewrite" && !corefile.MayRewrite(e.plugin, name)
}

// sparesZone is like spares, and also tries one name below. It misses a pattern for particular subdomains.
func (e effect) sparesZone(zone string) bool { return e.spares(zone) && e.spares("subdomain."+zone) }

// passesOn reports whether the plugin leaves some queries for its zones to the next plugin.
func (e effect) passesOn() bool {
	_, fallsThrough := e.plugin.Find("fallthrough")
	args := e.plugin.Args()
	oneType := e.plugin.Name() == "template" && len(args) > 1 && args[1] != "ANY"
	return fallsThrough || oneType
}

// effectOf describes what a plugin does to a zone, or returns "" if it changes no answer there. forward is
// the zone's first forward plugin. A plugin that is not known in detail applies to its whole server block.
func (s server) effectOf(plugin corefile.Directive, zone string, forward corefile.Directive) string {
	switch plugin.Name() {
	case "forward":
		if !retriesOnRcode(forward) || !forwards(plugin, zone) {
			return ""
		}
	case "hosts":
		return s.hosts[plugin.Pos].effect(zone)
	case "kubernetes":
		if !appliesTo(zoneArgs(plugin), zone) {
			return ""
		}
	case "template":
		if !appliesTo(zoneArgs(plugin), zone) {
			return ""
		}
		plugin.Words = plugin.Words[:len(plugin.Words)-len(zoneArgs(plugin))]
	case "rewrite":
		if from, to, ok := exactRewrite(plugin); ok && from == zone {
			return "rewrite to " + to
		} else if ok || !appliesTo(zoneArgs(plugin), zone) {
			return ""
		}
	}
	if corefile.Transparent(plugin.Name()) {
		return ""
	}

	what := []string{formatDirective(plugin)}
	for _, arg := range plugin.Args() {
		what = append(what, s.files[path.Base(arg)]) // such as a zone file
	}
	return strings.Join(what, "\n")
}

// retriesOnRcode reports whether a forward plugin asks another server after a response such as NXDOMAIN.
func retriesOnRcode(forward corefile.Directive) bool {
	_, next := forward.Find("next")
	_, failover := forward.Find("failover")
	return next || failover
}

// exactRewrite parses "rewrite [stop] name [exact] FROM TO".
func exactRewrite(plugin corefile.Directive) (from, to string, ok bool) {
	r := corefile.ParseRewrite(plugin)
	if r.Continue || r.Field != "name" || r.Kind != "exact" || len(r.Rest) > 1 {
		return "", "", false
	}
	return corefile.Zones(r.From)[0], corefile.Zones(r.Rest[0])[0], true
}

// rewriteTarget returns the name, or the zone of the names, to which a plugin rewrites queries, if that is known.
func rewriteTarget(plugin corefile.Directive) (zone string, ok bool) {
	r := corefile.ParseRewrite(plugin)
	if r.Field != "name" || !slices.Contains([]string{"exact", "suffix", "regex"}, r.Kind) {
		return "", false
	}
	to := r.Rest[0]
	literal := strings.Trim(to[strings.LastIndex(to, "}")+1:], ".") // after the last group, as in {1}.example
	return strings.ToLower(literal), literal != ""
}

// reverseEntry is the effect of a hosts entry on the reverse name of its address.
const reverseEntry = "hosts PTR"

// hostsTable is the content of a hosts plugin.
type hostsTable struct {
	corefile.Hosts
	plugin corefile.Directive
	unread bool // the file is not in the input
	// byName holds lines of the form "ADDRESS NAME", for a wildcard under its parent. The reverse
	// names of the addresses are keys without a line.
	byName map[string][]string
}

func readHosts(plugin corefile.Directive, files corefile.Files) hostsTable {
	h := hostsTable{Hosts: corefile.ParseHosts(plugin, files), plugin: plugin, byName: map[string][]string{}}
	_, noReverse := plugin.Find("no_reverse")
	for _, entry := range h.Entries {
		for _, name := range corefile.Zones(entry.Names...) {
			if key := strings.TrimPrefix(name, "*."); appliesTo(h.Zones, key) {
				h.byName[key] = appendOnce(h.byName[key], entry.Addr.String()+" "+name)
			}
		}
		if !noReverse {
			h.byName[strings.TrimSuffix(entry.ReverseName(), ".")] = nil
		}
	}
	// Beside inline entries, the default file is incidental.
	h.unread = !h.Mounted && (h.File != corefile.DefaultHostsFile || len(h.byName) == 0)
	return h
}

// wildcardAddrs returns the addresses of "*.ZONE".
func (h hostsTable) wildcardAddrs(zone string) (addrs []string) {
	for _, line := range h.byName[zone] {
		if addr, _, ok := strings.Cut(line, " *."); ok {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// effect implements [server.effectOf].
func (h hostsTable) effect(zone string) string {
	lines, listed := h.byName[zone]
	for above := zone; len(lines) == 0 && above != "."; {
		above = parent(above)
		for _, addr := range h.wildcardAddrs(above) {
			lines = append(lines, addr+" "+zone)
		}
	}
	next, fallsThrough := h.plugin.Find("fallthrough")
	switch {
	case len(lines) > 0:
		return "hosts " + strings.Join(sortedSet(lines), ", ")
	case listed:
		return reverseEntry
	case !appliesTo(h.Zones, zone):
		return ""
	case h.unread:
		return fmt.Sprintf("hosts from %s, fallthrough %t", h.File, fallsThrough)
	case !fallsThrough || !appliesTo(next.Args(), zone):
		return "hosts without fallthrough"
	default:
		return ""
	}
}
