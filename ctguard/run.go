package ctguard

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync/atomic"
	"time"
)

// Run reconciles the table until ctx is canceled, and then returns nil. It must be
// called only once.
//
// Sweeps run one at a time in a separate goroutine. On a large table they take hundreds
// of milliseconds, and cached flows must be deleted without that delay.
func (g *Guard) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer g.tasks.Wait()
	defer cancel()
	if g.cfg.Prober != nil {
		g.mu.Lock()
		g.local.probes = true
		g.policy.Store(g.local.policy())
		g.mu.Unlock()
	}
	timer := time.NewTimer(g.cfg.Resync)
	timer.Stop() // nothing to do before the first snapshot
	defer timer.Stop()
	sweeping, done := false, make(chan bool, 1)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-g.wake:
			g.processPending(ctx)
		case <-timer.C:
			sweeping = true
			g.schedule.begin(time.Now())
			g.tasks.Go(func() { done <- g.sweep(ctx) })
		case followUp := <-done:
			sweeping = false
			g.schedule.end(time.Now(), followUp)
		}
		if !sweeping {
			now := time.Now()
			timer.Reset(g.schedule.next(now).Sub(now))
		}
	}
}

// processPending starts probes, deletes cached flows that became stale, and schedules
// sweeps.
func (g *Guard) processPending(ctx context.Context) {
	g.mu.Lock()
	todo, changedAt := g.pending, g.changedAt
	g.pending = pending{}
	g.startProbers(ctx)
	var stale []Decision
	if todo.changed {
		stale = g.takeStale()
	}
	g.mu.Unlock()
	g.schedule.add(todo, time.Now())

	if n := g.deleteStale(ctx, stale, false); n > 0 {
		g.mu.Lock()
		g.stats.DeletedFromCache += uint64(n)
		if !changedAt.IsZero() { // otherwise a sweep records the latency
			g.stats.PurgeLatency.Observe(time.Since(changedAt))
		}
		g.mu.Unlock()
	}
}

// takeStale removes and returns the cached flows whose endpoint is gone. Other reasons,
// such as idleness, depend on the entry's current state and are left to the sweep. The
// caller holds g.mu.
func (g *Guard) takeStale() (stale []Decision) {
	p := g.policy.Load()
	g.cache = slices.DeleteFunc(g.cache, func(f Flow) bool {
		d := p.Decide(f)
		if d.Reason.Gone() {
			stale = append(stale, d)
		}
		return d.Reason.Gone()
	})
	return stale
}

// eventStream is an active subscription.
type eventStream struct {
	Subscription
	ports  []uint16
	broken atomic.Bool // it failed and must be replaced
}

// subscribe ensures that there is a working subscription for the ports.
func (g *Guard) subscribe(ctx context.Context, ports []uint16) {
	old := g.events
	if g.cfg.Events == nil || len(ports) == 0 || old != nil && !old.broken.Load() && slices.Equal(old.ports, ports) {
		return
	}
	sub, err := g.cfg.Events.Subscribe(ports)
	if err != nil {
		g.retryAfterError(OpSubscribe, err)
		return
	}
	// Close the old subscription only now, so that no event is missed.
	if old != nil {
		_ = old.Close()
	}
	l := &eventStream{Subscription: sub, ports: ports}
	g.events = l
	context.AfterFunc(ctx, func() { _ = l.Close() })
	g.tasks.Go(func() { g.readEvents(ctx, l) })
}

// readEvents handles new flows until the subscription ends.
func (g *Guard) readEvents(ctx context.Context, l *eventStream) {
	for {
		f, err := l.Next()
		switch {
		case err == nil:
			g.handleNewFlow(ctx, f)
		case errors.Is(err, ErrEventsLost):
			// The kernel reports an overflow once but keeps dropping events until the queue
			// is drained, so a second sweep must follow.
			g.mu.Lock()
			g.pending.sweep, g.pending.followUp = true, true
			g.mu.Unlock()
			g.wakeRun()
		case errors.Is(err, net.ErrClosed):
			return
		default:
			l.broken.Store(true)
			g.retryAfterError(OpEvents, err)
			return
		}
	}
}

// handleNewFlow classifies a new flow and deletes it if it is stale.
func (g *Guard) handleNewFlow(ctx context.Context, f Flow) {
	g.mu.Lock()
	p := g.policy.Load()
	d := p.Decide(f)
	if d.Verdict == Foreign {
		g.mu.Unlock()
		return
	}
	g.local.flowSeen = true
	if p.needsProbe(d) {
		g.noteUnknown(f)
	}
	if p.translates(f) {
		g.noteTranslated(f.Orig.Dst)
	}
	if d.Verdict == Stale {
		g.stats.Recreated++
	}
	g.mu.Unlock()
	if d.Verdict == Stale {
		g.deleteStale(ctx, []Decision{d}, true)
	}
}
