//go:build linux

package access

import (
	"context"
	"net/netip"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
	"github.com/dnsguard/dnsguard/internal/util/probe"
)

const (
	// deniedProbes are sent for a denied or indirect client, for which no direct reply is expected.
	deniedProbes = 3
	// edgeNodeProbes is how many node probes count as the start of a series, and how many follow its end.
	edgeNodeProbes = 3
	// maxSeries bounds how often an inconclusive series is repeated without a new query.
	maxSeries = 3
)

// round is the probing of one client, from the first probe to a decision: up to maxSeries series.
type round struct {
	cancel context.CancelFunc
	done   <-chan struct{}
	began  time.Time
	brief  bool // only deniedProbes, which can lift a denial but not confirm it
}

// ProbeReply handles the reply to a probe, which may arrive after its round has ended. Any rcode but
// REFUSED grants a lease.
func (t *Table) ProbeReply(key datapath.Key, msg []byte) {
	if dnswire.Rcode(msg) == dnswire.RcodeRefused {
		return
	}
	t.mu.Lock()
	c := t.find(key)
	if c != nil {
		if c.lastReply = time.Now(); c.firstReply.IsZero() {
			c.firstReply = c.lastReply
		}
		c.endRound()
		c.unanswered = 0
		if answered, ok := c.awaited[dnswire.ID(msg)]; ok {
			answered()
		}
	}
	t.mu.Unlock()
	if c != nil {
		t.config.Health.PodAnswered()
		t.conclude(t.ctx, c, observation{probes: answered})
	}
}

// IndirectReply handles a reply that does not prove direct access. The client is bypassed, because a
// DNS proxy has to see all of its queries. The reply says nothing about the health of kube-dns.
func (t *Table) IndirectReply(key datapath.Key) {
	t.mu.Lock()
	c := t.find(key)
	t.mu.Unlock()
	if c == nil {
		return
	}
	t.conclude(t.ctx, c, observation{probes: indirect}) // first, so that Verify finds the verdict
	t.mu.Lock()
	defer t.mu.Unlock()
	c.endRound()
}

