package intercept

import (
	"net/netip"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/iptables"
	"github.com/dnsguard/dnsguard/resolver/server"
)

// Settings are the desired state of interception.
type Settings struct {
	// Rules holds the link-local addresses and the ClusterIPs of the DNS Service. Nothing is
	// set up until the ClusterIPs are known.
	Rules iptables.Config
	// ClusterIP also intercepts queries to the ClusterIPs.
	ClusterIP bool
	// Exclude lists clients that are always bypassed.
	Exclude []netip.Prefix
	// DNSOnHost bypasses host-network clients, because a pod of the DNS Service is among them. Its
	// queries can have any of the node's addresses.
	DNSOnHost bool
	// ReinjectRefused reinjects queries that kube-dns refuses, since an acl may refuse only the node.
	ReinjectRefused bool
	// Aliases4 and Aliases6 are the source addresses of pods' TCP connections at the listener.
	Aliases4, Aliases6 netip.Prefix
	// Limits bound the listener's connections.
	Limits server.Limits
	// Upstreams are the servers that the resolver forwards to.
	Upstreams []netip.Addr

	// Waiting, if not nil, bypasses all queries and is reported as the reason for not being ready.
	Waiting error
	// Off, if not nil, bypasses all queries and is reported as a warning.
	Off error
	// RulesOnly installs nothing but the persistent rules. Off must say why.
	RulesOnly bool

	CheckAccess   bool          // false grants leases without probing
	Lease         time.Duration // how long an answered probe is valid
	ClusterDomain []byte        // in wire format; probes query its SOA record

	// Pods is the set of pod addresses outside the host network.
	Pods map[netip.Addr]bool
	// BandwidthLimited lists the pods with bandwidth annotations.
	BandwidthLimited []netip.Addr

	// NoEndpoints is set while a current watch shows no serving endpoint of the DNS Service.
	NoEndpoints bool
	// UpstreamUnusable is set while kube-dns answers the node over neither UDP nor TCP.
	UpstreamUnusable bool
}

// Servers returns the addresses whose port 53 is intercepted.
func (s *Settings) Servers() []netip.Addr {
	servers := slices.Clone(s.Rules.Addresses)
	for _, addr := range s.Rules.ClusterIPs {
		if s.ClusterIP && !slices.Contains(servers, addr) {
			servers = append(servers, addr)
		}
	}
	return servers
}

// outage reports whether kube-dns is known not to answer the node.
func (s *Settings) outage() bool {
	return s.UpstreamUnusable || s.NoEndpoints
}

// needsDatapath reports whether the eBPF programs have to be loaded.
func (s *Settings) needsDatapath() bool { return !s.RulesOnly && !s.direct() }

func (s *Settings) forDatapath(state State) datapath.Settings {
	return datapath.Settings{Servers: s.Servers(), BypassAll: !state.Active(), Outage: state == Outage, Exclude: s.Exclude, Pods: s.Pods, BandwidthLimited: s.BandwidthLimited}
}
