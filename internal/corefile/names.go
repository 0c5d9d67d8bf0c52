package corefile

import (
	"regexp"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// Names is a set of domain names. The zero value is empty. Two sets that are derived from
// equivalent configurations are equal under [reflect.DeepEqual]. A set is safe for concurrent use.
type Names struct {
	// All, if not empty, means that the set holds every name, and says why:
	// "Corefile:7: template applies to the whole zone".
	All string

	exact    map[string]bool     // lowercase wire format
	zones    dnswire.Zones[bool] // likewise; each with the names below it
	patterns []pattern           // sorted
}

// A pattern holds the names in a zone that match a regular expression. As in CoreDNS, the
// expression sees the name in lowercase with a final dot.
type pattern struct {
	zone []byte
	expr *regexp.Regexp
}

// Contains reports whether the set holds name, which must be valid, lowercase and in wire format.
func (n Names) Contains(name []byte) bool {
	if n.All != "" || n.exact[string(name)] {
		return true
	}
	if _, ok := n.zones.Match(name); ok {
		return true
	}
	if len(n.patterns) == 0 {
		return false
	}
	text := dnswire.NameString(name)
	return slices.ContainsFunc(n.patterns, func(p pattern) bool {
		return dnswire.IsSubdomain(name, p.zone) && p.expr.MatchString(text)
	})
}

// wireName converts a lowercase name, which may have escapes, to wire format.
func wireName(name string) ([]byte, error) {
	var buf [dnswire.MaxNameLen]byte
	n, err := dns.PackDomainName(dns.Fqdn(name), buf[:], 0, nil, false)
	if err != nil {
		return nil, err
	}
	return slices.Clone(buf[:n]), nil
}

// insert adds a name to set, which may be nil. An invalid name is left out, since no query can
// carry it.
func insert(set map[string]bool, name string) map[string]bool {
	wire, err := wireName(name)
	if err != nil {
		return set
	}
	if set == nil {
		set = map[string]bool{}
	}
	set[string(wire)] = true
	return set
}

// addPattern adds the names in zone that match expr.
func (n *Names) addPattern(zone string, expr *regexp.Regexp) {
	wire, err := wireName(zone)
	if err != nil {
		return
	}
	p := pattern{zone: wire, expr: expr}
	i, found := slices.BinarySearchFunc(n.patterns, p, func(a, b pattern) int {
		return strings.Compare(string(a.zone)+a.expr.String(), string(b.zone)+b.expr.String())
	})
	if !found {
		n.patterns = slices.Insert(n.patterns, i, p)
	}
}
