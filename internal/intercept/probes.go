package intercept

import (
	"context"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/probe"
)

const (
	// Each probe has a new source port, so kube-proxy picks an endpoint again. With one of two
	// CoreDNS pods dead, one series in 4,096 is lost.
	maxProbes     = 12
	probeInterval = 50 * time.Millisecond
	probeWindow   = maxProbes * probeInterval
	// fewProbes replaces maxProbes when no reply is expected: for a denied client, and during an
	// outage, when every node's probes add to the load of a recovering CoreDNS. It is also the
	// number of controls at each end of a series that can support a denial.
	fewProbes = 3
	// maxSeries bounds how often an inconclusive series is repeated without a new query.
	maxSeries = 3

	// While the upstream is unusable, cutOffProbes pairs of a probe and a control are sent every
	// cutOffInterval. One answered probe would be too little evidence: an overloaded CoreDNS
	// answers now and then, and bypassing the cache would make that worse.
	cutOffInterval = time.Second
	cutOffProbes   = 6
	cutOffReplies  = 3
)

// ProbeStats counts access probes and their controls.
type ProbeStats struct {
	Probes, ProbesAnswered     uint64
	Controls, ControlsAnswered uint64
}

// round is the probing of one client, from the first probe to a decision.
type round struct {
	cancel context.CancelFunc
	began  time.Time // of the current series
	// The earliest and the latest send time among the answered controls of the current series.
	firstControl, lastControl time.Time
}

// probeAnswered grants a lease. The reply may arrive after its round has ended.
func (a *access) probeAnswered(key datapath.Key) {
	a.mu.Lock()
	defer a.unlock()
	c := a.find(key)
	if c == nil || a.ctx.Err() != nil {
		return
	}
	a.stats.ProbesAnswered++
	c.replies++
	c.lastReply = time.Now()
	if c.firstReply.IsZero() {
		c.firstReply = c.lastReply
	}
	a.endRound(c)
	a.path(c.Server).answered(c.lastReply)
	a.apply(c, observation{probes: answered})
}

// watchCutOff tells an outage from a failure of the node's own path to kube-dns, until ctx ends.
func (a *access) watchCutOff(ctx context.Context) {
	a.mu.Lock()
	defer a.unlock()
	for ctx.Err() == nil {
		pods, node := a.comparePaths(ctx)
		cutOff := node == 0 && (pods >= cutOffReplies || a.cutOff && pods > 0)
		if ctx.Err() == nil && cutOff != a.cutOff {
			a.cutOff = cutOff
			a.deferred = append(a.deferred, a.hooks.changed)
		}
		a.sleep(ctx, cutOffInterval)
	}
}

// The methods below require a.mu. Those that take a context release it while they wait.

// sleep reports whether ctx is still active after d.
func (a *access) sleep(ctx context.Context, d time.Duration) bool {
	a.unlock()
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	a.mu.Lock()
	return ctx.Err() == nil
}

// comparePaths probes as a sample of the allowed clients and as the node, and counts the replies.
func (a *access) comparePaths(ctx context.Context) (pods int, node uint64) {
	var sample []*client
	for c := range a.clients {
		if c.verdict == Allowed && len(sample) < cutOffProbes {
			sample = append(sample, c)
			pods -= c.replies
		}
	}
	if len(sample) == 0 {
		return 0, 0
	}
	before := a.stats.ControlsAnswered
	for i := 0; i < cutOffProbes && ctx.Err() == nil; i++ {
		c := sample[i%len(sample)]
		a.sendProbe(c)
		a.controlFromNode(c.Server)
		a.sleep(ctx, probeInterval)
	}
	a.sleep(ctx, probeWindow-cutOffProbes*probeInterval)
	for _, c := range sample {
		pods += c.replies
	}
	return pods, a.stats.ControlsAnswered - before
}

// startRound starts probing c, unless that is in progress.
func (a *access) startRound(c *client) {
	if c.round != nil || !a.settings.CheckAccess || a.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancel(a.ctx)
	r := &round{cancel: cancel}
	c.round, c.lastRound = r, time.Now()
	a.path(c.Server).rounds[r] = struct{}{}
	a.tasks.Go(func() {
		a.mu.Lock()
		defer a.unlock()
		for range maxSeries {
			if ctx.Err() != nil || a.probeSeries(ctx, c, r) {
				break
			}
		}
		if c.round == r {
			a.endRound(c)
		}
	})
}

func (a *access) endRound(c *client) {
	if c.round != nil {
		c.round.cancel()
		delete(a.path(c.Server).rounds, c.round)
		c.round = nil
	}
}

// probeSeries sends one series of probes, which a reply cancels through ctx. Otherwise it applies
// what the controls show. It returns false if they were inconclusive.
func (a *access) probeSeries(ctx context.Context, c *client, r *round) (done bool) {
	r.began, r.firstControl, r.lastControl = time.Now(), time.Time{}, time.Time{}
	denied, outage := c.verdict == Denied, a.outage(c.Server)
	var earlyUntil time.Time // a control sent before this counts as "at the first probe"
	for i := range maxProbes {
		reachable := !r.firstControl.IsZero()
		if i < fewProbes || !denied && (!outage || reachable) {
			a.sendProbe(c)
			if i > 0 && !denied && !reachable { // a healthy first probe needs no control
				a.sendControl(c)
			}
		}
		if !a.sleep(ctx, probeInterval) {
			return true
		}
		if i == fewProbes {
			earlyUntil = time.Now()
		}
	}
	if denied {
		return true
	}
	p := a.path(c.Server)
	if r.firstControl.IsZero() {
		p.lostAt = time.Now()
		a.deferred = append(a.deferred, a.hooks.controlsLost)
	}
	if p.down() {
		a.apply(c, observation{probes: lost, controls: lost})
		return true
	}
	a.apply(c, observation{probes: lost}) // held queries have waited long enough
	// A late first control may mean that an outage ended during the series.
	return r.firstControl.Before(earlyUntil) && a.confirmDenial(ctx, c, r)
}

// confirmDenial denies c if a control is still answered, which rules out that an outage began
// during the series. It returns false if none is.
func (a *access) confirmDenial(ctx context.Context, c *client, r *round) (done bool) {
	began := time.Now()
	for i := range maxProbes {
		if i < fewProbes {
			a.sendControl(c)
		}
		if !a.sleep(ctx, probeInterval) {
			return true
		}
		if !r.lastControl.Before(began) {
			a.apply(c, observation{probes: lost, controls: answered})
			return true
		}
	}
	a.apply(c, observation{probes: lost})
	return false
}

func (a *access) sendProbe(c *client) {
	a.stats.Probes++
	origin, query := c.Origin, probe.NewQuery(a.settings.ClusterDomain)
	a.deferred = append(a.deferred, func() { _ = a.datapath.Probe(origin, query) }) // unsent counts as lost
}
