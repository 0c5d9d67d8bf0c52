package agent

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/iptables"
)

// clusterWait is how long a new process delays interception for the first list from the API
// server, which may contain annotations that opt out.
const clusterWait = 10 * time.Second

// interceptSettings returns what the configuration, the cluster and the host determine.
func interceptSettings(s *settings) intercept.Settings {
	cfg, dns := s.config, s.cluster.DNS
	if dns == nil {
		dns = new(kube.DNSService)
	}
	out := intercept.Settings{
		// The environment has the ClusterIP of one family only, so existing rules may know more.
		Rules:            iptables.Config{ClusterIPs: s.service, Provisional: len(dns.ClusterIPs) == 0, Zone: cfg.Intercept.Zone},
		ClusterIP:        cfg.Intercept.Mode == config.InterceptClusterIP,
		Exclude:          slices.Clone(cfg.Intercept.Exclude),
		ReinjectRefused:  dns.Intercept == "true",
		RulesOnly:        s.machine.cilium,
		CheckAccess:      cfg.Intercept.Access.Check,
		Lease:            cfg.Intercept.Access.Lease,
		Identities:       map[netip.Addr]string{},
		EndpointsCurrent: dns.EndpointsCurrent,
	}
	listener := cfg.Intercept.Listener
	out.Rules.Listener = iptables.Listener{Port: listener.Port, HeartbeatTimeout: cfg.Intercept.HeartbeatTimeout}
	out.Aliases4, out.Aliases6, out.Limits = listener.AliasesIPv4, listener.AliasesIPv6, connLimits(cfg)
	for _, route := range s.upstreamConfig.Routes {
		for _, server := range route.Servers {
			out.Upstreams = append(out.Upstreams, server.Addr.Addr())
		}
	}
	out.ClusterDomain, _ = dnswire.ParseName(cfg.ClusterDomain) // validated by package config
	if s.notIntercepted != "" {
		out.Off = errors.New(s.notIntercepted)
	}
	for _, addr := range cfg.Listen {
		out.Rules.Addresses = append(out.Rules.Addresses, addr.Addr())
	}
	for _, e := range dns.Endpoints {
		if e.Serving {
			out.Endpoints = append(out.Endpoints, e.Addr)
		}
	}
	// Sorted, so that unchanged settings compare equal.
	for _, addr := range slices.SortedFunc(maps.Keys(s.cluster.Clients), netip.Addr.Compare) {
		client := s.cluster.Clients[addr]
		if client.Excluded {
			out.Exclude = append(out.Exclude, netip.PrefixFrom(addr, addr.BitLen()))
		}
		if client.HostNetwork {
			continue
		}
		out.Identities[addr] = client.Identity
		if client.BandwidthLimited {
			out.BandwidthLimited = append(out.BandwidthLimited, addr)
		}
	}
	return out
}

// updateInterceptor passes on the settings together with the state of the upstream and the watches.
func (a *agent) updateInterceptor() {
	if a.interceptor == nil {
		return
	}
	s := a.interceptSettings
	a.down = a.serviceDown()
	s.UpstreamUnusable = a.down
	switch {
	case len(a.service) == 0:
		s.Waiting = fmt.Errorf("waiting: %w", a.noService)
	case a.upstreamCheck.notReady != "":
		s.Waiting = errors.New("waiting for the first upstream response")
	case a.watcher != nil && (a.cluster.DNS == nil || !a.watcher.Stats().Synced) && time.Since(a.started) < clusterWait:
		s.Waiting = errors.New("waiting for the API server")
	}
	a.interceptor.Update(s, a.forwarder.CheckService)
}

// Rules returns the netfilter rules in nft syntax, based only on cfg and the environment.
func Rules(cfg *config.Config) (string, error) {
	if cfg.Intercept.Mode == config.InterceptNone {
		return "", errors.New("intercept.mode is none, which installs no rules; set it to link-local or cluster-ip")
	}
	s, err := build(cfg, new(kube.State), readMachine(cfg, machine{}))
	if err != nil {
		return "", err
	}
	if len(s.service) == 0 {
		return "", fmt.Errorf("the address of the Service %v is not known; run: %s=ADDRESS dnsguard rules", cfg.Kubernetes.DNSService, serviceVariable(cfg.Kubernetes.DNSService))
	}
	return fmt.Sprintf(`# dnsguard intercepts port 53 of %v.
# The first table outlives the process and sends link-local queries to kube-dns.
# The second redirects to the listener. Rules for this node's interfaces are omitted.
%s`, s.interceptSettings.Servers(), s.interceptSettings.Ruleset()), nil
}
