package agent

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/search"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// settings are all that a configuration and a state of the cluster decide. They do not
// change: others take their place.
type settings struct {
	config  *config.Config
	cluster *kube.State // without parts, where nothing is known
	machine machine

	service    []netip.Addr // the addresses of the cluster's DNS Service, one for each IP family
	noService  error        // why service is empty
	noUpstream error        // the same, if the Service is an upstream: then nobody can be asked

	resolverSettings  resolver.Settings // without Forwarder
	upstreamConfig    upstream.Config   // without functions, so that it can be compared
	interceptSettings intercept.Settings
	notIntercepted    string // why all queries take the ordinary path; empty: they need not
}

// dnsPort is the port of the cluster's DNS Service, as kubelet assumes it.
const dnsPort = 53

// build makes the settings. It depends on nothing but its arguments.
func build(cfg *config.Config, cluster *kube.State, m machine) (*settings, error) {
	s := &settings{config: cfg, cluster: cluster, machine: m}
	if cluster.DNS != nil {
		s.service = cluster.DNS.ClusterIPs
	}
	fromCluster := len(s.service) > 0
	if addr, err := netip.ParseAddr(m.service); err == nil && !fromCluster {
		s.service = []netip.Addr{addr}
	}
	if len(s.service) == 0 {
		s.noService = serviceUnknown(cfg.Kubernetes.DNSService, cluster)
		if usesService(cfg) {
			s.noUpstream = s.noService
		}
	}

	var err error
	if s.resolverSettings, err = resolverSettings(cfg, cluster, m); err != nil {
		return nil, err
	}
	if s.upstreamConfig, err = upstreamConfig(cfg, s.service, m); err != nil {
		return nil, fmt.Errorf("upstreams: %w", err)
	}
	if cfg.Intercept.Mode == config.InterceptNone {
		return s, nil
	}
	s.notIntercepted = notIntercepted(cfg, cluster, m)
	s.interceptSettings = interceptSettings(s)
	return s, s.interceptSettings.Rules.Validate()
}

func resolverSettings(cfg *config.Config, cluster *kube.State, m machine) (r resolver.Settings, err error) {
	policy, err := search.New(search.Config{
		ClusterDomain: cfg.ClusterDomain, Domains: searchDomains(cfg, m.searches), NDots: cfg.Search.NDots,
	})
	if err != nil {
		return r, fmt.Errorf("search: %w", err)
	}
	lists := make(map[netip.Addr]*search.List, len(cluster.Clients))
	for a, c := range cluster.Clients {
		lists[a] = policy.ListOf(search.Pod{
			Namespace: c.Namespace, HostNetwork: c.HostNetwork, DNSPolicy: search.DNSPolicy(c.DNSPolicy),
			Searches: c.Searches, NDots: c.NDots, Expand: *cmp.Or(c.Expand, &cfg.Search.Expand),
		})
	}
	r = resolver.Settings{
		Search: &resolver.Search{
			Policy: policy, Lookahead: cfg.Search.Lookahead,
			Clients: lists, Namespaces: cluster.Namespaces,
		},
		Limits: resolver.Limits{
			InFlight: cfg.Limits.InFlight, InFlightPerClient: cfg.Limits.InFlightPerClient,
		},
		StaleAfter: cfg.Timeouts.Stale, Prefetch: cfg.Cache.Prefetch,
	}
	for _, t := range cfg.Search.Types {
		r.Search.Types = append(r.Search.Types, uint16(t))
	}
	if cfg.AAAA == config.AAAANoData {
		if r.AAAAZone, err = dnswire.ParseName(cfg.ClusterDomain); err != nil {
			return r, fmt.Errorf("clusterDomain: %w", err)
		}
	}
	zones := dnswire.Zones[cache.TTLPolicy]{}
	for name, z := range cfg.Cache.Zones {
		if err := zones.Add(name, cache.TTLPolicy(z)); err != nil {
			return r, fmt.Errorf("cache.zones: %w", err)
		}
	}
	r.CachePolicy.TTL = func(name []byte) cache.TTLPolicy {
		limits, _ := zones.Match(name)
		return limits
	}
	return r, nil
}

