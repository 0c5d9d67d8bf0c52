//go:build linux

package settings

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/intercept/access"
	"github.com/dnsguard/dnsguard/internal/intercept/listener"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/iptables"
)

// interceptSettings returns what the configuration, the cluster and the host determine.
func interceptSettings(s *Settings) intercept.Settings {
	cfg := s.Config
	dns := s.Cluster.DNS
	if dns == nil {
		dns = new(kube.DNSService)
	}
	observe := cfg.Intercept.Mode == config.InterceptObserve

	out := intercept.Settings{
		Settings: listener.Settings{
			Rules: iptables.Config{
				ClusterIPs: s.Service,
				// Until the Service is listed, its address comes from the environment, which has
				// only one family. The rules of a previous daemon may have both.
				Provisional: len(dns.ClusterIPs) == 0,
				Addresses:   linkLocalAddrs(cfg, dns.ClusterIPs),
				Zone:        cfg.Intercept.Zone,
			},
			RulesOnly:           observe,
			InterceptClusterIPs: cfg.Intercept.Mode.CoversClusterIP(),
			CheckAccess:         cfg.Intercept.Access.Check,
			Exclude:             slices.Clone(cfg.Intercept.Exclude),
			Pods:                map[netip.Addr]bool{},
		},
		Observe:         observe,
		ReinjectRefused: dns.SkipSafetyChecks.On(), // the acl may be in a Corefile that we cannot read
		Access:          access.Settings{Lease: cfg.Intercept.Access.Lease, Strict: cfg.Intercept.Access.Strict},
	}
	listener := cfg.Intercept.Listener
	out.Rules.Listener = iptables.Listener{Port: listener.Port, HeartbeatTimeout: cfg.Intercept.HeartbeatTimeout}
	out.SNATRange4 = listener.SNATRangeIPv4
	out.SNATRange6 = listener.SNATRangeIPv6
	for _, route := range s.Upstream.Routes {
		for _, server := range route.Servers {
			out.Upstreams = append(out.Upstreams, server.Addr())
		}
	}
	out.ClusterDomain, _ = dnswire.ParseName(cfg.ClusterDomain) // validated by package config

	switch reason := notIntercepted(cfg, s.Cluster, s.Host); {
	case s.Resolver.StaleOnly && !observe:
		out.Standby = fmt.Errorf("%s; if the line is a mistake, fix it before CoreDNS restarts, "+
			"because the answers that were cached before it expire", reason)
	case reason != "":
		out.Off = errors.New(reason)
	}

	// DNSMissing needs its own check, because the agent keeps the last state of a deleted Service.
	serving := slices.ContainsFunc(dns.Endpoints, func(e kube.Endpoint) bool { return e.Serving })
	out.NoEndpoints = s.Cluster.DNSMissing || (dns.EndpointsCurrent && !serving)

	dnsPods, onHost := localDNSPods(s, dns.Endpoints)
	out.DNSOnHost = onHost
	out.CacheOnHost = s.Host.localDNS != nil
	for _, addr := range dnsPods {
		out.Exclude = append(out.Exclude, netip.PrefixFrom(addr, addr.BitLen()))
	}
	addClients(&out, s.Cluster.Clients)
	s.Host.Dataplane.adapt(&out, cfg, dns, s.Cluster.Listed, dnsPods)
	return out
}

// OtherCacheWarning describes a platform's own node cache that takes pods' queries, or returns "".
func (s *Settings) OtherCacheWarning() string {
	if !s.Intercept.CacheOnHost {
		return ""
	}
	return fmt.Sprintf("another DNS cache, AKS LocalDNS, has %v on %s: its queries bypass dnsguard, "+
		"like all from the host network; turn LocalDNS off to use dnsguard's cache", s.Host.localDNS, localDNSInterface)
}

// addClients adds the node's pods to out. It sorts them, so that unchanged settings compare equal.
func addClients(out *intercept.Settings, clients map[netip.Addr]kube.Client) {
	for _, addr := range slices.SortedFunc(maps.Keys(clients), netip.Addr.Compare) {
		client := clients[addr]
		if client.Excluded() {
			out.Exclude = append(out.Exclude, netip.PrefixFrom(addr, addr.BitLen()))
		}
		if client.HostNetwork {
			continue
		}
		out.Pods[addr] = true
		if client.BandwidthLimited {
			out.BandwidthLimited = append(out.BandwidthLimited, addr)
		}
	}
}

// linkLocalAddrs returns the addresses in listen. The default is for pods that were configured for
// NodeLocal DNSCache over IPv4, which an IPv6-only cluster cannot have, so it is omitted there. In
// link-local mode it is kept, so that the operator is told that nothing can be intercepted.
func linkLocalAddrs(cfg *config.Config, clusterIPs []netip.Addr) (addrs []netip.Addr) {
	ipv6Only := len(clusterIPs) == 1 && clusterIPs[0].Is6()
	optional := cfg.Intercept.Mode != config.InterceptLinkLocal
	if ipv6Only && optional && slices.Equal(cfg.Listen, config.Default().Listen) {
		return nil
	}
	for _, addr := range cfg.Listen {
		addrs = append(addrs, addr.Addr())
	}
	return addrs
}

// localDNSPods returns all addresses of the DNS Service's pods on this node, ready or not, and
// whether one of them uses the host network. They must not be intercepted: a query that CoreDNS
// forwards to an intercepted address would wait for the identical query that dnsguard has sent to
// CoreDNS.
func localDNSPods(s *Settings, endpoints []kube.Endpoint) (addrs []netip.Addr, onHost bool) {
	pods := map[string]bool{}
	for _, e := range endpoints {
		addr := e.Addr.Addr()
		switch client, local := s.Cluster.Clients[addr]; {
		case client.HostNetwork || slices.Contains(s.Host.Addrs, addr):
			onHost = true
		case local:
			pods[client.Pod()] = true
		case len(s.Cluster.Clients) == 0: // without the node's Pods, any endpoint may be local
			addrs = append(addrs, addr)
		}
	}
	for addr, client := range s.Cluster.Clients { // the Service may lack one of the pod's families
		if pods[client.Pod()] {
			addrs = append(addrs, addr)
		}
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs), onHost
}

// Rules returns the netfilter rules in nft syntax, based only on cfg and the environment.
func Rules(cfg *config.Config) (string, error) {
	if cfg.Intercept.Mode == config.InterceptNone {
		return "", errors.New("intercept.mode is none, which installs no rules; set it to link-local or cluster-ip")
	}
	s, err := Build(cfg, new(kube.State), ReadHost(cfg, Host{}))
	if err != nil {
		return "", err
	}
	if len(s.Service) == 0 {
		return "", fmt.Errorf("the address of the Service %v is not known; run: %s=ADDRESS dnsguard rules",
			cfg.Kubernetes.DNSService, serviceVariable(cfg.Kubernetes.DNSService))
	}
	if s.Intercept.RulesOnly {
		const header = "# dnsguard redirects nothing with netfilter. Any table sends link-local queries to kube-dns.\n"
		return header + s.Intercept.Ruleset(), nil
	}
	return fmt.Sprintf(`# dnsguard intercepts port 53 of %v.
# The first table outlives the process and sends link-local queries to kube-dns.
# The second redirects to the listener. Rules for this node's interfaces are omitted.
%s`, s.Intercept.Servers(), s.Intercept.Ruleset()), nil
}
