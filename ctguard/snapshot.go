package ctguard

import "net/netip"

// Snapshot is the state of the watched Services at one point in time. It must not be
// modified after it is passed to [Guard.Update] or [NewPolicy].
//
// Flows to an endpoint that disappears between snapshots are deleted, so do not build a
// snapshot before every watch has synced.
type Snapshot struct{ Services []Service }

// Service is one watched Service.
type Service struct {
	// Name is "namespace/name", for reports only.
	Name string

	// Addrs are the Service's cluster IPs, external IPs and load balancer ingress IPs.
	Addrs []netip.Addr

	// Ports are the Service's UDP ports. Others must be left out.
	Ports []Port
}

// Port is one UDP port of a Service.
type Port struct {
	// Port is the Service's own port, at each of its addresses.
	Port uint16

	// Endpoints are all endpoints of the EndpointSlice ports with this port's name, of
	// both families, serving or not. The same address may occur in several slices.
	Endpoints []Endpoint
}

// Endpoint is one endpoint of one port.
type Endpoint struct {
	// Addr is the pod's address with the target port (not the Service's).
	Addr netip.AddrPort

	// Serving and Terminating are the EndpointSlice conditions. Ready is ignored: an
	// endpoint that receives no new flows may still answer existing ones.
	Serving     bool
	Terminating bool

	// Pod is "namespace/name" or empty. It is used only for display.
	Pod string
}

// healthier chooses between two entries for the same endpoint. Slices overlap while the
// controller moves endpoints between them, and the healthier state is the safe choice.
func (e Endpoint) healthier(o Endpoint) Endpoint {
	if o.Serving && (!e.Serving || e.Terminating) {
		return o
	}
	return e
}
