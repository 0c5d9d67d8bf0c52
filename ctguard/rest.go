package ctguard

import "time"

// While any process subscribes to conntrack events, the kernel builds one for every new flow of the
// node, which adds a third to the cost of its first packet. Events matter only while kube-proxy's
// rules are outdated, so with [Config].Rests the guard subscribes only when it has a reason to
// suspect that.

// KeepListening makes the guard listen to events for one more [Config].Resync. A resting guard also
// sweeps, to find the flows that it has missed. The caller should call it whenever a client may be
// pinned to a dead endpoint, for example after a lost query, and keep calling it while it could not
// tell. It does not block.
func (g *Guard) KeepListening() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.keepListeningLocked()
}

// keepListeningLocked is also called after a change that can make a flow stale, and for a flow that
// is not live. The caller holds g.mu.
func (g *Guard) keepListeningLocked() {
	if g.resting() {
		g.pending.restEnded = true
		g.wakeRun()
	}
	g.listenUntil = time.Now().Add(g.cfg.Resync)
}

// resting reports whether events are needed only during sweeps. The caller holds g.mu.
func (g *Guard) resting() bool { return g.cfg.Rests && !time.Now().Before(g.listenUntil) }

// endRest subscribes to events, and requests a sweep for the flows that were missed. Neither is
// needed if a sweep has subscribed. Only Run calls it.
func (g *Guard) endRest() {
	if g.events == nil {
		g.subscribe(g.policy.Load().ports())
		g.schedule.add(triggers{changed: true}, time.Now())
	}
}
