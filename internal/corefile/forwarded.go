package corefile

import (
	"maps"
	"slices"
	"strings"
)

// AlwaysForwarded returns the names in the cluster's zones whose addresses may not follow from the
// Services alone, because another plugin or server block may answer for them. It errs towards
// including a name. The quirks of the kubernetes plugin itself, such as ns.dns, are not included,
// and neither are rules for other types of query. Lines that only turn AAAA off are left to
// [Corefile.AAAARules], which the caller must apply too.
//
// files supplies hosts files, and domain is as for [Corefile.ClusterZones]. Zones, hosts entries
// and rewritten names that lie outside the cluster's zones do not affect the result.
func (c Corefile) AlwaysForwarded(files Files, domain string) Names {
	w := walker{files: files, topZones: c.serviceZones(domain)}
	if len(w.topZones) == 0 {
		return Names{All: "no kubernetes plugin is known to serve the cluster's zone"}
	}
	// The DNS Service may lead to another port, whose block passes only some names on to the
	// plugin.
	for _, block := range c.onOtherPorts() {
		w.otherPort(block)
	}
	for _, part := range c.clusterParts(domain) {
		w.clusterPart(part)
	}
	return w.result()
}

// clusterPart adds the names in a part of a cluster zone that its server block may answer otherwise
// than from the Services.
func (w *walker) clusterPart(part clusterPart) {
	w.scope = part.zone
	if !part.kubernetes {
		w.addScope(part.block, "is another server block that may serve the zone")
		return
	}
	for i, p := range part.block.Body {
		switch p.Name() {
		case "auto", "etcd", "file", "forward", "grpc", "nomad", "secondary": // reached only by fallthrough
		case "kubernetes":
			w.kubernetes(p)
		default:
			onlyTurnsAAAAOff := aaaaEffect(p, part.block.Body[:i]) != AAAAUnknown
			if !onlyTurnsAAAAOff && !sparesAddresses(p) {
				w.plugin(p)
			}
		}
	}
}

// otherPort adds the cluster's names that a server block on another port covers.
func (w *walker) otherPort(block Directive) {
	for _, top := range w.topZones {
		w.scope = top
		for _, key := range block.plainZones() {
			for _, zone := range w.inScope([]string{key}) {
				w.addZone(block, zone, "is a server block on another port that may serve the zone")
			}
		}
	}
}

// kubernetes adds the names for which the plugin's options change the answer.
func (w *walker) kubernetes(p Directive) {
	for _, option := range p.Body {
		switch option.Name() {
		case "fallthrough", "multicluster":
			w.addZones(option, option.Args()...)
		case "endpoint", "kubeconfig":
			w.addScope(option, "may refer to another cluster")
		default:
			if !exposesAllServices(option.Name()) {
				w.addScope(option, "may hide Services")
			}
		}
	}
}

// exposesAllServices reports whether an option of the kubernetes plugin is known to have no effect
// on which Services have a name.
func exposesAllServices(option string) bool {
	switch option {
	case "apiserver_burst", "apiserver_max_inflight", "apiserver_qps", "endpoint", "endpoint_pod_names",
		"fallthrough", "kubeconfig", "multicluster", "noendpoints", "pods", "resyncperiod", "startup_timeout",
		"tls", "ttl", "upstream", "zonal":
		return true
	}
	return false
}

// Dependencies says which answers of the kubernetes plugin can change with endpoints, pods or
// labels, and so without a change that a watch of Services would report.
type Dependencies struct {
	Services bool // the names of existing Services
	Pods     bool // the names under pod.<zone>
}

// Dependencies examines the options of the kubernetes plugins that serve the cluster's zones. An
// unknown option is taken to affect all names. domain is as for [Corefile.ClusterZones].
func (c Corefile) Dependencies(domain string) Dependencies {
	var d Dependencies
	for _, part := range c.clusterParts(domain) {
		if !part.kubernetes {
			continue
		}
		plugin, _ := part.block.Find("kubernetes")
		for _, option := range plugin.Body {
			switch name := option.Name(); {
			case name == "namespaces": // a fixed list
			case name == "ignore", name == "labels": // labels also selects pods, but only verified ones
				d.Services = true
			case name == "pods":
				d.Pods = d.Pods || mayVerifyPods(option)
			case !exposesAllServices(name):
				d.Services = true
				d.Pods = true
			}
		}
	}
	return d
}

// mayVerifyPods reports whether the option "pods MODE" may make answers depend on which pods exist.
func mayVerifyPods(option Directive) bool {
	mode := strings.Join(option.Args(), " ")
	return mode != "insecure" && mode != "disabled"
}

// serviceZones returns the zones in which the kubernetes plugin serves this cluster's Services,
// sorted.
func (c Corefile) serviceZones(domain string) []string {
	zones := slices.Compact(slices.Sorted(maps.Values(c.ClusterZones(domain))))
	return slices.DeleteFunc(zones, func(zone string) bool { return zone == "" })
}

// A clusterPart is a cluster zone, or a subdomain of one, and the server block that gets its
// queries.
type clusterPart struct {
	zone       string
	block      Directive
	kubernetes bool // the block's kubernetes plugin serves Services there
}

// clusterParts pairs each cluster zone with the server block that CoreDNS would choose for it,
// which is the one with the longest matching key, and with the blocks that take over its
// subdomains. A key that is an environment variable may match any zone.
func (c Corefile) clusterParts(domain string) (parts []clusterPart) {
	blocks := c.onKubernetesPort()
	zones := c.serviceZones(domain)
	keys := slices.Collect(maps.Keys(blocks.Blocks()))
	for _, block := range blocks {
		for _, key := range block.plainZones() {
			for _, zone := range zones {
				part := clusterPart{zone: zone, block: block}
				longerMatch := func(other string) bool { return !contains(other, key) && contains(other, zone) }
				switch {
				case hasVariable(key):
					parts = append(parts, part)
					continue
				case contains(zone, key): // the block serves the zone, or takes over a subdomain
					part.zone = key
				case !contains(key, zone) || slices.ContainsFunc(keys, longerMatch):
					continue // the block gets none of the zone's queries
				}
				part.kubernetes = containedIn(block.kubernetesZones(domain), part.zone)
				parts = append(parts, part)
			}
		}
	}
	return parts
}
