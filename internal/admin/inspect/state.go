//go:build linux

package inspect

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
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

// State is a snapshot of the daemon. It must not be modified after [Inspector.Publish].
type State struct {
	Config *config.Config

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
	AllForwarded     string        // why nothing is derived from the Services, if so
	Cluster          *kube.State   // never nil
	NodeName         string
	NodeNameMismatch bool
	NodeAddrs        []netip.Addr

	Service    []netip.Addr // ClusterIPs of the DNS Service, if known
	NoUpstream error        // why queries cannot be forwarded yet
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

// ClientError means that text from an operator names no client on this node.
type ClientError struct {
	Client      string
	PodsWatched bool // if false, the pod may be on this node nevertheless
}

func (e *ClientError) Error() string {
	if !e.PodsWatched {
		return fmt.Sprintf("client: %q is not known, because kubernetes.watchPods is false: "+
			"give the pod's address with --client, and to the plugin its --node", e.Client)
	}
	return fmt.Sprintf("client: %q is not a pod on this node: "+
		"give a local pod's address or NAMESPACE/NAME, or use kubectl dnsguard with --pod", e.Client)
}

// ParseClient resolves an address, or a pod's namespace/name, to a client on this node. A
// dual-stack pod's name yields its IPv4 address, and empty text the zero address. The error is a
// [*ClientError].
func (s *State) ParseClient(text string) (netip.Addr, error) {
	if text == "" {
		return netip.Addr{}, nil
	}
	client, err := netip.ParseAddr(text)
	client = client.Unmap()
	if err == nil && s.Cluster.Clients == nil {
		return client, nil // without a list of pods, any address is accepted
	}

	// IPv4 addresses sort first.
	for _, addr := range slices.SortedFunc(maps.Keys(s.Cluster.Clients), netip.Addr.Compare) {
		if addr == client || s.Cluster.Clients[addr].Pod() == text {
			return addr, nil
		}
	}
	return client, &ClientError{Client: text, PodsWatched: s.Config.Kubernetes.WatchPods}
}

// SelectClients returns a predicate for --client. The full name of a local pod selects only that
// pod, so that db-1 does not include db-10. An address selects all addresses of its pod. Other text
// is part of a pod's name. The error is a [*ClientError], if text is a name although pods are not
// watched.
func (s *State) SelectClients(text string) (func(client netip.Addr, pod string) bool, error) {
	if addr, err := netip.ParseAddr(text); err == nil {
		return s.selectAddr(addr), nil
	}
	addr, err := s.ParseClient(text)
	switch {
	case err != nil && !s.Config.Kubernetes.WatchPods:
		return nil, err
	case addr.IsValid():
		return func(_ netip.Addr, pod string) bool { return pod == text }, nil
	}
	return func(_ netip.Addr, pod string) bool { return strings.Contains(pod, text) }, nil
}

// selectAddr returns a predicate for an address and the other addresses of its pod. A dual-stack
// pod's queries are all recorded under one of them. The predicate may outlive s, so it takes the
// client's pod.
func (s *State) selectAddr(addr netip.Addr) func(client netip.Addr, pod string) bool {
	owner := s.Cluster.Clients[addr].Pod()
	return func(client netip.Addr, pod string) bool {
		samePod := pod != "" && pod == owner
		return client == addr || samePod
	}
}

// Datapath returns the loaded datapath, or nil.
func (s *State) Datapath() *datapath.Datapath {
	if s.Interceptor == nil {
		return nil
	}
	return s.Interceptor.Datapath()
}

// GuardState returns the guard's state and its explanation, for the status, the metric and the log.
// The guard itself cannot distinguish the node's flows from pods'.
func (s *State) GuardState(state ctguard.State) (name, message string) {
	if s.EBPFDataplane != "" && state == ctguard.Guarding {
		return "host_only", "the guard covers host-network clients, " +
			"but not pods whose Services are translated by " + s.EBPFDataplane
	}
	return state.String(), state.Message()
}
