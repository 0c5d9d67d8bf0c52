package ctguard

import (
	"context"
	"time"
)

// maxCachedFlows limits the flow cache to about 1 MB.
const maxCachedFlows = 4096

// sweepResult accumulates the results of one sweep.
type sweepResult struct {
	flows     map[Verdict]int
	cache     []Flow    // assured flows that are not stale
	deletedAt time.Time // the end of the last deletion, or zero
}

// startSweep starts a sweep, and returns a channel that is closed when it ends.
func (g *Guard) startSweep(ctx context.Context, m mode) <-chan struct{} {
	g.schedule.begin(time.Now())
	if m == modeWatching {
		g.subscribe(ctx, g.policy.Load().ports()) // first, so that flows created during the dump are not missed
	}
	done := make(chan struct{})
	g.tasks.Go(func() {
		defer close(done)
		if err := g.sweep(ctx); err != nil && ctx.Err() == nil {
			g.retryAfterError(OpDump, err)
		}
	})
	return done
}

// sweep deletes the table's stale flows, and replaces the flow cache.
func (g *Guard) sweep(ctx context.Context) error {
	g.mu.Lock()
	changedAt := g.changedAt
	g.changedAt = time.Time{}
	g.mu.Unlock()

	began := time.Now()
	result, err := g.scan(ctx)

	g.mu.Lock()
	defer g.mu.Unlock()
	if err != nil {
		if !changedAt.IsZero() {
			g.changedAt = changedAt // the retry reports the latency
		}
		return err
	}
	g.local.expireFrontends(began)
	g.policy.Store(g.local.policy())
	g.cache = result.cache
	g.stats.Flows = result.flows
	g.stats.Sweeps++
	g.pending.deleted = !result.deletedAt.IsZero()
	if g.pending.deleted && !changedAt.IsZero() {
		g.stats.PurgeLatency.Observe(result.deletedAt.Sub(changedAt))
	}
	return nil
}

// scan dumps the table. It deletes each stale flow as soon as it is read: by the end of the dump,
// an idle flow may be in use again, and an endpoint may have returned.
func (g *Guard) scan(ctx context.Context) (*sweepResult, error) {
	result := &sweepResult{flows: make(map[Verdict]int)}
	for f, err := range g.cfg.Table.Flows(ctx) {
		if err != nil {
			return nil, err
		}
		d := g.classify(f)
		switch d.Verdict {
		case Foreign:
			continue
		case Stale:
			if g.deleteStale(ctx, d, false) {
				result.deletedAt = time.Now()
			}
		case Live, Deferred:
			if f.Assured && len(result.cache) < maxCachedFlows {
				result.cache = append(result.cache, f)
			}
		}
		result.flows[d.Verdict]++
	}
	return result, nil
}
