package ctguard

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// idleAfter is how long a flow to a responsive terminating endpoint must be idle before
// it is deleted. It must exceed the time a query can take: CoreDNS times out an
// upstream after 2 s, and a lost reply costs the client 5 s.
const idleAfter = 3 * time.Second

// Facts are the node-local observations that complement a [Snapshot].
type Facts struct {
	// Timeouts are the kernel's; zero means [DefaultTimeouts].
	Timeouts Timeouts

	// Zones are the conntrack zones to guard in addition to the default zone 0.
	Zones []uint16

	// Translated holds the frontends to which a translated flow was seen.
	Translated map[netip.AddrPort]bool

	// Unresponsive holds the endpoints that fail probes while others answer them.
	Unresponsive map[netip.AddrPort]bool

	// Known holds the endpoints that a snapshot has listed, including recently removed
	// ones. Any other endpoint may be newer than the snapshot. If Known is nil, the
	// snapshot is assumed to be complete.
	Known map[netip.AddrPort]bool

	// Removed holds the frontends that recent snapshots had, and the current one does not,
	// with their former endpoints.
	Removed map[Frontend][]netip.AddrPort

	// IPVS is set if kube-proxy runs in IPVS mode.
	IPVS bool
}

// Frontend is an address and port at which a Service is reached.
type Frontend struct {
	Addr    netip.AddrPort
	Service string // namespace/name
}

// Policy classifies flows according to a [Snapshot] and [Facts]. It is immutable and
// safe for concurrent use.
type Policy struct {
	facts     Facts
	frontends map[netip.AddrPort]*target
}

// target holds the endpoints behind one frontend.
type target struct {
	frontend  Frontend
	endpoints map[netip.AddrPort]Endpoint // only those of the frontend's address family
	removed   bool                        // see Facts.Removed
}

// NewPolicy builds a policy and retains s and facts. It ignores invalid addresses, port
// 0, and endpoints of an address family that their Service does not have.
func NewPolicy(s Snapshot, facts Facts) *Policy {
	if facts.Timeouts == (Timeouts{}) {
		facts.Timeouts = DefaultTimeouts()
	}
	p := &Policy{facts: facts, frontends: make(map[netip.AddrPort]*target)}
	for _, svc := range s.Services {
		for _, port := range svc.Ports {
			for _, a := range svc.Addrs {
				p.addFrontend(svc.Name, port, a)
			}
		}
	}
	for f := range facts.Removed {
		if p.frontends[f.Addr] == nil {
			p.frontends[f.Addr] = &target{frontend: f, removed: true}
		}
	}
	return p
}

// addFrontend adds one address and port of a Service. If Services share a frontend, as
// with a shared load balancer address, their endpoints are merged.
func (p *Policy) addFrontend(service string, port Port, addr netip.Addr) {
	at := netip.AddrPortFrom(addr, port.Port)
	if !validDestination(at) {
		return
	}
	t := p.frontends[at]
	if t == nil {
		t = &target{
			frontend:  Frontend{Addr: at, Service: service},
			endpoints: make(map[netip.AddrPort]Endpoint, len(port.Endpoints)),
		}
		p.frontends[at] = t
	}
	for _, e := range port.Endpoints {
		if validDestination(e.Addr) && e.Addr.Addr().Is4() == addr.Is4() {
			t.endpoints[e.Addr] = e.healthier(t.endpoints[e.Addr])
		}
	}
}

// validDestination reports whether a is a valid packet destination.
func validDestination(a netip.AddrPort) bool {
	return a.IsValid() && !a.Addr().IsUnspecified() && a.Port() != 0
}

// has reports whether any endpoint matches.
func (t *target) has(match func(Endpoint) bool) bool {
	for _, e := range t.endpoints {
		if match(e) {
			return true
		}
	}
	return false
}

func serving(e Endpoint) bool { return e.Serving }
func ready(e Endpoint) bool   { return e.Serving && !e.Terminating }

// Decide classifies a flow.
func (p *Policy) Decide(f Flow) Decision {
	r := p.reason(f)
	d := Decision{Flow: f, Verdict: r.Verdict(), Reason: r}
	if t := p.frontends[f.Orig.Dst]; t != nil {
		d.Frontend = t.frontend
	}
	return d
}

func (p *Policy) reason(f Flow) Reason {
	if f.Proto != unix.IPPROTO_UDP {
		return NotUDP
	}
	t := p.frontends[f.Orig.Dst]
	if t == nil {
		return NoFrontend
	}
	// A host-network endpoint can have the same address as a frontend (an external IP). A
	// flow to it looks untranslated but is valid.
	e, listed := t.endpoints[f.Reply.Src]
	switch {
	case !p.guardsZone(f.OriginalZone()):
		return OtherZone
	case t.removed && !slices.Contains(p.facts.Removed[t.frontend], f.Reply.Src):
		return NoFrontend // another Service may have the address now
	case p.facts.IPVS:
		return IPVSDeferred
	case t.removed:
		return ServiceGone
	case f.Reply.Src == f.Orig.Dst && !listed:
		if p.facts.Translated[f.Orig.Dst] && t.has(serving) {
			return Untranslated
		}
		return UntranslatedDeferred
	case listed && e.Serving && e.Terminating:
		return p.terminating(t, f)
	case listed && e.Serving:
		return Serving
	case p.unknown(f) && !p.facts.Unresponsive[f.Reply.Src]:
		return EndpointUnknown
	case listed && !t.has(serving):
		return NotServingLast
	case !t.has(serving):
		return NoEndpoints
	case listed:
		return NotServing
	default:
		return EndpointGone
	}
}

