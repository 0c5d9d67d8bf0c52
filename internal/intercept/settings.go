package intercept

import (
	"net/netip"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/steering"
)

// Settings are the desired state of interception.
type Settings struct {
	// Nothing is set up until the ClusterIPs in Rules are known. With RulesOnly, Observe or Off must be set.
	steering.Settings

	// Observe loads the datapath only to count and time queries. It requires RulesOnly.
	Observe bool

	// ReinjectRefused reinjects queries that kube-dns refuses, since an acl may refuse only the node.
	ReinjectRefused bool

	// Waiting, if not nil, bypasses all queries and is reported as the reason for not being ready.
	Waiting error
	// Off, if not nil, bypasses all queries and is reported as a warning.
	Off error
	// Standby is like Off, except that queries are intercepted during an outage.
	Standby error

	// These and CheckAccess take effect when the datapath is loaded.
	Lease         time.Duration // how long an answered probe is valid
	ClusterDomain []byte        // in wire format; probes query its SOA record

	// BandwidthLimited lists the pods with bandwidth annotations.
	BandwidthLimited []netip.Addr
}

func (s *Settings) forDatapath(state State) datapath.Settings {
	return datapath.Settings{Servers: s.Servers(), BypassAll: !state.Active(), Outage: state == Outage, Exclude: s.Exclude, Pods: s.Pods, BandwidthLimited: s.BandwidthLimited}
}
