//go:build linux

package listener

import (
	"net/netip"
	"slices"

	"github.com/dnsguard/dnsguard/iptables"
)

// Settings select the queries that are intercepted.
type Settings struct {
	// Rules holds the link-local addresses and the ClusterIPs of the DNS Service.
	Rules iptables.Config
	// RulesOnly installs nothing but the fail-open table.
	RulesOnly bool
	// FailOpenOptional does not check that the fail-open table leads to kube-dns, because pods are
	// not meant to use the link-local addresses.
	FailOpenOptional bool
	// InterceptClusterIPs also intercepts queries to the ClusterIPs in Rules.
	InterceptClusterIPs bool
	// CheckAccess serves pods only after an access probe, which needs the datapath.
	CheckAccess bool
	// Exclude lists clients that are always bypassed.
	Exclude []netip.Prefix
	// DNSOnHost bypasses host-network clients, because a pod of the DNS Service is among them. Its
	// queries can have any of the node's addresses.
	DNSOnHost bool
	// CacheOnHost bypasses them too, because another cache among them carries all pods' queries. It
	// would get only one client's share of the limits.
	CacheOnHost bool
	// Pods is the set of pod addresses outside the host network.
	Pods map[netip.Addr]bool
	// SNATRange4 and SNATRange6 are the source addresses of pods' TCP connections at the listener.
	SNATRange4, SNATRange6 netip.Prefix
	// Upstreams are the servers that the resolver forwards to.
	Upstreams []netip.Addr
}

// Servers returns the addresses whose port 53 is intercepted.
func (s *Settings) Servers() []netip.Addr {
	servers := slices.Clone(s.Rules.Addresses)
	for _, addr := range s.Rules.ClusterIPs {
		if s.InterceptClusterIPs && !slices.Contains(servers, addr) {
			servers = append(servers, addr)
		}
	}
	return servers
}

// Excludes reports whether client is in Exclude.
func (s *Settings) Excludes(client netip.Addr) bool {
	return slices.ContainsFunc(s.Exclude, func(p netip.Prefix) bool { return p.Contains(client) })
}

// NeedsDatapath reports whether the eBPF programs have to be loaded.
func (s *Settings) NeedsDatapath() bool { return !s.RulesOnly && !s.withoutEBPF() }

// OpensPacketSockets reports whether checking the paths needs the capability NET_RAW. It ignores
// RulesOnly, which can end while the daemon runs.
func (s *Settings) OpensPacketSockets() bool { return s.withoutEBPF() }

// withoutEBPF reports whether the netfilter rules, instead of the datapath, bring pods' queries to
// the listener. Two features need the datapath. CheckAccess needs it to send probes. Intercepting a
// ClusterIP needs it because of NetworkPolicies: if the rules delivered those queries to a local
// socket, policy engines would see traffic between the pod and the node. Pods with an ingress
// policy would lose DNS, and denied pods would get it.
func (s *Settings) withoutEBPF() bool {
	isClusterIP := func(a netip.Addr) bool { return slices.Contains(s.Rules.ClusterIPs, a) }
	return !s.CheckAccess && !slices.ContainsFunc(s.Servers(), isClusterIP)
}

// snatRange returns the SNAT range in the family of addr.
func (s *Settings) snatRange(addr netip.Addr) netip.Prefix {
	if addr.Is6() {
		return s.SNATRange6
	}
	return s.SNATRange4
}