// upstreamConfig returns the routes. Those that have only the DNS Service are omitted until its
// addresses are known.
func upstreamConfig(cfg *config.Config, service []netip.Addr, m machine) (upstream.Config, error) {
	u := upstream.Config{
		ClusterDomain: cfg.ClusterDomain,
		Timeouts:      upstream.Timeouts{Hedge: cfg.Timeouts.Hedge, Retry: cfg.Timeouts.Retry, Total: cfg.Timeouts.Total},
		Budget:        upstream.Budget{Hedge: cfg.Budget.Hedge, Retry: cfg.Budget.Retry},
	}
	for _, up := range cfg.Upstreams {
		r := upstream.Route{Zones: up.Zones}
		switch up.Protocol {
		case config.ProtocolUDP:
			r.Protocol = upstream.UDPOnly
		case config.ProtocolTCP:
			r.Protocol = upstream.TCPOnly
		}
		for _, s := range up.Servers {
			switch {
			case s.Service:
				for _, addr := range service {
					r.Servers = append(r.Servers, upstream.Server{Addr: netip.AddrPortFrom(addr, dnsPort), Service: true})
				}
			case s.File == "" && m.isSelf(cfg.Listen, s.Addr):
				return u, fmt.Errorf("%v is an address of our own: forwarding to it would loop", s.Addr)
			case s.File == "":
				r.Servers = append(r.Servers, upstream.Server{Addr: s.Addr})
			case len(m.nameservers[s.File]) == 0:
				return u, fmt.Errorf("no nameservers in %s, or none but ourselves", s.File)
			}
			for _, addr := range m.nameservers[s.File] {
				r.Servers = append(r.Servers, upstream.Server{Addr: addr})
			}
		}
		if len(r.Servers) > 0 {
			u.Routes = append(u.Routes, r)
		}
	}
	return u, nil
}

// usesService reports whether the cluster's DNS Service is an upstream.
func usesService(cfg *config.Config) bool {
	return slices.ContainsFunc(cfg.Upstreams, func(u config.Upstream) bool {
		return slices.ContainsFunc(u.Servers, func(s config.Server) bool { return s.Service })
	})
}

// serviceUnknown says why the address of the DNS Service is not known, and what to do.
func serviceUnknown(name config.ServiceName, cluster *kube.State) error {
	why, fix := "the cluster has not told it, and the environment has no "+serviceVariable(name), "run in its namespace, or name the servers' addresses"
	switch {
	case cluster.DNS == nil:
	case slices.Contains(cluster.Missing, kube.Name(name)):
		why, fix = "the cluster has no such Service", "create it, name another in kubernetes.dnsService, or name the servers' addresses"
	default:
		why, fix = "it has no ClusterIP (headless, or an ExternalName)", "name another in kubernetes.dnsService, or name the servers' addresses"
	}
	return fmt.Errorf("the address of the Service %v is not known: %s; %s", name, why, fix)
}

// searchDomains returns the domains that pods of this node search after the cluster's:
// the configured ones or, in a cluster, the node's. Where we are no pod with dnsPolicy
// Default, the node's are not ours, which have the cluster's, too.
func searchDomains(cfg *config.Config, node []string) (domains []string) {
	if len(cfg.Search.Domains) > 0 || cfg.Kubernetes.Source == config.SourceNone {
		return cfg.Search.Domains
	}
	for _, d := range node {
		folded := strings.ToLower(d)
		w, err := dnswire.ParseName(d)
		if err == nil && len(w) > 1 && folded != cfg.ClusterDomain && !strings.HasSuffix(folded, "."+cfg.ClusterDomain) {
			domains = append(domains, d)
		}
	}
	return domains
}
