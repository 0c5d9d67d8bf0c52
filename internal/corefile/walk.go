package corefile

import (
	"fmt"
	"maps"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// A walker collects the names that plugins may answer or alter. It ignores types and classes, and
// takes a line that it does not understand to apply to every name in scope.
type walker struct {
	files    Files
	topZones []string // the zones being examined; a line that covers one of them entirely sets Names.All
	scope    string   // the zone, within topZones, that the current server block serves
	names    Names
}

// result drops the individual names if All is set, so that equivalent sets compare equal.
func (w *walker) result() Names {
	if w.names.All != "" {
		return Names{All: w.names.All}
	}
	return w.names
}

// plugin adds the names of a plugin. The caller handles kubernetes and the plugins that run after
// it.
func (w *walker) plugin(p Directive) {
	switch args := p.Args(); p.Name() {
	case "any", "chaos", "header", "sign", "transfer": // for special queries, or flags only
	case "acl", "dnssec", "k8s_external", "multicluster":
		w.addZones(p, args...)
	case "dns64":
		w.addScope(p, "may synthesize addresses for any name")
	case "hosts":
		w.hosts(p)
	case "local":
		w.addZones(p, "localhost", "0.in-addr.arpa", "127.in-addr.arpa", "255.in-addr.arpa")
		w.addMatches(p, ".", `^localhost\.`)
	case "rewrite":
		w.rewrite(p)
	case "template":
		w.template(p)
	default:
		if !PreservesRecords(p.Name()) {
			w.addScope(p, "may answer for any name")
		}
	}
}

// podHostsFile is what a hosts plugin without arguments reads. kubelet writes it, so it holds no
// names of interest.
const podHostsFile = "/etc/hosts"

// hosts handles "hosts [FILE [ZONES...]] { ENTRIES }". It adds the entries' names, and the zones
// for which the plugin may answer beyond those.
func (w *walker) hosts(p Directive) {
	file := podHostsFile
	var zones []string
	if args := p.Args(); len(args) > 0 {
		file = args[0]
		zones = args[1:]
	}
	entries, mounted := w.hostsEntries(p, file)

	for _, zone := range w.inScope(zones) {
		switch {
		case !mounted && file != podHostsFile:
			w.addZone(p, zone, "reads "+file+", which is not available")
		case hasVariable(entries):
			w.addZone(p, zone, "has an environment variable in an entry")
		case !fallsThrough(p, zone):
			w.addZone(p, zone, "applies to the whole zone without fallthrough")
		}
	}
	for line := range strings.Lines(entries) {
		w.hostsEntry(p, line)
	}
}

// hostsEntries returns the lines of a hosts plugin's file, if that is mounted, and those of its
// body.
func (w *walker) hostsEntries(p Directive, file string) (entries string, mounted bool) {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(w.files)) {
		if path.Base(name) == path.Base(file) { // of several, CoreDNS may read any
			parts = append(parts, w.files[name])
			mounted = true
		}
	}
	for _, line := range p.Body {
		parts = append(parts, strings.Join(line.Words, " "))
	}
	return strings.Join(parts, "\n"), mounted
}

// hostsEntry adds the names in a line of a hosts file, and the reverse name of its address. It
// skips options and invalid lines.
func (w *walker) hostsEntry(p Directive, line string) {
	line, _, _ = strings.Cut(line, "#")
	fields := strings.Fields(line)
	if len(fields) < 2 {
		return
	}
	addr, err := netip.ParseAddr(fields[0])
	if err != nil {
		return
	}

	reverse, _ := dns.ReverseAddr(addr.WithZone("").String()) // the address is valid
	w.addName(reverse)
	for _, name := range fields[1:] {
		if parent, ok := strings.CutPrefix(name, "*."); ok {
			w.addZones(p, parent)
		} else {
			w.addName(name)
		}
	}
}

// template handles "template CLASS TYPE [ZONES...]". A name that does not match gets SERVFAIL
// unless it falls through.
func (w *walker) template(p Directive) {
	exprs := templateMatches(p)
	for _, zone := range w.inScope(templateZones(p)) {
		if exprs == nil || !fallsThrough(p, zone) {
			w.addZone(p, zone, wholeZone)
			continue
		}
		for _, expr := range exprs {
			w.addMatches(p, zone, expr)
		}
	}
}

// templateZones returns the ZONES of "template CLASS TYPE [ZONES...]".
func templateZones(p Directive) []string { return p.Words[min(3, len(p.Words)):] }

// templateMatches returns a template's regular expressions. Without any, it matches every name.
func templateMatches(p Directive) (exprs []string) {
	for _, option := range p.Body {
		if option.Name() == "match" {
			exprs = append(exprs, option.Args()...)
		}
	}
	return exprs
}

