package corefile

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// ErrUnknownPlugin is wrapped by the error for a plugin of which nothing is known. It may be
// misspelled.
var ErrUnknownPlugin = errors.New("not known to give every client the same answer")

// CheckCacheable returns nil if every plugin is known to give all clients the same answer within
// one IP family. Otherwise the error names the first line that is known to depend on the client or,
// if there is none, the first unknown plugin.
func (c Corefile) CheckCacheable() error {
	var firstUnknown error
	for _, block := range c {
		for _, plugin := range block.Body {
			err := checkPlugin(plugin)
			if err == nil && !PreservesRecords(plugin.Name()) {
				err = checkLines(plugin, hasMetadataLabel, "uses a metadata label, which can describe the client")
			}
			if err != nil && !errors.Is(err, ErrUnknownPlugin) {
				return err
			}
			if firstUnknown == nil {
				firstUnknown = err
			}
		}
	}
	return firstUnknown
}

// CheckDualStack returns an error that names the first line whose answers depend on the IP family
// of the query. That matters only if the DNS Service has a ClusterIP in both.
func (c Corefile) CheckDualStack() error {
	for _, block := range c {
		for _, plugin := range block.Body {
			_, allowsIPv4 := plugin.Find("allow_ipv4")
			if plugin.Name() == "dns64" && !allowsIPv4 {
				return fmt.Errorf("%s: dns64 without allow_ipv4 depends on the client's address family, "+
					"and the DNS Service has two", plugin.Pos)
			}
		}
	}
	return nil
}

// PreservesRecords reports whether a plugin leaves the set of records in an answer unchanged.
// That includes metadata and geoip: the plugins that use their values are checked instead.
func PreservesRecords(plugin string) bool {
	switch plugin {
	case "bind", "bufsize", "cache", "cancel", "debug", "dnstap", "errors", "geoip", "grpc_server", "health",
		"https", "https3", "k8s_event", "kubeapi", "loadbalance", "log", "loop", "metadata", "minimal", "multisocket",
		"nsid", "on", "pprof", "prometheus", "quic", "ready", "reload", "root", "shed", "timeouts", "tls", "trace":
		return true
	}
	return false
}

// checkPlugin returns nil if a plugin is known to give all clients the same answer, provided that
// it uses no metadata label.
func checkPlugin(p Directive) error {
	switch p.Name() {
	case "any", "auto", "azure", "chaos", "clouddns", "dns64", "dnssec", "erratic", "etcd", "file", "forward", "grpc",
		"header", "hosts", "k8s_external", "kubernetes", "local", "multicluster", "nomad", "route53", "secondary",
		"sign", "siit":
		return nil
	case "autopath", "firewall", "proxyproto", "tsig", "view", "whoami":
		return fmt.Errorf("%s: plugin %s depends on the client", p.Pos, p.Name())
	case "dynupdate", "transfer":
		return fmt.Errorf("%s: plugin %s takes messages over TCP that dnsguard does not relay", p.Pos, p.Name())
	case "acl":
		return checkLines(p, matchesSource, "matches the client's address")
	case "rewrite":
		return checkLines(p, rewritesEDNS, "sets EDNS options, which can identify the client")
	case "template":
		return checkLines(p, templateUsesClient, "may use the client's address, metadata or EDNS options")
	}
	if !PreservesRecords(p.Name()) {
		return fmt.Errorf("%s: plugin %s is %w", p.Pos, p.Name(), ErrUnknownPlugin)
	}
	return nil
}

// checkLines returns an error for the first line of a plugin that is client-dependent.
func checkLines(p Directive, dependent func(Directive) bool, why string) error {
	for _, line := range append([]Directive{p}, p.Body...) {
		if dependent(line) {
			return fmt.Errorf("%s: %s %s", line.Pos, p.Name(), why)
		}
	}
	return nil
}

// metadataLabel matches the start of a placeholder such as {kubernetes/client-namespace}.
var metadataLabel = regexp.MustCompile(`{/?[\w.-]+/`)

// hasMetadataLabel reports whether a line may insert metadata. Since CoreDNS 1.15, a label in the TO
// of "rewrite name regex FROM TO metadata" can give each namespace its own answer. The word
// "metadata" alone proves nothing: it is also a host name on GCP.
func hasMetadataLabel(line Directive) bool {
	args := line.allArgs()
	for i := 1; i < len(args); i++ {
		if args[i] == "metadata" && hasVariable(args[i-1]) { // the variable may hold the label
			return true
		}
	}
	return slices.ContainsFunc(line.Words, metadataLabel.MatchString)
}

// matchesSource reports whether an acl rule, "ACTION [type QTYPE...] [net SOURCE...]",
// applies to only some clients.
func matchesSource(rule Directive) bool {
	return slices.ContainsFunc(aclSection(rule, "net"), func(source string) bool { return source != "*" })
}

func rewritesEDNS(line Directive) bool {
	return slices.ContainsFunc(line.Words, func(word string) bool { return strings.EqualFold(word, "edns0") })
}

var (
	templateAction = regexp.MustCompile(`(?s){{.*?}}`)
	// clientField matches the template fields that describe the client, and "." and "$",
	// which stand for all fields.
	clientField = regexp.MustCompile(`\.(Remote|Meta|Message)\b|[\s({][.$][\s)|}]`)
)

func templateUsesClient(line Directive) bool {
	// Expressions can call client_ip(). CoreDNS also accepts one on the line of "rcode CODE".
	if slices.Contains(line.Words, "var") || slices.Contains(line.Words, "expr") {
		return true
	}
	actions := templateAction.FindAllString(strings.Join(line.Words, " "), -1)
	return slices.ContainsFunc(actions, clientField.MatchString)
}
