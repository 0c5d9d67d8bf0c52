package upstream

import (
	"context"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/probe"
)

// Health is the state of a path or server.
type Health int8

// The states, from worst to best.
const (
	Unhealthy     Health = iota - 1 // failed a check and has not responded since
	HealthUnknown                   // has neither responded nor been checked
	Healthy
)

// String returns "unhealthy", "unknown" or "healthy".
func (h Health) String() string { return [...]string{"unhealthy", "unknown", "healthy"}[h-Unhealthy] }

// HealthChange describes a transition of one server address over one transport.
type HealthChange struct {
	Server    netip.AddrPort
	Transport Transport
	From, To  Health
}

const (
	// Each probe of the Service may reach another endpoint. With one of two dead, all 12 probes are
	// lost in 1 check of 4,096, and on both transports in 1 of 17 million.
	serviceProbes, serviceCheckTime = 12, 600 * time.Millisecond
	// Other servers may be far away, or may have to resolve the probe recursively.
	serverProbes, serverCheckTime = 3, 1200 * time.Millisecond
	// recheckProbes is small because an unhealthy server may be overloaded.
	recheckProbes = 2

	// minSilence is the time without a response before a path is probed. It rate-limits checks.
	minSilence = 500 * time.Millisecond
	// An unhealthy path is checked periodically, and more often while queries fail with Unusable.
	recheckInterval, unusableRecheckInterval = 5 * time.Second, 400 * time.Millisecond
)

// health returns the state of the best path that protocol allows.
func (s *server) health(protocol Protocol) Health {
	if len(s.paths) == 0 {
		return HealthUnknown
	}
	best := Unhealthy
	for _, p := range s.paths {
		if protocol.allows(p.transport) {
			best = max(best, p.health())
		}
	}
	return best
}

func (p *path) health() Health {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state
}

func (p *path) respondedAt() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lastResponse
}

// requestCheck checks all paths, except unhealthy ones, which have their own schedule.
func (s *server) requestCheck() {
	for _, p := range s.paths {
		if p.health() != Unhealthy {
			p.wake()
		}
	}
}

// suspect requests a check after a failure on p. If p leads to the Service and has stopped responding
// altogether, all its paths are checked in parallel, because failing open waits for the result.
func (p *path) suspect() {
	if p.server.isService && time.Since(p.respondedAt()) >= minSilence {
		p.server.requestCheck()
	} else if p.health() != Unhealthy {
		p.wake()
	}
}

func (p *path) wake() {
	select {
	case p.checkWanted <- struct{}{}:
	default:
	}
}

// monitor checks the path on request, and periodically while it is unhealthy.
func (p *path) monitor(ctx context.Context) {
	for {
		changed := p.f.healthChanged.next()
		var recheck <-chan time.Time
		switch {
		case p.server.isService && p.server.health(Auto) == Unhealthy:
			recheck = time.After(jitter(unusableRecheckInterval))
		case p.health() == Unhealthy:
			recheck = time.After(jitter(recheckInterval))
		}
		select {
		case <-p.checkWanted:
			p.check(ctx)
		case <-recheck:
			p.check(ctx)
		case <-changed:
			if p.health() == Unhealthy { // paths tend to recover together
				p.check(ctx)
			}
		case <-ctx.Done():
			return
		}
	}
}

// check sends probes until the path responds to any query, and marks it unhealthy if it does not.
// Probes outlive the check, so a late response makes the path healthy again.
func (p *path) check(ctx context.Context) {
	probes, duration := serverProbes, serverCheckTime
	if p.server.isService {
		probes, duration = serviceProbes, serviceCheckTime
	}
	if p.health() == Unhealthy {
		probes = recheckProbes
	}
	duration = min(max(duration, p.overdueAfter(clusterName)), defaultTotal)

	last := p.respondedAt()
	silentFor := func(d time.Duration) bool { return sleep(ctx, d) && p.respondedAt().Equal(last) }
	if !silentFor(time.Until(last.Add(minSilence))) {
		return
	}
	var inconclusive atomic.Bool
	for range probes {
		go func() {
			if err := p.probe(ctx); err != nil && reasonOf(err) == Local {
				inconclusive.Store(true)
			}
		}()
		if !silentFor(duration / time.Duration(probes)) {
			return
		}
	}
	if !inconclusive.Load() {
		p.markUnhealthy(last)
	}
}

// probe sends one SOA query. It prefers an idle pooled connection, which works even if no new flow
// can be created.
func (p *path) probe(ctx context.Context) error {
	if p.pool != nil && p.pool.probeIdle() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, defaultTotal)
	defer cancel()
	sent := p.countQuery()
	rcode, err := probe.Prober{Zone: p.server.zone, Dial: p.f.config.dial}.Probe(ctx, p.transport.String(), p.addr)
	if err == nil {
		p.observe(clusterName, rcode, sent)
	}
	return err
}

// observe records a response and marks the path healthy. REFUSED from the Service does not count:
// a CoreDNS acl may refuse every query of the node.
func (p *path) observe(c class, rcode uint16, sent time.Time) {
	if rcode == dnswire.RcodeRefused && p.server.isService {
		return
	}
	p.server.hedges.observe(c, time.Since(sent))
	p.mu.Lock()
	from := p.state
	p.state, p.lastResponse = Healthy, time.Now()
	p.rtt[c].observe(p.lastResponse.Sub(sent))
	p.mu.Unlock()
	if from == Unhealthy && p.server.isService {
		// The outage has drained the budgets, and endpoints return one at a time.
		p.f.clients.Purge()
	}
	p.publish(from, Healthy)
}

// markUnhealthy records a failed check, unless the path has responded after lastResponse.
func (p *path) markUnhealthy(lastResponse time.Time) {
	p.mu.Lock()
	from := p.state
	if p.lastResponse.Equal(lastResponse) {
		p.state = Unhealthy
	}
	to := p.state
	p.mu.Unlock()
	if from != to {
		p.server.requestCheck() // queries now move to the other paths
	}
	p.publish(from, to)
}

func (p *path) publish(from, to Health) {
	if from == to {
		return
	}
	p.f.healthChanged.notify()
	if p.f.config.OnHealth != nil && p.f.ctx.Err() == nil {
		p.f.config.OnHealth(HealthChange{Server: p.addr, Transport: p.transport, From: from, To: to})
	}
}