// terminating classifies a flow to an endpoint that is serving and terminating. While
// another endpoint is ready, kube-proxy sends it no new flows but keeps the existing
// ones, even if its process has already exited.
func (p *Policy) terminating(t *target, f Flow) Reason {
	switch {
	case p.facts.Unresponsive[f.Reply.Src]:
		// Without a responsive alternative, the next packet would recreate the flow.
		if !t.has(p.usable) {
			return TerminatingLast
		}
		return TerminatingUnresponsive
	case !t.has(ready):
		// kube-proxy falls back to terminating endpoints when none is ready.
		return TerminatingLast
	case p.facts.Timeouts.Idle(f) >= idleAfter:
		return TerminatingIdle
	default:
		return TerminatingBusy
	}
}

// usable reports whether a new flow to e can be expected to work.
func (p *Policy) usable(e Endpoint) bool {
	return ready(e) || (e.Serving && !p.facts.Unresponsive[e.Addr])
}

// unknown reports whether f's endpoint may be newer than the snapshot.
func (p *Policy) unknown(f Flow) bool { return p.facts.Known != nil && !p.facts.Known[f.Reply.Src] }

// needsProbe reports whether the decision depends on probing an unknown endpoint.
// Probing continues as long as such flows exist.
func (p *Policy) needsProbe(d Decision) bool {
	return p.unknown(d.Flow) && (d.Reason == EndpointUnknown || d.Reason.Gone())
}

func (p *Policy) guardsZone(zone uint16) bool {
	return zone == 0 || slices.Contains(p.facts.Zones, zone)
}

// translates reports whether f shows that netfilter DNATs its frontend.
func (p *Policy) translates(f Flow) bool {
	t := p.frontends[f.Orig.Dst]
	return t != nil && f.Reply.Src != f.Orig.Dst && p.guardsZone(f.OriginalZone())
}

// currentFrontends returns the frontends of the snapshot, in no particular order.
func (p *Policy) currentFrontends() (frontends []Frontend) {
	for _, t := range p.frontends {
		if !t.removed {
			frontends = append(frontends, t.frontend)
		}
	}
	return frontends
}

// lastResort reports whether the endpoint is listed behind a frontend at which none is serving.
func (p *Policy) lastResort(endpoint netip.AddrPort) bool {
	for _, t := range p.frontends {
		if _, listed := t.endpoints[endpoint]; listed && !t.has(serving) {
			return true
		}
	}
	return false
}

// ports returns the distinct frontend ports in ascending order.
func (p *Policy) ports() []uint16 {
	var ports []uint16
	for a := range p.frontends {
		ports = append(ports, a.Port())
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}

// addsFrontend reports whether p has a current frontend that old does not.
func (p *Policy) addsFrontend(old *Policy) bool {
	return slices.ContainsFunc(p.currentFrontends(), func(f Frontend) bool {
		before := old.frontends[f.Addr]
		return before == nil || before.removed
	})
}

// departedSince returns the endpoints to which a flow can be stale under p that was not under old.
// There are none after adding a replica, for example. It compares the verdicts on sample flows to
// every endpoint that either policy could treat specially, so it does not repeat the rules.
func (p *Policy) departedSince(old *Policy) map[netip.AddrPort]bool {
	departed := make(map[netip.AddrPort]bool)
	for frontend, t := range p.frontends {
		endpoints := []netip.AddrPort{frontend} // stands for untranslated flows
		endpoints = append(endpoints, p.facts.Removed[t.frontend]...)
		endpoints = slices.AppendSeq(endpoints, maps.Keys(t.endpoints))
		endpoints = slices.AppendSeq(endpoints, maps.Keys(p.facts.Unresponsive))
		if before := old.frontends[frontend]; before != nil {
			endpoints = slices.AppendSeq(endpoints, maps.Keys(before.endpoints))
		}
		for _, endpoint := range endpoints {
			for _, f := range p.sampleFlows(frontend, endpoint) {
				if p.Decide(f).Verdict == Stale && old.Decide(f).Verdict != Stale {
					departed[endpoint] = true
				}
			}
		}
	}
	return departed
}

// sampleFlows returns an idle and a busy flow from frontend to endpoint.
func (p *Policy) sampleFlows(frontend, endpoint netip.AddrPort) []Flow {
	idle := Flow{Proto: unix.IPPROTO_UDP, Orig: Tuple{Dst: frontend}, Reply: Tuple{Src: endpoint}}
	busy := idle
	busy.Remaining = p.facts.Timeouts.Stream
	return []Flow{idle, busy}
}
