package ctguard

// State describes whether the guard is effective on this node.
type State uint8

// The states.
const (
	// Waiting: there is no snapshot yet.
	Waiting State = iota

	// NoService: no watched Service has a UDP frontend.
	NoService

	// NoFlows: no flow to a frontend has been seen. The node is idle, or Services are not
	// implemented with netfilter (Cilium's kube-proxy replacement, Calico's eBPF
	// dataplane).
	NoFlows

	// NoDNAT: there are flows to frontends, but none is translated.
	NoDNAT

	// IPVS: kube-proxy runs in IPVS mode. IPVS has its own connection table, so deleting
	// conntrack entries would not help.
	IPVS

	// Guarding: there are translated flows to guard.
	Guarding
)

// String is the state's name in metrics, logs and JSON.
func (s State) String() string {
	return [...]string{
		Waiting: "waiting", NoService: "no_service", NoFlows: "no_flows",
		NoDNAT: "no_dnat", IPVS: "ipvs", Guarding: "guarding",
	}[s]
}

// Message explains the state to an operator.
func (s State) Message() string {
	switch s {
	case Waiting:
		return "the guard is waiting for Services and EndpointSlices"
	case NoService:
		return "the guard is inactive: no watched Service has a UDP port"
	case NoFlows:
		return "the guard has seen no flow to a watched Service: this node is idle, or its Services are not translated by netfilter"
	case NoDNAT:
		return "the guard has seen no translated flow to a watched Service: nothing is deleted"
	case IPVS:
		return "the guard is inactive: IPVS uses its own connection table (see net.ipv4.vs.expire_nodest_conn)"
	default:
		return "the guard is monitoring conntrack entries of the watched Services"
	}
}
