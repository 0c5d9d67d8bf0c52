package config

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// check validates the constraints between keys.
func (r *reader) check(c *Config) {
	k, hasCluster, mode := c.Kubernetes, c.Kubernetes.Source != SourceNone, c.Intercept.Mode
	r.require(k.Source == SourceAPI || k.Kubeconfig == "",
		"requires kubernetes.source api", "kubernetes.kubeconfig", "kubernetes.source")
	r.require(hasCluster || !mode.CoversClusterIP(),
		fmt.Sprintf("is %s, which needs kubernetes.source api", mode), "intercept.mode", "kubernetes.source")
	r.require(k.WatchPods || !c.Search.Expand,
		"is true, which needs kubernetes.watchPods for pods' search lists", "search.expand", "kubernetes.watchPods")
	r.require(hasCluster || !c.Guard.Enabled,
		"is true, which needs kubernetes.source api", "guard.enabled", "kubernetes.source")

	host, port, err := net.SplitHostPort(c.HTTP)
	if err == nil {
		_, err = netip.ParseAddrPort(net.JoinHostPort(cmp.Or(host, "::"), port))
	}
	r.require(err == nil || c.HTTP == "", fmt.Sprintf("is %q, allowed: [IP]:port, or empty", c.HTTP), "http")
	r.require(len(c.Listen) > 0 || mode.CoversClusterIP(),
		"is empty, allowed: at least one address, or intercept.mode cluster-ip or observe", "listen", "intercept.mode")
	for i, a := range c.Listen {
		r.require(mode == InterceptNone || a.Port() == dnsPort && !a.Addr().IsUnspecified(),
			fmt.Sprintf("is %v, allowed: a specific address with port 53, or intercept.mode none", a), fmt.Sprintf("listen[%d]", i), "intercept.mode")
	}

	v4, v6 := c.Intercept.Listener.AliasesIPv4, c.Intercept.Listener.AliasesIPv6
	r.require(v4.Addr().Is4() && v4.Bits() == 20, fmt.Sprintf("is %v, allowed: an IPv4 /20", v4), "intercept.listener.aliasesIPv4")
	r.require(v6.Bits() == 116, fmt.Sprintf("is %v, allowed: an IPv6 /116", v6), "intercept.listener.aliasesIPv6")

	var zones []string
	for i, u := range c.Upstreams {
		path := fmt.Sprintf("upstreams[%d]", i)
		r.require(len(u.Zones) > 0 && len(u.Servers) > 0, "has no zone or no server", path)
		for _, zone := range u.Zones {
			r.require(!slices.Contains(zones, zone), fmt.Sprintf("has the zone %q, which is listed twice", zone), path)
			zones = append(zones, zone)
		}
		for _, s := range u.Servers {
			r.require(!slices.Contains(c.Listen, s.Addr),
				fmt.Sprintf("has the server %v, which is also in listen and would cause a loop", s.Addr), path, "listen")
		}
		r.require(hasCluster || !slices.ContainsFunc(u.Servers, func(s Server) bool { return s.Service }),
			"has the server service, which needs kubernetes.source api", path, "kubernetes.source")
	}

	t := c.Timeouts
	r.require(t.Stale < t.Total, fmt.Sprintf("is out of order, allowed: stale < total (now %v, %v)", t.Stale, t.Total), "timeouts.stale", "timeouts.total")

	for i, domain := range c.Search.Domains {
		r.require(domain != c.ClusterDomain && domain != "svc."+c.ClusterDomain,
			fmt.Sprintf("is %s, which is already in every pod's search list", domain), fmt.Sprintf("search.domains[%d]", i), "clusterDomain")
	}
}

// require reports a problem unless ok. keys are the keys that the constraint involves, and the problem
// is reported at the first one that the user has set. It is suppressed if one of them is already
// invalid, because ok was then computed from a value that the user did not intend.
func (r *reader) require(ok bool, problem string, keys ...string) {
	if ok || slices.ContainsFunc(keys, r.isInvalid) {
		return
	}
	given := slices.IndexFunc(keys, func(key string) bool { return r.given[key] != "" })
	r.problem(keys[max(given, 0)], "%s", problem)
}

// isInvalid reports whether a key, its section or one of its entries has a problem.
func (r *reader) isInvalid(key string) bool {
	return slices.ContainsFunc(r.invalid, func(invalid string) bool {
		return strings.HasPrefix(invalid, key) || strings.HasPrefix(key, invalid)
	})
}
