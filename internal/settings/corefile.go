//go:build linux

package settings

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/corefile"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/freshness"
	"github.com/dnsguard/dnsguard/internal/kube"
)

// corefileDir is where the manifest mounts the ConfigMap with the Corefile. Those with its imports
// are in subdirectories, so that their keys cannot replace the Corefile.
const corefileDir = "/etc/coredns"

// corefileState is the result of the Corefile check.
type corefileState uint8

const (
	corefileMissing corefileState = iota
	corefileCacheable
	corefileBroken          // the file cannot be parsed, has an unknown plugin, or is not CoreDNS's
	corefileClientDependent // a line is known to depend on the client, or a valid import is not mounted
)

// coreDNS is what the Corefile implies for a cache. The zero value means that there is no
// Corefile to read.
type coreDNS struct {
	state           corefileState
	vanished        bool              // the Corefile is no longer mounted; the other fields describe its last reading
	syntaxError     string            // why CoreDNS rejects the mounted Corefile; see following
	lastGood        *coreDNS          // the cacheable Corefile that a broken one replaced, or nil
	uncacheable     string            // why answers cannot be shared, with file and line
	perFamily       string            // the same, only if the DNS Service has both IP families
	rotation        map[string]bool   // see [corefile.Corefile.Rotation]
	zones           map[string]string // see [corefile.Corefile.ClusterZones]; nil if unknown
	serviceOnly     corefile.Names    // see [corefile.Corefile.ServiceOnly]
	notForwarded    corefile.Names    // see [corefile.Corefile.NotForwarded]
	targets         []string          // see [corefile.Corefile.DefaultForward]
	sequential      bool              // likewise
	alwaysForwarded corefile.Names
	aaaa            corefile.AAAARules
	dependencies    corefile.Dependencies
	uncached        dnswire.Zones[bool] // see [corefile.Corefile.Uncached]
}

// corefiles is the result of reading CoreDNS's mounted files.
type corefiles struct {
	files corefile.Files
	err   error
}

func readCorefiles(dir string) corefiles {
	files, err := corefile.ReadDir(dir)
	return corefiles{files: files, err: err}
}

// analyze parses and checks the Corefile.
func (f corefiles) analyze(cfg *config.Config) coreDNS {
	if f.err != nil {
		return unreadableCoreDNS(f.err)
	}
	files := f.files
	if _, ok := files["Corefile"]; !ok {
		return withoutCorefile(files)
	}
	c, err := corefile.Parse("Corefile", files)
	if err != nil {
		result := unreadableCoreDNS(err)
		if corefile.Rejected("Corefile", files) {
			result.syntaxError = err.Error()
		}
		return result
	}

	uncacheable := c.CheckCacheable() // reported first, because the kubernetes plugin may be misspelled
	if uncacheable == nil && hasCluster(cfg) && !c.HasKubernetes() {
		return wrongCorefile("has no kubernetes plugin, so it is not the file that CoreDNS runs")
	}

	clusterDomain := cfg.ClusterDomain
	result := coreDNS{
		state:           corefileCacheable,
		rotation:        c.Rotation(),
		zones:           c.ClusterZones(clusterDomain),
		serviceOnly:     c.ServiceOnly(files),
		notForwarded:    c.NotForwarded(files),
		alwaysForwarded: c.AlwaysForwarded(files, clusterDomain),
		aaaa:            c.AAAARules(clusterDomain),
		dependencies:    c.Dependencies(clusterDomain),
		uncached:        c.Uncached(clusterDomain),
	}
	result.targets, result.sequential = c.DefaultForward()
	if uncacheable != nil {
		result.uncacheable = uncacheable.Error()
		result.state = corefileClientDependent
		if errors.Is(uncacheable, corefile.ErrUnknownPlugin) {
			result.state = corefileBroken
		}
	}
	if err := c.CheckDualStack(); err != nil {
		result.perFamily = err.Error()
	}
	return result
}

// withoutCorefile describes mounted files that lack the Corefile. It may be among the imports by
// mistake.
func withoutCorefile(files corefile.Files) coreDNS {
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if path.Base(name) == "Corefile" && strings.Contains(files[name], "kubernetes") {
			return wrongCorefile("is missing, but " + name + " is mounted")
		}
	}
	return coreDNS{}
}

