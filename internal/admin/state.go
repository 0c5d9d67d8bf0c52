package admin

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctnetlink"
	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/server"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// State is a snapshot of the daemon. It must not be modified after [Server.Publish].
type State struct {
	Config  *config.Config
	Reloads Reloads

	Resolver  *resolver.Resolver
	Search    *resolver.Search
	Server    *server.Server
	Cache     *cache.Cache
	Forwarder *upstream.Forwarder
	Health    *health.Monitor
	Listening []netip.AddrPort

	Interceptor   *intercept.Interceptor // nil with intercept.mode none
	EBPFDataplane string                 // see status.Status

	Guard     *ctguard.Guard   // nil if disabled
	Conntrack *ctnetlink.Table // nil if the guard is disabled

	Watcher          *kube.Watcher // nil without a cluster
	AllExcepted      string        // why nothing is derived from the Services, if so
	Cluster          *kube.State   // never nil
	NodeName         string
	NodeNameMismatch bool
	NodeAddrs        []netip.Addr

	Service    []netip.Addr // ClusterIPs of the DNS Service, if known
	NoUpstream error        // why queries cannot be forwarded yet
}

// Reloads is the outcome of configuration reloads.
type Reloads struct {
	Succeeded, Failed uint64
	Err               error    // why the latest configuration was rejected
	RestartKeys       []string // changed keys that take effect only after a restart
}

// clientName returns namespace/name of the pod with this address, or else the address.
func (s *State) clientName(addr netip.Addr) string {
	return cmp.Or(s.Cluster.Clients[addr].Pod(), addr.String())
}

// countPods returns the number of the node's pods outside the host network.
func (s *State) countPods() int {
	pods := map[string]bool{}
	for _, c := range s.Cluster.Clients {
		pods[c.Pod()] = true
	}
	delete(pods, "")
	return len(pods)
}

// parseClient resolves an address, or a pod's namespace/name, to a client on this node.
// Empty text yields the zero address.
func (s *State) parseClient(text string) (netip.Addr, error) {
	if text == "" {
		return netip.Addr{}, nil
	}
	client, err := netip.ParseAddr(text)
	client = client.Unmap()
	if s.Cluster.Clients == nil && err == nil {
		return client, nil
	}
	if err := s.checkClient(text); err != nil {
		return client, err
	}
	for addr, c := range s.Cluster.Clients {
		if addr == client || c.Pod() == text {
			return addr, nil
		}
	}
	return client, fmt.Errorf("client: %q is not a pod on this node: give a local pod's address or NAMESPACE/NAME, or use kubectl dnsguard with --pod", text)
}

// checkClient returns an error if text names a pod although pods are not watched.
func (s *State) checkClient(text string) error {
	if _, err := netip.ParseAddr(text); err == nil || text == "" || s.Config.Kubernetes.WatchPods {
		return nil
	}
	return fmt.Errorf("client: %q is not known, because kubernetes.watchPods is false: give the pod's address with --client, and to the plugin its --node", text)
}

// clientFilter returns a predicate for --client. The full name of a local pod selects only that pod,
// so that db-1 does not include db-10. Other text is an address, or part of a pod's name.
func (s *State) clientFilter(text string) func(client netip.Addr, pod string) bool {
	if addr, err := netip.ParseAddr(text); err == nil {
		// A dual-stack pod's queries are all recorded under one of its addresses.
		owner := s.Cluster.Clients[addr].Pod()
		return func(client netip.Addr, pod string) bool { return client == addr || pod != "" && pod == owner }
	}
	if addr, _ := s.parseClient(text); addr.IsValid() {
		return func(_ netip.Addr, pod string) bool { return pod == text }
	}
	return func(_ netip.Addr, pod string) bool { return strings.Contains(pod, text) }
}

// datapath returns the loaded datapath, or nil.
func (s *State) datapath() *datapath.Datapath {
	if s.Interceptor == nil {
		return nil
	}
	return s.Interceptor.Datapath()
}

// guardState returns the guard's state and its explanation, for the status, the metric and the log.
// The guard itself cannot distinguish the node's flows from pods'.
func (s *State) guardState(state ctguard.State) (name, message string) {
	if s.EBPFDataplane != "" && state == ctguard.Guarding {
		return "host_only", "the guard covers host-network clients, but not pods whose Services are translated by " + s.EBPFDataplane
	}
	return state.String(), state.Message()
}
