package ctguard

// State describes whether the guard is effective on this node.
type State uint8

// The states.
const (
	// Waiting: there is no snapshot yet, or the first sweep has not ended.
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

	// Passive: sweeps and events are turned off by [Config].Passive.
	Passive

	// Guarding: there are translated flows to guard.
	Guarding
)

// String is the state's name in metrics, logs and JSON.
func (s State) String() string {
	return [...]string{
		Waiting:   "waiting",
		NoService: "no_service",
		NoFlows:   "no_flows",
		NoDNAT:    "no_dnat",
		IPVS:      "ipvs",
		Passive:   "passive",
		Guarding:  "guarding",
	}[s]
}

// Message explains the state to an operator.
func (s State) Message() string {
	switch s {
	case Waiting:
		return "the guard is waiting for the DNS Service's endpoints or for its first sweep"
	case NoService:
		return "the guard is inactive: the DNS Service is missing or has no UDP port"
	case NoFlows:
		return "the guard has seen no flow to the DNS Service: " +
			"this node is idle, or its Services are not translated by netfilter"
	case NoDNAT:
		return "the guard has seen no translated flow to the DNS Service: nothing is deleted"
	case IPVS:
		return "the guard is inactive: IPVS uses its own connection table (see net.ipv4.vs.expire_nodest_conn)"
	case Passive:
		return "the guard is passive: it reads the conntrack table only on demand, and deletes nothing"
	default:
		return "the guard is monitoring conntrack entries of the DNS Service"
	}
}

// state derives the guard's State. The caller holds g.mu.
func (g *Guard) state() State {
	p := g.policy.Load()
	switch {
	case p == nil:
		return Waiting
	case len(p.currentFrontends()) == 0:
		return NoService
	case g.local.settings.IPVS:
		return IPVS
	case g.cfg.Passive:
		return Passive
	case g.stats.Sweeps == 0:
		return Waiting
	case len(g.local.translated) > 0:
		return Guarding
	case g.local.untranslatedSeen:
		return NoDNAT
	default:
		return NoFlows
	}
}

// publishState updates the state in [Stats], and calls OnState if it has changed.
func (g *Guard) publishState() {
	g.mu.Lock()
	state := g.state()
	changed := state != g.stats.State
	g.stats.State = state
	g.mu.Unlock()

	if changed && g.cfg.OnState != nil {
		g.callbacks.Lock()
		defer g.callbacks.Unlock()
		g.cfg.OnState(state)
	}
}