// wrongCorefile describes a mount that hides the rules of the real Corefile, such as an acl.
func wrongCorefile(problem string) coreDNS {
	why := fmt.Sprintf("%s/Corefile %s: the first ConfigMap in the chart value corefile must hold CoreDNS's Corefile",
		corefileDir, problem)
	return coreDNS{state: corefileBroken, uncacheable: why, alwaysForwarded: corefile.Names{All: why}}
}

// unreadableCoreDNS describes a Corefile that could not be read or parsed.
func unreadableCoreDNS(err error) coreDNS {
	state := corefileBroken
	if errors.Is(err, corefile.ErrUnmounted) {
		state = corefileClientDependent
	}
	return coreDNS{
		state:           state,
		uncacheable:     "cannot read the CoreDNS configuration: " + err.Error(),
		alwaysForwarded: corefile.Names{All: err.Error()},
	}
}

// following returns the reading c, completed with what has to be kept from the previous one. It
// sets lastGood if c is broken and the last reading that was not broken was cacheable.
//
// A Corefile that has vanished still applies. Deleting its ConfigMap causes an outage once CoreDNS
// restarts, and direct forwarding and the answers from the watch depend on it. After a syntax
// error, the previous Corefile also still applies, as it does in a running CoreDNS.
func (c coreDNS) following(previous coreDNS) coreDNS {
	if c.state == corefileMissing && previous.state != corefileMissing {
		previous.vanished = true
		return previous
	}
	if c.syntaxError != "" && previous.parsed() {
		previous.vanished = false
		previous.syntaxError = c.syntaxError
		return previous
	}
	if previous.lastGood != nil {
		previous = *previous.lastGood
	}
	if c.state == corefileBroken && previous.state == corefileCacheable {
		// A line that depends on the client counts even in a broken Corefile.
		previous.perFamily = cmp.Or(previous.perFamily, c.perFamily)
		c.lastGood = &previous
	}
	return c
}

// parsed reports whether c describes the contents of a Corefile.
func (c coreDNS) parsed() bool { return c.zones != nil }

// standingBy reports whether only a broken Corefile keeps dnsguard from intercepting. What was
// cached under the last good one is then served in an outage, which the broken one is likely to
// cause.
func standingBy(cfg *config.Config, cluster *kube.State, h Host) bool {
	if h.coreDNS.lastGood == nil || cfg.Intercept.Mode == config.InterceptNone {
		return false
	}
	repaired := h
	repaired.coreDNS = *h.coreDNS.lastGood
	return notIntercepted(cfg, cluster, h) != "" && notIntercepted(cfg, cluster, repaired) == ""
}

// rotates returns whether the cache may reorder a name's address records: where CoreDNS
// shuffles them, or everywhere if there is no Corefile.
func (c coreDNS) rotates() func(name []byte) bool {
	zones := dnswire.Zones[bool]{}
	for zone, shuffled := range c.rotation {
		_ = zones.Add(zone, shuffled) // an invalid zone matches no query
	}
	return func(name []byte) bool {
		shuffled, _ := zones.Match(name)
		return shuffled || c.state == corefileMissing
	}
}

// freshnessRules returns which answers follow from the Services.
func (c coreDNS) freshnessRules(cfg *config.Config) freshness.Rules {
	r := freshness.Rules{
		Zones:           c.clusterZones(cfg.ClusterDomain),
		AlwaysForwarded: c.alwaysForwarded,
		NotForwarded:    c.notForwarded,
		AAAA:            c.aaaa,
		Dependencies:    c.dependencies,
		Uncached:        c.uncached,
		Rerouted:        dnswire.Zones[bool]{},
		Strict:          cfg.Intercept.Access.Strict,
	}
	if c.state == corefileMissing {
		r.AlwaysForwarded.All = corefileDir + "/Corefile is not mounted"
	}
	for _, u := range cfg.Upstreams {
		for _, zone := range u.Zones {
			// The root's servers never get the cluster's zones, which the Corefile makes
			// service-only.
			_ = r.Rerouted.Add(zone, zone != "." && !u.Servers[0].Service) // validated by package config
		}
	}
	return r
}

// clusterZones returns the zones of the cluster's Services: the Corefile's, or else clusterDomain.
func (c coreDNS) clusterZones(clusterDomain string) freshness.Zones {
	known := c.zones
	if known == nil {
		known = map[string]string{clusterDomain: clusterDomain}
	}
	zones := freshness.Zones{}
	for key, zone := range known {
		var apex []byte
		if zone != "" {
			apex, _ = dnswire.ParseName(zone)
		}
		_ = zones.Add(key, string(apex)) // an invalid zone matches no query
	}
	return zones
}

