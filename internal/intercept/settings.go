//go:build linux

package intercept

import (
	"net/netip"
	"slices"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/intercept/access"
	"github.com/dnsguard/dnsguard/internal/intercept/listener"
)

// Settings are the desired state of interception.
type Settings struct {
	// Nothing is set up until the ClusterIPs in Rules are known. With RulesOnly, one of Observe,
	// Dataplane and Off must be set.
	listener.Settings

	// Observe loads the datapath only to count and time queries. It requires RulesOnly.
	Observe bool

	// Dataplane, if not nil, serves pods' UDP queries to the DNS Service beside a network plugin
	// that forwards in eBPF. It requires RulesOnly.
	Dataplane *datapath.Dataplane
	// IPv4Only leaves queries over IPv6 to the Dataplane. It has no effect without one.
	IPv4Only bool

	// ReinjectRefused reinjects queries that kube-dns refuses, since an acl may refuse only the
	// node.
	ReinjectRefused bool

	// NoEndpoints says that a current watch shows no serving endpoint of the DNS Service.
	NoEndpoints bool

	// Waiting, if not nil, bypasses all queries and is reported as the reason for not being ready.
	Waiting error
	// Off, if not nil, bypasses all queries and is reported as a warning.
	Off error
	// Standby is like Off, except that queries are intercepted during an outage.
	Standby error

	// Access must change whenever Dataplane becomes nil or ceases to be, which ends all leases.
	Access access.Settings
	// ClusterDomain is in wire format; probes query its SOA record. Like CheckAccess, it takes
	// effect when the datapath is loaded.
	ClusterDomain []byte

	// BandwidthLimited lists the pods with bandwidth annotations.
	BandwidthLimited []netip.Addr
}

// Servers returns the addresses whose port 53 is intercepted, apart from the endpoints of a
// Dataplane. Without netfilter the link-local addresses could not fail open, so they are not among
// them.
func (s *Settings) Servers() []netip.Addr {
	switch {
	case s.Dataplane == nil:
		return s.Settings.Servers()
	case s.IPv4Only:
		return slices.DeleteFunc(slices.Clone(s.Rules.ClusterIPs), netip.Addr.Is6)
	default:
		return s.Rules.ClusterIPs
	}
}

// NeedsDatapath reports whether the eBPF programs have to be loaded.
func (s *Settings) NeedsDatapath() bool {
	return s.Observe || s.Dataplane != nil || s.Settings.NeedsDatapath()
}

func (s *Settings) forDatapath(state State) datapath.Settings {
	return datapath.Settings{
		Servers:          s.Servers(),
		Dataplane:        s.Dataplane,
		BypassAll:        !state.Active(),
		Outage:           state.kubeDNSFails(),
		Exclude:          s.Exclude,
		Pods:             s.Pods,
		BandwidthLimited: s.BandwidthLimited,
	}
}
