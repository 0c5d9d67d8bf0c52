package health

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// A series of probes to the DNS Service, from the node or as a pod. Each has a new source port, so
// kube-proxy picks an endpoint again. With one of two endpoints dead, one series in 4,096 is lost.
const (
	SeriesLength  = 12
	ProbeInterval = 50 * time.Millisecond
	// Significant is how many probes of one series must be answered to show that the loss of another
	// was not chance. Fewer get through an overloaded CoreDNS or a full conntrack table.
	Significant = 4
)

const (
	// Other servers may be far away, or may have to resolve the probe recursively. Both transports
	// are down after 2 s, which is also the timeout of CoreDNS's forward plugin.
	serverProbes, serverInterval = 3, 500 * time.Millisecond
	// probeTimeout outlasts a check, so that a late response still makes the path healthy.
	probeTimeout = 5 * time.Second
	// minSilence is the time without a response before a path is checked. It rate-limits checks.
	minSilence = 500 * time.Millisecond

	// A path that is down or slow is probed with backoff. Only one path of a server is probed every
	// leadRecheck, since the others are checked when it recovers.
	minRecheck, leadRecheck, otherRecheck = 100 * time.Millisecond, time.Second, 10 * time.Second
)

var errRefused = errors.New("REFUSED; a CoreDNS acl may admit only pods")

// run checks p when it is suspected, and keeps probing it while it is down or slow.
func (m *Monitor) run(ctx context.Context, p *path) {
	for backoff := minRecheck; ctx.Err() == nil; {
		m.check(ctx, p)
		var due <-chan time.Time
		if limit := m.recheckInterval(p); limit > 0 {
			backoff = min(2*backoff, limit)
			due = time.After(jitter(backoff))
		} else {
			backoff = minRecheck
		}
		select {
		case <-p.wake:
		case <-due:
			m.recheck(p)
		case <-ctx.Done():
		}
	}
}

// jitter varies d by up to a quarter, so that nodes do not probe in step.
func jitter(d time.Duration) time.Duration { return d*3/4 + rand.N(d/2) }