// rewrite handles "rewrite [continue|stop] FIELD ...". Rules that see an already rewritten name
// need no special case: the rule that rewrote it has added the original.
func (w *walker) rewrite(p Directive) {
	words := p.allArgs()
	if len(words) < 2 {
		w.addScope(p, wholeZone)
		return
	}
	if strings.EqualFold(words[0], "continue") || strings.EqualFold(words[0], "stop") {
		words = words[1:]
	}

	switch field, args := strings.ToLower(words[0]), words[1:]; {
	case field == "ttl": // changes no record's data
	case field == "name" && len(args) == 2, field == "rcode" && len(args) == 3: // FROM TO, or NAME FROM TO
		w.rewriteRule(p, "exact", args[0])
	case (field == "name" || field == "rcode") && len(args) > 2: // the same, with the kind of match first
		w.rewriteRule(p, strings.ToLower(args[0]), args[1])
	default:
		w.addScope(p, wholeZone)
	}
}

// rewriteRule adds the names that a rule matches. Except in a regular expression, CoreDNS appends a
// dot to from and compares strings, so the suffix "ample.com" matches example.com.
func (w *walker) rewriteRule(p Directive, kind, from string) {
	literal := dns.Fqdn(strings.ToLower(from))
	scope := "." + strings.TrimPrefix(dns.Fqdn(w.scope), ".") // how every name below it ends
	switch {
	case hasVariable(from):
		w.addScope(p, "matches an environment variable")
	case kind == "exact":
		w.addName(literal)
	case kind == "regex":
		w.addMatches(p, ".", from)
	case kind == "prefix":
		w.addMatches(p, ".", "^"+regexp.QuoteMeta(literal))
	case kind == "substring" && !strings.Contains(scope, literal):
		w.addMatches(p, ".", regexp.QuoteMeta(literal))
	case kind == "suffix" && !strings.HasSuffix(scope, literal):
		if strings.HasSuffix(literal, scope) {
			w.addMatches(p, ".", regexp.QuoteMeta(literal)+"$")
		}
	default:
		w.addScope(p, wholeZone)
	}
}

// wholeZone is the usual reason for [Names.All].
const wholeZone = "applies to the whole zone"

// addScope adds every name in scope. why continues a sentence that starts with the name of line.
func (w *walker) addScope(line Directive, why string) { w.addZone(line, w.scope, why) }

// addZones adds the zones that a line has as arguments.
func (w *walker) addZones(line Directive, args ...string) {
	for _, zone := range w.inScope(args) {
		w.addZone(line, zone, wholeZone)
	}
}

// addZone adds a zone that is in scope.
func (w *walker) addZone(line Directive, zone, why string) {
	if w.names.All == "" && slices.Contains(w.topZones, zone) {
		w.names.All = fmt.Sprintf("%s: %s %s", line.Pos, line.Name(), why)
	}
	w.names.zones = insert(w.names.zones, zone)
}

// addName adds one name if it is in scope.
func (w *walker) addName(name string) {
	name = strings.ToLower(name)
	if contains(w.scope, name) {
		w.names.exact = insert(w.names.exact, name)
	}
}

// addMatches adds the names in scope and in zone that match a regular expression.
func (w *walker) addMatches(line Directive, zone, expr string) {
	compiled, err := regexp.Compile(expr)
	for _, zone := range w.inScope([]string{zone}) {
		if err != nil || hasVariable(expr) {
			w.addZone(line, zone, "has a regular expression that cannot be evaluated")
		} else {
			w.names.addPattern(zone, compiled)
		}
	}
}

// inScope returns the parts of a line's zones that are in scope. Without arguments, a line applies
// to its whole server block.
func (w *walker) inScope(args []string) (zones []string) {
	if len(args) == 0 {
		return []string{w.scope}
	}
	for _, zone := range zoneArgs(args) {
		if hasVariable(zone) || contains(zone, w.scope) {
			zones = append(zones, w.scope)
		} else if contains(w.scope, zone) {
			zones = append(zones, zone)
		}
	}
	return zones
}

// fallsThrough reports whether a plugin passes on all the names in zone that it has no answer for.
func fallsThrough(p Directive, zone string) bool {
	found := false
	for _, option := range p.Body {
		if option.Name() == "fallthrough" { // the last one counts
			found = len(option.Args()) == 0 || containedIn(zoneArgs(option.Args()), zone)
		}
	}
	return found
}

// zoneArgs normalizes a plugin's zones. Like a server block's, they may have a transport and a
// port.
func zoneArgs(args []string) (zones []string) {
	for _, a := range (Directive{Words: args}).Addresses() {
		zones = append(zones, a.Zones...)
	}
	return zones
}

// containedIn reports whether name is in one of zones.
func containedIn(zones []string, name string) bool {
	return slices.ContainsFunc(zones, func(zone string) bool { return contains(zone, name) })
}

// hasVariable reports whether CoreDNS would substitute an environment variable in s.
func hasVariable(s string) bool { return strings.Contains(s, "{$") || strings.Contains(s, "{%") }
