package ctguard

import "context"

// deleteStale deletes a flow and reports whether it still existed. In a dry run it only calls
// OnPurge. event is set if a conntrack event reported the flow.
func (g *Guard) deleteStale(ctx context.Context, d Decision, event bool) bool {
	if g.cfg.DryRun {
		// The flow remains, so every later sweep finds it again.
		seen, _ := g.reported.ContainsOrAdd(keyOf(d.Flow), struct{}{})
		if event || !seen {
			g.reportPurge(Purge{Decision: d, Event: event, DryRun: true})
		}
		return false
	}

	deleted, err := g.cfg.Table.Delete(ctx, d.Flow)
	if err != nil && ctx.Err() == nil {
		g.retryAfterError(OpDelete, err)
	}
	if !deleted {
		return false
	}
	g.mu.Lock()
	g.stats.Deleted[d.Reason]++
	g.pending.deleted = true
	g.mu.Unlock()
	g.reportPurge(Purge{Decision: d, Event: event})
	return true
}

// reportPurge calls OnPurge.
func (g *Guard) reportPurge(p Purge) {
	if g.cfg.OnPurge != nil {
		g.callbacks.Lock()
		defer g.callbacks.Unlock()
		g.cfg.OnPurge(p)
	}
}
