//go:build linux

package settings

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/kube"
)

// Dataplane names a network plugin that forwards pods' traffic in eBPF, past netfilter and the
// veths' egress hooks. See docs/design/ebpf-dataplanes.md.
type Dataplane string

// The dataplanes that are detected.
const (
	NoDataplane Dataplane = ""
	Cilium      Dataplane = "Cilium"
	CalicoEBPF  Dataplane = "Calico's eBPF dataplane"
	// OtherEBPF translates the ClusterIP at the socket and has no interface that we know. Calico
	// has none if bpfHostNetworkedNATWithoutCTLB is Disabled.
	OtherEBPF Dataplane = "an eBPF dataplane"
)

// ciliumLease bounds how late a new DNS policy applies to a running pod. Until then Cilium does not
// see the pod's answers, and a toFQDNs rule drops its connections to them.
const ciliumLease = 5 * time.Second

// readDataplane returns before if it cannot tell. clusterIP is that of the DNS Service, or empty.
func readDataplane(before Dataplane, clusterIP string) Dataplane {
	switch {
	case hasInterface("cilium_host", before == Cilium):
		return Cilium
	case hasInterface("bpfin.cali", before == CalicoEBPF):
		return CalicoEBPF
	case translatesSockets(clusterIP, before == OtherEBPF):
		return OtherEBPF
	default:
		return NoDataplane
	}
}

// translatesSockets reports whether a UDP socket that connects to the ClusterIP gets another peer,
// or returns lastKnown if it cannot connect, as happens without endpoints. Nothing is sent. It
// misses a plugin that also translates getpeername(2), as Cilium does.
func translatesSockets(clusterIP string, lastKnown bool) bool {
	addr, err := netip.ParseAddr(clusterIP)
	if err != nil {
		return false
	}
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, dnsPort)))
	if err != nil {
		return lastKnown
	}
	defer func() { _ = conn.Close() }()
	return conn.RemoteAddr().(*net.UDPAddr).AddrPort().Addr().Unmap() != addr
}

// misconfigured returns why the configuration rules out caching under d, or "".
func (d Dataplane) misconfigured(cfg *config.Config) string {
	switch c := &cfg.Intercept; {
	case c.Mode == config.InterceptObserve && d == CalicoEBPF:
		return fmt.Sprintf("observe mode cannot see responses under %s; to cache, set intercept.mode: cluster-ip", d)
	case c.Mode == config.InterceptObserve:
		return fmt.Sprintf("observe mode cannot see responses under %s; caching there is experimental, "+
			"and needs intercept.mode: cluster-ip and intercept.ebpfDataplane: true", d)
	case c.EBPFDataplane == config.False && d == CalicoEBPF:
		return fmt.Sprintf("caching under %s is turned off by intercept.ebpfDataplane: false", d)
	case c.EBPFDataplane != config.True && d != CalicoEBPF:
		return fmt.Sprintf("caching under %s is experimental; to try it, set intercept.ebpfDataplane: true", d)
	case c.Mode != config.InterceptClusterIP:
		return fmt.Sprintf("the link-local address could not fail open under %s; set intercept.mode: cluster-ip", d)
	case !c.Access.Check:
		return fmt.Sprintf("only access probes show whose queries %s must see; set intercept.access.check: true", d)
	case cfg.Kubernetes.Source == config.SourceNone:
		return fmt.Sprintf("caching under %s needs the DNS Service's endpoints; set kubernetes.source: api", d)
	}
	return ""
}

// ipv4Only reports whether queries over IPv6 bypass the cache under a dataplane. They need an
// opt-in, because only IPv4 has been tried beside a real one.
func ipv4Only(cfg *config.Config) bool { return cfg.Intercept.EBPFDataplane != config.True }

// unsupported returns why nothing can be cached under d, or "". dns may be nil.
func (d Dataplane) unsupported(cfg *config.Config, dns *kube.DNSService) string {
	if d == NoDataplane {
		return ""
	}
	if reason := d.misconfigured(cfg); reason != "" || dns == nil {
		return reason
	}
	ipv6Only := len(dns.ClusterIPs) == 1 && dns.ClusterIPs[0].Is6()
	if ipv4Only(cfg) && ipv6Only {
		return fmt.Sprintf("caching over IPv6 under %s is experimental; "+
			"to try it, set intercept.ebpfDataplane: true", d)
	}
	if i := slices.IndexFunc(dns.Endpoints, func(e kube.Endpoint) bool { return e.Addr.Port() != dnsPort }); i >= 0 {
		return fmt.Sprintf("under %s the DNS pods must listen on port 53, but one is at %v", d, dns.Endpoints[i].Addr)
	}
	if len(dns.Endpoints) > datapath.MaxEndpoints {
		return fmt.Sprintf("under %s the DNS Service may have at most %d endpoints, but it has %d",
			d, datapath.MaxEndpoints, len(dns.Endpoints))
	}
	return ""
}

// adapt changes the settings of an ordinary node into those under d. listed is
// [kube.State.Listed], and local are the addresses of the DNS pods on this node.
func (d Dataplane) adapt(
	s *intercept.Settings, cfg *config.Config, dns *kube.DNSService, listed bool, local []netip.Addr,
) {
	if d == NoDataplane {
		return
	}
	s.RulesOnly = true
	s.Observe = false
	if d.misconfigured(cfg) != "" {
		return
	}

	// This is set even while interception is off. Turning that on again must not need a restart,
	// and the datapath can be loaded only at startup.
	s.Dataplane = &datapath.Dataplane{Local: local}
	s.Access.BypassUnknown = true // the replies to a pod's probes may never be seen
	s.FailOpenOptional = true
	s.IPv4Only = ipv4Only(cfg)
	if d == Cilium {
		s.Access.Lease = min(s.Access.Lease, ciliumLease)
	}
	if d.unsupported(cfg, dns) != "" {
		return
	}

	for _, e := range dns.Endpoints {
		s.Dataplane.Endpoints = append(s.Dataplane.Endpoints, e.Addr.Addr())
		if e.Serving {
			s.Dataplane.Serving = append(s.Dataplane.Serving, e.Addr.Addr())
		}
	}
	// The address of a removed endpoint may go to another pod, whose replies would then grant
	// leases.
	if !dns.EndpointsCurrent && len(dns.ClusterIPs) > 0 && listed && s.Standby == nil {
		s.Standby = errEndpointsOutdated
	}
}

var errEndpointsOutdated = errors.New("the watch of the DNS Service's endpoints is failing, " +
	"and caching under an eBPF dataplane depends on it")
