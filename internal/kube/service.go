package kube

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	netutils "k8s.io/utils/net"
	"k8s.io/utils/ptr"

	"github.com/dnsguard/dnsguard/ctguard"
)

// parseAddr parses an address as kube-proxy does, which accepts IPv4 with leading
// zeros.
func parseAddr(s string) (netip.Addr, bool) {
	a, ok := netip.AddrFromSlice(netutils.ParseIPSloppy(s))
	return a.Unmap(), ok
}

// parseAddrs skips invalid and duplicate addresses.
func parseAddrs(texts []string) (addrs []netip.Addr) {
	for _, s := range texts {
		if a, ok := parseAddr(s); ok && !slices.Contains(addrs, a) {
			addrs = append(addrs, a)
		}
	}
	return addrs
}

// clusterIPs returns no addresses for headless and ExternalName Services.
func clusterIPs(s *corev1.Service) []netip.Addr {
	if len(s.Spec.ClusterIPs) == 0 { // created before dual-stack support
		return parseAddrs([]string{s.Spec.ClusterIP})
	}
	return parseAddrs(s.Spec.ClusterIPs)
}

// guarded converts a Service for the guard, with all addresses that kube-proxy
// translates (pkg/proxy/serviceport.go) except node ports.
func guarded(s *corev1.Service, endpointSlices []*discoveryv1.EndpointSlice) ctguard.Service {
	g := ctguard.Service{Name: nameOf(s).String(), Addrs: clusterIPs(s)}
	if len(g.Addrs) == 0 {
		return g
	}
	g.Addrs = append(g.Addrs, parseAddrs(s.Spec.ExternalIPs)...)
	for _, ing := range s.Status.LoadBalancer.Ingress {
		// With ipMode Proxy the load balancer rewrites the destination.
		mode := ptr.Deref(ing.IPMode, corev1.LoadBalancerIPModeVIP)
		if a, ok := parseAddr(ing.IP); ok && mode == corev1.LoadBalancerIPModeVIP {
			g.Addrs = append(g.Addrs, a)
		}
	}
	for _, p := range s.Spec.Ports {
		if p.Protocol == corev1.ProtocolUDP {
			g.Ports = append(g.Ports, ctguard.Port{Port: uint16(p.Port), Endpoints: endpoints(endpointSlices, p.Name)})
		}
	}
	return g
}

// endpoints returns the UDP endpoints that the slices have for a port
// (EndpointSliceCache.addEndpoints of kube-proxy). Only the first address of each counts.
func endpoints(endpointSlices []*discoveryv1.EndpointSlice, port string) (all []Endpoint) {
	for _, s := range endpointSlices {
		for _, p := range s.Ports {
			if ptr.Deref(p.Name, "") != port || ptr.Deref(p.Protocol, "") != corev1.ProtocolUDP || p.Port == nil {
				continue
			}
			for _, e := range s.Endpoints {
				if addrs := parseAddrs(e.Addresses); len(addrs) > 0 {
					all = append(all, newEndpoint(netip.AddrPortFrom(addrs[0], uint16(*p.Port)), &e))
				}
			}
		}
	}
	slices.SortStableFunc(all, func(a, b Endpoint) int { return a.Addr.Compare(b.Addr) })
	return all
}

func newEndpoint(addr netip.AddrPort, o *discoveryv1.Endpoint) Endpoint {
	c := o.Conditions // each may be absent
	e := Endpoint{
		Addr: addr,
		// With publishNotReadyAddresses, kube-proxy sends new flows to endpoints that do not
		// serve.
		Serving:     ptr.Deref(c.Serving, true) || ptr.Deref(c.Ready, false),
		Terminating: ptr.Deref(c.Terminating, false),
	}
	if t := o.TargetRef; t != nil && t.Kind == "Pod" {
		e.Pod = t.Namespace + "/" + t.Name
	}
	return e
}