// check sends a series of probes if p is suspected, and marks it as down unless it responds to one of
// them or to a query. Pods' probes run alongside, to tell an outage from a node that is cut off.
func (m *Monitor) check(ctx context.Context, p *path) {
	m.mu.Lock()
	suspected, last := p.suspected, p.responses.last
	probes, interval := p.series()
	// Stretch the series to two round trips. Once p is down there is time to wait for slow pods too.
	length := 2 * p.probes.rtt
	if p.state.Down() && p.toService() {
		length = max(length, 3*m.podRTT)
	}
	interval = max(interval, min(length, probeTimeout)/time.Duration(probes))
	delay := time.Until(last.Add(minSilence))
	if p.slow() { // the queries whose responses can cancel the check are still in flight
		delay = max(delay, time.Until(p.responses.trouble.Add(2*p.probes.rtt)))
	}
	m.mu.Unlock()
	if !suspected || !m.staysSilent(ctx, p, last, delay) {
		return
	}

	m.mu.Lock()
	began, notSent := time.Now(), p.probes.notSent
	m.mu.Unlock()
	var pods tally
	for i := range probes {
		m.mu.Lock()
		m.probe(p)
		if i > 0 {
			m.probeAsPod(p, &pods)
		}
		if i == max(probes/4, 1) && !p.state.Down() {
			m.suspectSiblings(p, began)
		}
		m.mu.Unlock()
		if !m.staysSilent(ctx, p, last, interval) {
			return
		}
		pods.next()
	}
	// If this process was short of CPU, the probes were late too.
	if !m.staysSilent(ctx, p, last, time.Since(began)-time.Duration(probes)*interval) {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if p.suspected = false; p.responses.since(last) || p.probes.notSent > notSent {
		return // answered after all, or inconclusive
	}
	if !p.state.Down() {
		p.responses.trouble = began // late responses must not end the outage
	}
	if pods.counted >= probes/2 || pods.counted > 0 && m.serviceState() == CutOff {
		m.setState(p, CutOff)
		return
	}
	m.setState(p, Outage)
	for other := range m.siblings(p) {
		if p.toService() && other.state == CutOff { // pods are no longer answered
			m.setState(other, Outage)
		}
	}
}

// suspectSiblings starts checks of the other paths of p's server, since they tend to fail together,
// unless one has responded since the given time. Under heavy loss the checks would otherwise keep
// starting each other. It requires m.mu.
func (m *Monitor) suspectSiblings(p *path, since time.Time) {
	up := slices.DeleteFunc(slices.Collect(m.siblings(p)), func(other *path) bool { return other.state.Down() })
	if !slices.ContainsFunc(up, func(other *path) bool { return other.responses.since(since) }) {
		for _, other := range up {
			other.suspect()
		}
	}
}

// series returns the length and the usual pace of a check. It requires Monitor.mu.
func (p *path) series() (probes int, interval time.Duration) {
	if p.server.Service {
		return SeriesLength, ProbeInterval
	}
	return serverProbes, serverInterval
}

// slow reports whether a check would take longer than usual. It requires Monitor.mu.
func (p *path) slow() bool {
	probes, interval := p.series()
	return 2*p.probes.rtt > time.Duration(probes)*interval
}

// staysSilent waits for d, and reports whether last is still the time of p's last response.
func (m *Monitor) staysSilent(ctx context.Context, p *path, last time.Time, d time.Duration) bool {
	if !ctxtime.Sleep(ctx, d) {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return !p.responses.since(last)
}

// recheckInterval returns the limit of the backoff between probes of p, or 0 if it needs none. A slow
// path is probed so that a stale round-trip time does not delay later checks.
func (m *Monitor) recheckInterval(p *path) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p.state == Healthy && !p.slow() {
		return 0
	}
	if m.isLead(p) {
		return leadRecheck
	}
	return otherRecheck
}

// isLead reports whether p is the primary path of its server that responded last, or else the first.
// It requires m.mu.
func (m *Monitor) isLead(p *path) bool {
	for other := range m.siblings(p) {
		order := other.responses.last.Compare(p.responses.last)
		if other.primary() && (order > 0 || order == 0 && other.Path == p.server.Paths[0]) {
			return false
		}
	}
	return p.primary()
}

// recheck sends one probe from the node and, if p is down, one as a pod. If the pods' results
// contradict the state, a full check follows; see also PodAnswered.
func (m *Monitor) recheck(p *path) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p.state == CutOff && p.podsSilent {
		p.suspect()
	}
	if p.state != Healthy || p.slow() {
		m.probe(p)
	}
	if p.state.Down() {
		m.probeAsPod(p, new(tally))
	}
}

// probeAsPod sends one probe as a pod in the background, if p leads to the Service. It requires m.mu.
func (m *Monitor) probeAsPod(p *path, t *tally) {
	if pods := m.pods; pods != nil && p.toService() && m.ctx.Err() == nil {
		m.tasks.Go(func() {
			ctx, cancel := context.WithTimeout(m.ctx, probeTimeout)
			defer cancel()
			if sent := time.Now(); pods.Probe(ctx) {
				t.record(true)
				m.mu.Lock()
				defer m.mu.Unlock()
				m.podRTT = time.Since(sent)
			}
		})
	}
}

// probe sends one probe in the background. It requires m.mu.
func (m *Monitor) probe(p *path) {
	if m.ctx.Err() != nil {
		return
	}
	sent, server := time.Now(), p.server
	p.probes.last, p.podsSilent = sent, true
	m.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(m.ctx, probeTimeout)
		defer cancel()
		err := m.send(ctx, p, server)
		m.mu.Lock()
		defer m.mu.Unlock()
		wasSlow := p.slow()
		if p.probes.add(sent, err); err == nil {
			m.answered(p, sent)
		}
		if p.slow() && !wasSlow {
			p.suspect() // starts the rechecks
		}
	})
}

// send sends one probe, and returns nil if it is answered before ctx ends.
func (m *Monitor) send(ctx context.Context, p *path, server upstream.Server) error {
	p.sent.Add(1)
	rcode, err := m.prober(ctx, p.Path, server.Zone, dnswire.TypeSOA)
	if err == nil && rcode == dnswire.RcodeRefused && server.Service {
		return errRefused
	}
	return err
}
