package kube

import (
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/dnsguard/dnsguard/ctguard"
)

const (
	// interceptAnnotation set to "false" bypasses a pod, a namespace or, on the DNS Service, all clients.
	interceptAnnotation = "dnsguard.io/intercept"
	// expandAnnotation overrides search.expand for a pod or namespace.
	expandAnnotation = "dnsguard.io/expand"

	ingressBandwidthAnnotation = "kubernetes.io/ingress-bandwidth"
	egressBandwidthAnnotation  = "kubernetes.io/egress-bandwidth"
)

// State is what the cluster says at one moment. It is immutable. A part that is
// nil is not known yet, or not wanted.
type State struct {
	// Guard is for the guard: the watched Services and their endpoints.
	Guard *ctguard.Snapshot

	// DNS is the cluster's DNS Service, without addresses if there is no
	// such Service.
	DNS *DNSService

	// Clients are this node's pods by address.
	Clients map[netip.Addr]Client

	// Namespaces are the names of the cluster's, also of terminating ones.
	Namespaces map[string]struct{}

	// Missing are the configured Services that do not exist.
	Missing []Name
}

// DNSService is where the cluster's DNS Service is reached.
type DNSService struct {
	// ClusterIPs are of one or both families, the cluster's primary first.
	ClusterIPs []netip.Addr

	// Intercept is its annotation dnsguard.io/intercept: "false" for no queries to it,
	// "true" for all that can be, or nothing.
	Intercept string

	// Endpoints are the backends of UDP port 53, sorted by address.
	Endpoints []Endpoint

	// EndpointsCurrent is false before the EndpointSlices are listed and while their watch fails.
	EndpointsCurrent bool
}

// Endpoint is a backend of a Service's port.
type Endpoint struct {
	Addr        netip.AddrPort
	Pod         string // namespace/name, or empty
	Node        string // may be empty
	Serving     bool
	Terminating bool
}

// state makes the state of all objects.
func (w *Watcher) state() *State {
	s := &State{Guard: w.snapshot()}
	if services, synced := read[*corev1.Service](w.services[w.cfg.DNSService]); synced {
		s.DNS = new(DNSService)
		for _, o := range services {
			s.DNS = &DNSService{ClusterIPs: clusterIPs(o), Intercept: o.Annotations[interceptAnnotation]}
			stats := w.slices[w.cfg.DNSService].stats()
			s.DNS.EndpointsCurrent = stats.Synced && stats.Err == nil
			of, _ := read[*discoveryv1.EndpointSlice](w.slices[w.cfg.DNSService])
			for _, p := range o.Spec.Ports {
				if p.Protocol == corev1.ProtocolUDP && p.Port == 53 {
					s.DNS.Endpoints = endpoints(of, p.Name)
				}
			}
		}
	}
	namespaces, synced := read[*corev1.Namespace](w.namespaces)
	if synced {
		s.Namespaces = make(map[string]struct{}, len(namespaces))
		for _, ns := range namespaces {
			s.Namespaces[ns.Name] = struct{}{}
		}
	}
	// Pods' own annotations hold also where the namespaces cannot be read.
	if pods, synced := read[*corev1.Pod](w.pods); synced {
		s.Clients = clients(pods, namespaces)
	}
	for _, n := range slices.SortedFunc(maps.Keys(w.services), Name.compare) {
		if services, synced := read[*corev1.Service](w.services[n]); synced && len(services) == 0 {
			s.Missing = append(s.Missing, n)
		}
	}
	return s
}

// snapshot is the guard's part. It is nil before everything that it is made of is known:
// an endpoint that it lacks is one that has gone.
func (w *Watcher) snapshot() *ctguard.Snapshot {
	if len(w.cfg.Services) == 0 {
		return nil
	}
	g := new(ctguard.Snapshot)
	for _, n := range w.cfg.Services {
		services, known := read[*corev1.Service](w.services[n])
		endpoints, synced := read[*discoveryv1.EndpointSlice](w.slices[n])
		if !known || !synced {
			return nil
		}
		for _, s := range services {
			g.Services = append(g.Services, guarded(s, endpoints))
		}
	}
	return g
}
