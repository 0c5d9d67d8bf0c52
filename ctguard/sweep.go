package ctguard

import (
	"context"
	"maps"
	"net/netip"
	"time"
)

// maxCachedFlows limits the flow cache and a sweep's delete batch to about 1 MB each.
const maxCachedFlows = 4096

// sweepResult accumulates the results of one sweep.
type sweepResult struct {
	flows      map[Verdict]int
	translated map[netip.AddrPort]bool // frontends with at least one DNATed flow
	unknown    map[netip.AddrPort]Flow // a flow to each unknown endpoint
	cache      []Flow                  // assured flows that are not stale
	followUp   bool                    // some flows must be checked again soon
	stale      []Decision              // found, and not deleted yet
	deletedAt  time.Time               // the end of the last deletion, or zero
}

// add classifies and records a flow.
func (r *sweepResult) add(p *Policy, f Flow) {
	d := p.Decide(f)
	if d.Verdict == Foreign {
		return
	}
	r.flows[d.Verdict]++
	if p.translates(f) {
		r.translated[f.Orig.Dst] = true
	}
	if p.needsProbe(d) {
		r.unknown[f.Reply.Src] = f
	}
	switch {
	case d.Verdict == Stale:
		r.stale = append(r.stale, d)
	case d.Reason == TerminatingBusy:
		r.followUp = true
	}
	if f.Assured && d.Verdict != Stale && len(r.cache) < maxCachedFlows {
		r.cache = append(r.cache, f)
	}
}

// sweep dumps the table and deletes stale flows. It reports whether a follow-up sweep
// is needed.
func (g *Guard) sweep(ctx context.Context) (followUp bool) {
	result := &sweepResult{
		flows: make(map[Verdict]int), translated: make(map[netip.AddrPort]bool), unknown: make(map[netip.AddrPort]Flow),
	}
	p, changedAt := g.prepareSweep()
	// Subscribe first, so that flows created during the dump are not missed.
	g.subscribe(ctx, p.ports())
	if err := g.dump(ctx, p, result); err != nil {
		if ctx.Err() == nil {
			g.retryAfterError(OpDump, err)
		}
		g.mu.Lock()
		defer g.mu.Unlock()
		if !changedAt.IsZero() {
			g.changedAt = changedAt
		}
		return true
	}
	g.finishSweep(result, changedAt)
	return result.followUp
}

// dump reads the flows to all frontends. It deletes stale flows at the end and
// whenever the batch is full.
func (g *Guard) dump(ctx context.Context, p *Policy, result *sweepResult) error {
	for f, err := range g.cfg.Table.Flows(ctx) {
		if err != nil {
			return err
		}
		if result.add(p, f); len(result.stale) == maxCachedFlows {
			g.deleteFound(ctx, result)
		}
	}
	g.deleteFound(ctx, result)
	g.mu.Lock()
	for _, f := range result.unknown {
		g.noteUnknown(f)
	}
	g.mu.Unlock()
	return nil
}

// deleteFound deletes the batch of stale flows. It checks them against the current
// policy first, because their endpoint may have returned during the dump.
func (g *Guard) deleteFound(ctx context.Context, result *sweepResult) {
	p := g.policy.Load()
	var stale []Decision
	for _, f := range result.stale {
		if d := p.Decide(f.Flow); d.Verdict == Stale {
			stale = append(stale, d)
		}
	}
	result.stale = result.stale[:0]
	if g.deleteStale(ctx, stale, false) > 0 {
		result.deletedAt = time.Now()
	}
}

// prepareSweep refreshes the policy. It also returns and clears the time of the oldest
// change that this sweep covers.
func (g *Guard) prepareSweep() (p *Policy, changedAt time.Time) {
	timeouts, ipvs, err := DefaultTimeouts(), false, error(nil)
	if g.cfg.Host != nil {
		timeouts, ipvs, err = g.cfg.Host.Settings()
	}
	if err != nil {
		g.recordError(OpHost, err)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	l := &g.local
	changed := l.expireRemoved(time.Now())
	if err == nil && (timeouts != l.timeouts || ipvs != l.ipvs) { // on error, keep the previous settings
		l.timeouts, l.ipvs = timeouts, ipvs
		changed = true
	}
	if changed {
		g.policy.Store(l.policy())
	}
	changedAt, g.changedAt = g.changedAt, time.Time{}
	return g.policy.Load(), changedAt
}

// finishSweep updates the statistics and local state after a complete sweep.
func (g *Guard) finishSweep(result *sweepResult, changedAt time.Time) {
	g.mu.Lock()
	s := &g.stats
	// Drop flows that have not been seen since the previous sweep.
	maps.DeleteFunc(g.reported, func(_ flowKey, sweep uint64) bool { return sweep < s.Sweeps })
	s.Flows = result.flows
	s.Sweeps++
	if !result.deletedAt.IsZero() && !changedAt.IsZero() {
		s.PurgeLatency.Observe(result.deletedAt.Sub(changedAt))
	}
	g.cache = result.cache
	g.local.flowSeen = g.local.flowSeen || len(result.flows) > 0
	for at := range result.translated {
		g.noteTranslated(at)
	}
	state := g.local.state(g.policy.Load())
	differs := state != s.State
	s.State = state
	g.mu.Unlock()
	if differs && g.cfg.OnState != nil {
		g.callbacks.Lock()
		defer g.callbacks.Unlock()
		g.cfg.OnState(state)
	}
}

// noteTranslated records that netfilter DNATs the frontend on this node. That makes
// untranslated flows to it stale. The caller holds g.mu.
func (g *Guard) noteTranslated(frontend netip.AddrPort) {
	if !g.local.translated[frontend] {
		g.local.translated[frontend] = true
		g.policy.Store(g.local.policy())
		if g.stats.Flows[Deferred] > 0 {
			g.pending.sweep = true
			g.wakeRun()
		}
	}
}
