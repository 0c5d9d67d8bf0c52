package ctguard

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
)

// Flows dumps the table once and classifies every flow to a frontend, without deleting any.
// The result is sorted by frontend and client, and nil before the first [Guard.Update].
//
// If flows lead to unknown endpoints, it probes them, which takes up to 4 s. Without
// [Guard.Run] nothing is probed, and unlisted endpoints count as removed.
func (g *Guard) Flows(ctx context.Context) ([]Decision, error) {
	p := g.policy.Load()
	if p == nil {
		return nil, nil
	}
	var decisions []Decision
	translated := make(map[netip.AddrPort]bool)
	unknown := make(map[netip.AddrPort]Flow) // one flow to each unknown endpoint
	for f, err := range g.cfg.Table.Flows(ctx) {
		if err != nil {
			return nil, err
		}
		d := p.Decide(f)
		if d.Verdict == Foreign {
			continue
		}
		d.Postponed = g.postponed.contains(f)
		decisions = append(decisions, d)
		if p.translates(f) {
			translated[f.Orig.Dst] = true
		}
		if d.Reason == EndpointUnknown {
			unknown[f.Reply.Src] = f
		}
	}

	// Decide again with the facts that the dump has revealed. A passive guard never sweeps, so its
	// policy lacks them.
	informed := *p
	informed.facts.Translated = translated
	informed.facts.Unresponsive = g.probeUnknown(ctx, p, unknown)
	for i, d := range decisions {
		decisions[i] = informed.Decide(d.Flow)
		decisions[i].Postponed = d.Postponed
	}
	slices.SortFunc(decisions, func(a, b Decision) int {
		return cmp.Or(a.Flow.Orig.Dst.Compare(b.Flow.Orig.Dst), a.Flow.Orig.Src.Compare(b.Flow.Orig.Src))
	})
	return decisions, nil
}

// probeUnknown probes the flows' endpoints in parallel. It returns those that are unresponsive,
// together with the ones that p already knows to be.
func (g *Guard) probeUnknown(ctx context.Context, p *Policy, flows map[netip.AddrPort]Flow) map[netip.AddrPort]bool {
	dead := maps.Clone(p.facts.Unresponsive)
	var mu sync.Mutex // protects dead
	var probes sync.WaitGroup
	for endpoint, f := range flows {
		peers := p.peers(endpoint, f.Orig.Dst)
		probes.Go(func() {
			if probeWithPeers(ctx, g.cfg.Prober, endpoint, unknownProbeTimeout, peers) == unresponsive {
				mu.Lock()
				defer mu.Unlock()
				dead[endpoint] = true
			}
		})
	}
	probes.Wait()
	return dead
}