// Probe implements [health.Pods].
func (t *Table) Probe(ctx context.Context) (answered bool) {
	query := probe.NewQuery(t.config.ClusterDomain)
	replied, reply := context.WithCancel(context.Background())
	defer reply()
	t.mu.Lock()
	c := t.representative()
	if c == nil {
		t.mu.Unlock()
		return false
	}
	c.awaited[dnswire.ID(query)] = reply
	t.mu.Unlock()

	t.send(c, query)
	select {
	case <-replied.Done():
		answered = true
	case <-ctx.Done():
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(c.awaited, dnswire.ID(query))
	return answered
}

// representative returns the client whose probe is most likely to be answered, or nil. Clients take
// turns while probes are lost, because a new policy may deny some. It requires t.mu.
func (t *Table) representative() (best *client) {
	for c := range t.clients {
		switch {
		case !t.config.CheckAccess, c.verdict.bypassed():
		case best == nil, c.verdict == Allowed && best.verdict != Allowed, c.verdict == best.verdict && c.unanswered < best.unanswered:
			best = c
		}
	}
	return best
}

// Verify probes the clients of the selected pods now, and waits for the result. That is Allowed or
// Indirect if any is answered, since one working nameserver suffices, and Denied only if the node was
// answered meanwhile. It is Unknown if there are no such clients, or if the probes are inconclusive or
// disabled.
func (t *Table) Verify(selected func(pod netip.Addr) bool) Verdict {
	began, rounds := time.Now(), map[*client]*round{}
	t.mu.Lock()
	for c := range t.clients {
		if t.config.CheckAccess && t.ctx.Err() == nil && selected(t.config.Datapath.PodOf(c.Key)) {
			if c.round == nil || c.round.brief {
				c.endRound()
				t.startRound(c, false)
			}
			rounds[c] = c.round
		}
	}
	t.mu.Unlock()
	for _, r := range rounds {
		<-r.done
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	verdict := Unknown
	for c, r := range rounds {
		if !c.lastReply.Before(began) {
			return Allowed
		}
		if c.verdict == Indirect {
			verdict = Indirect
		} else if verdict == Unknown && c.verdict == Denied && t.config.Health.AnsweredNodeProbes(c.Server, r.began, time.Now()) >= health.Significant {
			verdict = Denied
		}
	}
	return verdict
}

// ensureRound starts probing c, unless that is in progress. It requires t.mu.
func (t *Table) ensureRound(c *client) {
	if c.round == nil {
		t.startRound(c, c.verdict.bypassed())
	}
}

func (t *Table) startRound(c *client, brief bool) {
	ctx, cancel := context.WithCancel(t.ctx)
	r := &round{cancel: cancel, done: ctx.Done(), began: time.Now(), brief: brief}
	c.round, c.lastRound = r, r.began
	t.tasks.Go(func() {
		if brief {
			t.reprobe(ctx, c)
		} else {
			t.probeUntilConclusive(ctx, c)
		}
		t.finishRound(c, r)
	})
}

// endRound requires Table.mu.
func (c *client) endRound() {
	if c.round != nil {
		c.round.cancel()
		c.round = nil
	}
}

// finishRound ends r. A query that arrived after its last decision starts another round.
func (t *Table) finishRound(c *client, r *round) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.round == r {
		if c.endRound(); len(c.held) > 0 {
			t.ensureRound(c)
		}
	}
}

// probeUntilConclusive sends up to maxSeries series of probes.
func (t *Table) probeUntilConclusive(ctx context.Context, c *client) {
	for range maxSeries {
		if ctx.Err() != nil || t.probeSeries(ctx, c) {
			return
		}
	}
}

// reprobe finds out whether a denial has been lifted.
func (t *Table) reprobe(ctx context.Context, c *client) {
	for range deniedProbes {
		if t.sendProbe(c); !ctxtime.Sleep(ctx, health.ProbeInterval) {
			return
		}
	}
}

// probeSeries sends one series of probes, which a reply cancels through ctx. Otherwise it applies
// what the node probes show. It returns false if they were inconclusive.
func (t *Table) probeSeries(ctx context.Context, c *client) (conclusive bool) {
	monitor, began := t.config.Health, time.Now()
	var early time.Time
	for i := range health.SeriesLength {
		if t.sendProbe(c); i > 0 { // a healthy first probe needs no node probe
			monitor.SendNodeProbe(c.Server)
		}
		if i == edgeNodeProbes {
			early = time.Now()
		}
		if !ctxtime.Sleep(ctx, health.ProbeInterval) {
			return false
		}
	}

	// The first decision releases the held queries. A denial has to wait for a node probe after the end.
	ended := time.Now()
	for i := 0; ; i++ {
		seen := nodeAnswers{
			atStart: monitor.AnsweredNodeProbes(c.Server, began, early),
			during:  monitor.AnsweredNodeProbes(c.Server, began, ended),
			after:   monitor.AnsweredNodeProbes(c.Server, ended, time.Now()),
			up:      monitor.State() == health.CutOff || monitor.OtherFamilyResponded(c.Server, early),
		}
		result := seen.outcome()
		t.conclude(ctx, c, observation{probes: lost, nodeProbes: result})
		if result != undecided || seen.atStart == 0 || i == health.SeriesLength {
			return result != undecided
		}
		if i < edgeNodeProbes {
			monitor.SendNodeProbe(c.Server)
		}
		if !ctxtime.Sleep(ctx, health.ProbeInterval) {
			return false
		}
	}
}

func (t *Table) sendProbe(c *client) { t.send(c, probe.NewQuery(t.config.ClusterDomain)) }

func (t *Table) send(c *client, query probe.Query) {
	t.mu.Lock()
	t.probes++
	c.unanswered++
	origin := c.Origin
	t.mu.Unlock()
	_ = t.config.Datapath.Probe(origin, query) // unsent counts as lost
}