// CorefileWarnings describes what keeps the Corefile from confirming the configuration: it is
// missing, or serves another cluster domain. Each is "" if it does not apply.
func (s *Settings) CorefileWarnings() (missing, otherDomain string) {
	cfg := s.Config
	c := s.Host.coreDNS
	if s.Resolver.StaleOnly {
		c = *c.lastGood // the source of the zones
	}
	intercepting := cfg.Intercept.Mode != config.InterceptNone && s.Intercept.Off == nil

	switch {
	case s.Host.coreDNS.vanished:
		missing = corefileDir + "/Corefile has disappeared, so its last version still applies: " +
			"restore CoreDNS's ConfigMap or, if it was renamed, set the chart value corefile"
	case c.state == corefileMissing && intercepting && !s.Cluster.SkipsSafetyChecks():
		missing = fmt.Sprintf("%s/Corefile is not mounted, so answers that depend on the client would be shared: "+
			"mount CoreDNS's ConfigMap (the chart value corefile), "+
			`or confirm that there are none by annotating the Service %v with %s: "true"`,
			corefileDir, cfg.Kubernetes.DNSService, kube.SkipSafetyChecksAnnotation)
	case !s.servesClusterDomain():
		otherDomain = fmt.Sprintf("the kubernetes plugin serves %v, but clusterDomain is %s: "+
			"set it to the domain in pods' search lists, and have the plugin serve that",
			c.servedZones(), cfg.ClusterDomain)
	}
	return missing, otherDomain
}

// SyntaxWarning describes the syntax error because of which an earlier Corefile applies, or returns
// "".
func (s *Settings) SyntaxWarning() string {
	c := s.Host.coreDNS
	if c.syntaxError == "" || !c.parsed() || c.vanished {
		return ""
	}
	return c.syntaxError + ", so the previous Corefile still applies: " +
		"fix the error now, because CoreDNS cannot start with it"
}

// servesClusterDomain reports whether the kubernetes plugin serves the Services under
// clusterDomain.
func (s *Settings) servesClusterDomain() bool {
	domain, _ := dnswire.ParseName(s.Config.ClusterDomain) // validated by package config
	services, _ := dnswire.ParseName("svc." + s.Config.ClusterDomain)
	zone, _ := s.Freshness.Zones.Match(services)
	return zone == string(domain)
}

// servedZones returns the zones in which the kubernetes plugin serves the Services, sorted.
func (c coreDNS) servedZones() []string {
	zones := slices.Compact(slices.Sorted(maps.Values(c.zones)))
	return slices.DeleteFunc(zones, func(zone string) bool { return zone == "" })
}

// notIntercepted returns why all queries must bypass dnsguard, or "" if they need not.
func notIntercepted(cfg *config.Config, cluster *kube.State, h Host) string {
	service := cfg.Kubernetes.DNSService
	if dns := cluster.DNS; dns != nil && dns.Intercept.Off() {
		return fmt.Sprintf("the Service %v has the annotation %s: %q", service, kube.InterceptAnnotation, dns.Intercept)
	}
	if reason := h.Dataplane.unsupported(cfg, cluster.DNS); reason != "" {
		return reason
	}
	failed := failedChecks(cluster, h)
	if failed == "" || cluster.SkipsSafetyChecks() {
		return ""
	}
	return fmt.Sprintf(`%s; if no pod is affected, annotate the Service %v with %s: "true"`,
		failed, service, kube.SkipSafetyChecksAnnotation)
}

// failedChecks returns why a shared cache may be unsafe on this node, or "".
func failedChecks(cluster *kube.State, h Host) string {
	dualStack := cluster.DNS != nil && len(cluster.DNS.ClusterIPs) > 1
	var reasons []string
	if h.antrea {
		reasons = append(reasons, "Antrea's FQDN policies must see DNS responses")
	}
	if h.coreDNS.uncacheable != "" {
		reasons = append(reasons, h.coreDNS.uncacheable)
	}
	if h.coreDNS.perFamily != "" && dualStack {
		reasons = append(reasons, h.coreDNS.perFamily)
	}
	return strings.Join(reasons, "; ")
}
