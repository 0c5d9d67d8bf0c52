package ctguard

import (
	"context"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

// phase is what the snapshots say about an endpoint.
type phase uint8

const (
	// phaseUnknown: no snapshot has listed it as serving or terminating. It is either newer
	// than the snapshot or was removed before the guard started, so its flows are deferred
	// until a probe shows which.
	phaseUnknown phase = iota
	phaseReady
	phaseTerminating // and still serving; kube-proxy keeps its existing flows
	phaseStopped     // no longer serving, or no longer listed
)

// endpointRecord is the state of one endpoint. It is protected by Guard.mu.
type endpointRecord struct {
	addr     netip.AddrPort
	phase    phase
	servedAt time.Time // when it was last listed as serving or terminating

	probeUntil   time.Time      // for an unknown endpoint, when its flows are assumed to be gone
	frontend     netip.AddrPort // the original destination of the last of them
	answered     bool           // it has answered a probe
	blocked      bool           // probes failed while it was ready, perhaps due to a NetworkPolicy
	unresponsive bool           // probes fail while another endpoint answers them
	probing      bool           // probeEndpoint is running
}

func (e *endpointRecord) known() bool   { return e.phase != phaseUnknown }
func (e *endpointRecord) serving() bool { return e.phase == phaseReady || e.phase == phaseTerminating }

// update applies the endpoint's conditions from a new snapshot.
func (e *endpointRecord) update(listed Endpoint, now time.Time) {
	if e.serving() || listed.Serving || listed.Terminating {
		e.servedAt = now
	}
	e.answered = e.answered && listed.Serving
	// Ready and stopped take precedence over earlier probes.
	switch {
	case ready(listed):
		e.phase, e.unresponsive = phaseReady, false
	case listed.Serving:
		e.phase = phaseTerminating
	case listed.Terminating || e.known():
		e.phase, e.unresponsive = phaseStopped, false
	}
}

// isSuspect reports whether verdicts depend on probing the endpoint: it is terminating,
// or it is unknown and may have flows.
func (e *endpointRecord) isSuspect() bool {
	return e.phase == phaseTerminating || (!e.known() && time.Now().Before(e.probeUntil))
}

// shouldProbe reports whether the endpoint should be probed. Ready endpoints are probed
// until they answer once, which shows that no NetworkPolicy blocks the probes.
func (e *endpointRecord) shouldProbe() bool { return e.isSuspect() || e.serving() && !e.answered }

const (
	// removedTTL is how long a removed endpoint stays known. By then its flows are
	// deleted and kube-proxy has synced. A later flow to the address suggests that the
	// pod is back or the address was reused, so it needs a probe. Records expire at the
	// next refresh, up to 10 s later.
	removedTTL = 20 * time.Second
	// removedTTLWithoutProbes replaces removedTTL when no endpoint answers probes, for example
	// because a NetworkPolicy blocks them.
	removedTTLWithoutProbes = time.Hour

	// probeInterval applies to terminating endpoints and to unknown endpoints that do not
	// answer.
	probeInterval = time.Second

	// Other endpoints are probed with exponential backoff, because every node probes
	// them.
	minProbeBackoff = 5 * time.Second
	maxProbeBackoff = 5 * time.Minute

	// probeJitter keeps all nodes from probing a new endpoint at the same time.
	probeJitter = time.Second

	// unknownTTL is how long an unknown endpoint is probed after its last flow was deleted, or
	// after the sweep that would have seen that flow again.
	unknownTTL = time.Minute
)

// noteUnknown records a flow to an unknown endpoint. The caller holds g.mu.
func (g *Guard) noteUnknown(f Flow) {
	e := g.local.record(f.Reply.Src)
	ttl := unknownTTL
	if !e.unresponsive {
		ttl += g.cfg.Resync // the flow is kept, and only the next sweep shows whether it still exists
	}
	e.probeUntil = time.Now().Add(ttl)
	e.frontend = f.Orig.Dst
	if !e.probing {
		g.wakeRun()
	}
}

// startProbers starts a goroutine for each endpoint that needs probing and has none.
// The caller holds g.mu.
func (g *Guard) startProbers(ctx context.Context) {
	for _, e := range g.local.endpoints {
		if g.cfg.Prober != nil && !e.probing && e.shouldProbe() {
			e.probing = true
			pause := time.Duration(0)
			if !e.isSuspect() {
				pause = rand.N(probeJitter)
			}
			g.tasks.Go(func() { g.probeEndpoint(ctx, e, pause) })
		}
	}
}

// probeEndpoint probes e until the result is no longer needed or ctx is canceled.
func (g *Guard) probeEndpoint(ctx context.Context, e *endpointRecord, pause time.Duration) {
	for ctxtime.Sleep(ctx, pause) {
		g.mu.Lock()
		if !e.shouldProbe() {
			e.probing = false
			if !e.known() {
				delete(g.local.endpoints, e.addr)
				g.policy.Store(g.local.policy())
			}
			g.mu.Unlock()
			return
		}
		var peers []netip.AddrPort
		if e.isSuspect() {
			peers = g.policy.Load().peers(e.addr, e.frontend)
		}
		g.mu.Unlock()

		r := probeWithControl(ctx, g.cfg.Prober, e.addr, peers)
		g.mu.Lock()
		if r == responsive {
			e.answered, g.local.answeredAt = true, time.Now()
		}
		// An endpoint that did not answer even while it was ready may be behind a
		// NetworkPolicy, so its later failures do not show that it is dead.
		e.blocked = !e.answered && (e.blocked || !e.isSuspect())
		if r == unresponsive && e.blocked {
			r = inconclusive
		}
		if down := r == unresponsive; r != inconclusive && e.unresponsive != down && e.isSuspect() {
			e.unresponsive = down
			if down {
				e.probeUntil = time.Now().Add(unknownTTL) // its flows are about to be deleted
			}
			g.updatePolicy()
		}
		switch {
		case !e.shouldProbe():
			pause = 0 // the next iteration returns
		case e.phase == phaseTerminating, e.isSuspect() && r != responsive:
			pause = probeInterval*3/4 + rand.N(probeInterval/2) // jitter across nodes
		case e.isSuspect() || pause < minProbeBackoff:
			pause = minProbeBackoff
		default:
			pause = min(2*pause, maxProbeBackoff)
		}
		g.mu.Unlock()
	}
}

// peers returns the other serving endpoints behind the frontends that list endpoint, and behind
// via. Probing them distinguishes a dead endpoint from a blocked path. Endpoints of other
// Services are not a valid control, because this one may not be a DNS server.
func (p *Policy) peers(endpoint, via netip.AddrPort) []netip.AddrPort {
	peers := make(map[netip.AddrPort]bool)
	for frontend, t := range p.frontends {
		if _, listed := t.endpoints[endpoint]; !listed && frontend != via {
			continue
		}
		for at, o := range t.endpoints {
			if o.Serving && at.Addr() != endpoint.Addr() {
				peers[at] = true
			}
		}
	}
	return slices.Collect(maps.Keys(peers))
}
