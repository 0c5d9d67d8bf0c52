package corefile

import (
	"regexp"
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// AAAAEffect is what a Corefile does to the AAAA queries for a name.
type AAAAEffect uint8

// The effects.
const (
	AAAAUnchanged AAAAEffect = iota
	AAAANoData               // a template returns NOERROR without an answer, even if the name does not exist
	AAAANXDomain             // a template returns NXDOMAIN, even if the name exists
	AAAAAsA                  // a rewrite rule returns the rcode and records of the A query
	AAAAUnknown              // the query fails, or its response cannot be predicted
)

// AAAARules holds the lines that turn AAAA off for cluster names. They leave A queries unchanged,
// so [Corefile.AlwaysForwarded] ignores them. The zero value has none. It can be compared with
// [reflect.DeepEqual], and is safe for concurrent use.
type AAAARules struct {
	byZone dnswire.Zones[[]aaaaRule] // of the server block that serves the zone, in the order of evaluation
}

// An aaaaRule applies to its names unless an earlier rule does.
type aaaaRule struct {
	names  Names
	effect AAAAEffect
}

// Effect returns what happens to an AAAA query for name, which is as for [Names.Contains]. The
// result is valid only for a cluster name that is not in [Corefile.AlwaysForwarded].
func (r AAAARules) Effect(name []byte) AAAAEffect {
	rules, _ := r.byZone.Match(name)
	for _, rule := range rules {
		if rule.names.Contains(name) {
			return rule.effect
		}
	}
	return AAAAUnchanged
}

// AAAARules finds the lines that turn AAAA off. domain is as for [Corefile.ClusterZones].
func (c Corefile) AAAARules(domain string) AAAARules {
	byZone := map[string][]aaaaRule{}
	found := false
	for _, part := range c.clusterParts(domain) {
		rules := part.aaaaRules()
		found = found || len(rules) > 0
		// Two blocks can serve one zone on different addresses, and either may be the DNS
		// Service's.
		if others, shared := byZone[part.zone]; shared && len(others)+len(rules) > 0 {
			rules = []aaaaRule{zoneRule(part.zone, AAAAUnknown)}
		}
		byZone[part.zone] = rules
	}
	if !found {
		return AAAARules{}
	}
	r := AAAARules{byZone: dnswire.Zones[[]aaaaRule]{}}
	for zone, rules := range byZone {
		_ = r.byZone.Add(zone, rules) // an invalid zone matches no query
	}
	return r
}

func (part clusterPart) aaaaRules() (rules []aaaaRule) {
	for i, p := range part.block.Body {
		switch effect := aaaaEffect(p, part.block.Body[:i]); effect {
		case AAAAAsA: // CoreDNS runs rewrite before template, whatever the order of the lines
			return []aaaaRule{zoneRule(part.zone, effect)}
		case AAAANoData, AAAANXDomain:
			rules = append(rules, templateRules(p, part.zone, effect)...)
		default:
		}
	}
	return rules
}

func zoneRule(zone string, effect AAAAEffect) aaaaRule {
	return aaaaRule{names: Names{zones: insert(nil, zone)}, effect: effect}
}

// templateRules returns the rules within scope of a template that has the given effect.
func templateRules(p Directive, scope string, effect AAAAEffect) (rules []aaaaRule) {
	exprs := templateMatches(p)
	w := walker{scope: scope}
	for _, zone := range w.inScope(templateZones(p)) {
		if exprs == nil {
			rules = append(rules, zoneRule(zone, effect))
			continue
		}
		var matching Names
		for _, expr := range exprs {
			matching.addPattern(zone, regexp.MustCompile(expr)) // checked by templateEffect
		}
		rules = append(rules, aaaaRule{names: matching, effect: effect})
		if !fallsThrough(p, zone) {
			rules = append(rules, zoneRule(zone, AAAAUnknown)) // SERVFAIL
		}
	}
	return rules
}

// aaaaEffect returns the effect of a plugin that does nothing but turn AAAA off, and AAAAUnknown
// for any other. earlier holds the preceding lines of its server block.
func aaaaEffect(p Directive, earlier []Directive) AAAAEffect {
	switch {
	case p.Name() == "template":
		return templateEffect(p)
	case rewritesAAAA(p) && !slices.ContainsFunc(earlier, stopsAtTTL):
		return AAAAAsA
	}
	return AAAAUnknown
}

// templateEffect recognizes a template for type AAAA that gives a negative response. With another
// rcode or an extended error, the response is a failure, and those are never derived.
func templateEffect(p Directive) AAAAEffect {
	args := p.Args()
	if len(args) < 2 || (args[0] != "IN" && args[0] != "ANY") || args[1] != "AAAA" {
		return AAAAUnknown
	}
	if slices.ContainsFunc(p.allArgs(), hasVariable) {
		return AAAAUnknown
	}
	for _, expr := range templateMatches(p) {
		if _, err := regexp.Compile(expr); err != nil {
			return AAAAUnknown
		}
	}
	rcode := "NOERROR"
	for _, option := range p.Body {
		switch option.Name() {
		case "authority", "fallthrough", "match":
		case "rcode":
			rcode = strings.Join(option.Args(), " ")
		default:
			return AAAAUnknown
		}
	}
	switch rcode {
	case "NOERROR":
		return AAAANoData
	case "NXDOMAIN":
		return AAAANXDomain
	}
	return AAAAUnknown
}

// rewritesAAAA recognizes "rewrite [stop] type AAAA A". With "continue", CoreDNS does not restore
// the question, so clients discard the response.
func rewritesAAAA(p Directive) bool { return finalRewrite(p) == "type aaaa a" }

// stopsAtTTL recognizes "rewrite [stop] ttl ...". A name that it matches skips all later rewrite
// rules, including one for AAAA. Other kinds of rule need no such check, because their names are
// always forwarded.
func stopsAtTTL(p Directive) bool { return strings.HasPrefix(finalRewrite(p), "ttl ") }

// finalRewrite returns the lowercased RULE of "rewrite [stop] RULE", or "" for any other line.
func finalRewrite(p Directive) string {
	rule := strings.ToLower(strings.Join(p.allArgs(), " "))
	if p.Name() != "rewrite" || strings.HasPrefix(rule, "continue ") {
		return ""
	}
	return strings.TrimPrefix(rule, "stop ")
}
