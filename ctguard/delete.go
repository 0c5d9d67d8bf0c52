package ctguard

import "context"

// deleteStale deletes the flows and returns how many still existed. In a dry run it
// only reports them.
func (g *Guard) deleteStale(ctx context.Context, stale []Decision, event bool) int {
	if g.cfg.DryRun {
		g.reportDryRun(stale, event)
		return 0
	}
	if len(stale) == 0 {
		return 0
	}
	flows := make([]Flow, len(stale))
	for i := range flows {
		flows[i] = stale[i].Flow
	}
	removed, err := g.cfg.Table.Delete(ctx, flows)
	if err != nil && ctx.Err() == nil {
		g.retryAfterError(OpDelete, err)
	}
	var deleted []Decision
	g.mu.Lock()
	for i, was := range removed {
		if was {
			deleted = append(deleted, stale[i])
			g.stats.Deleted[stale[i].Reason]++
		}
	}
	g.mu.Unlock()
	g.report(deleted, Purge{Event: event})
	return len(deleted)
}

// reportDryRun reports each flow that would be deleted, once.
func (g *Guard) reportDryRun(stale []Decision, event bool) {
	var fresh []Decision
	g.mu.Lock()
	for _, d := range stale {
		k := keyOf(d.Flow)
		if _, before := g.reported[k]; !before {
			fresh = append(fresh, d)
		}
		g.reported[k] = g.stats.Sweeps
	}
	g.mu.Unlock()
	g.report(fresh, Purge{Event: event, DryRun: true})
}

// report calls OnPurge for each flow.
func (g *Guard) report(flows []Decision, p Purge) {
	if g.cfg.OnPurge == nil {
		return
	}
	g.callbacks.Lock()
	defer g.callbacks.Unlock()
	for _, p.Decision = range flows {
		g.cfg.OnPurge(p)
	}
}
