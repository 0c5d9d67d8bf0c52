package corefile

import (
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// OnlyForObsoleteTypes reports whether a plugin concerns only queries of type ANY or HINFO
// (RFC 8482), on which no application depends. A rule for any other type, such as TXT, may be a
// security measure.
func OnlyForObsoleteTypes(p Directive) bool {
	types := matchedTypes(p)
	return types != nil && !slices.ContainsFunc(types, func(t string) bool { return t != "ANY" && t != "HINFO" })
}

// sparesAddresses reports whether a plugin is known to leave all A and AAAA queries alone.
func sparesAddresses(p Directive) bool {
	mayBeAddress := func(name string) bool {
		qtype, known := dns.StringToType[name] // an environment variable is not
		return !known || qtype == dns.TypeA || qtype == dns.TypeAAAA
	}
	types := matchedTypes(p)
	return types != nil && !slices.ContainsFunc(types, mayBeAddress)
}

// matchedTypes returns the types, in uppercase, of the only queries that a plugin answers or
// alters. It returns nil if the plugin is not known to be limited to some types.
func matchedTypes(p Directive) []string {
	switch args := p.Args(); p.Name() {
	case "template": // template CLASS TYPE, where ANY matches every query
		if len(args) > 1 && args[1] != "ANY" {
			return args[1:2]
		}
	case "rewrite": // rewrite [stop] type FROM TO
		if rule := strings.Fields(finalRewrite(p)); len(rule) == 3 && rule[0] == "type" {
			return []string{strings.ToUpper(rule[1])}
		}
	case "acl":
		return aclTypes(p)
	}
	return nil
}

// aclTypes is matchedTypes for an acl, whose rules are "ACTION [type QTYPE...] [net SOURCE...]".
func aclTypes(p Directive) (all []string) {
	for _, rule := range p.Body {
		if strings.EqualFold(rule.Name(), "allow") {
			continue
		}
		types := aclSection(rule, "type")
		if types == nil || slices.Contains(types, "*") {
			return nil
		}
		all = append(all, types...)
	}
	return all
}

// aclSection returns the words of an acl rule that follow a keyword, "type" or "net", in uppercase.
func aclSection(rule Directive, keyword string) (words []string) {
	var section string
	for _, word := range rule.Args() {
		if lower := strings.ToLower(word); lower == "type" || lower == "net" {
			section = lower
		} else if section == keyword {
			words = append(words, strings.ToUpper(word))
		}
	}
	return words
}
