package health

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
	"github.com/dnsguard/dnsguard/internal/util/probe"
)

// A comparison is a sequential test (Wald) of whether the node is answered less than two thirds as
// often as its pods. A check cannot tell, because one response passes it.
const (
	// The score rises with each answered probe of a pod, and falls with each of the node.
	podWeight, nodeWeight = 2, 3
	// Uniform loss, at any rate, reaches cutOffScore in fewer than 1 of 5,000 comparisons. A node
	// that reaches one of four endpoints does in about 30 pairs of probes.
	cutOffScore = 36
	// A node that reaches one of two endpoints gets to recoveryScore in 1 of 15,000.
	recoveryScore = -20
	// Keeping the state takes less evidence, because a comparison can be repeated.
	keepScore = 6
	maxPairs  = 100
	// A comparison that changes nothing is followed by a pause of compareBackoff times its length.
	// That limits a path's comparisons to 4 probes a second, and allows for three short ones in 10 s.
	compareBackoff = 9
)

// judge returns the state that follows from the answered probes so far, if they suffice. The
// current state is Healthy or CutOff.
func judge(current State, pods, node int) (next State, decided bool) {
	score := podWeight*pods - nodeWeight*node
	switch {
	case current == Healthy && score >= cutOffScore, current == CutOff && score >= keepScore:
		return CutOff, true
	case current == Healthy && score <= -keepScore, current == CutOff && score <= recoveryScore:
		return Healthy, true
	}
	return current, false
}

// pacer allows one comparison of a path at a time, and none during a pause.
type pacer struct {
	running bool
	resume  time.Time
}

// start reports whether a comparison may start. If so, the caller must call end.
func (p *pacer) start() bool {
	if p.running || time.Now().Before(p.resume) {
		return false
	}
	p.running = true
	return true
}

func (p *pacer) end()                  { p.running = false }
func (p *pacer) pause(d time.Duration) { p.resume = time.Now().Add(d) }
func (p *pacer) endPause()             { p.resume = time.Time{} }

// startComparison compares p with the pods in the background, if it is due. It requires m.mu.
func (m *Monitor) startComparison(p *path) {
	useful := p.toService() && (p.state == CutOff || p.state == Healthy && m.pods != nil)
	if !useful || m.ctx.Err() != nil || !p.comparisons.start() {
		return
	}
	from, began := p.state, time.Now()
	m.tasks.Go(func() {
		next := m.compare(p, from)
		m.mu.Lock()
		defer m.mu.Unlock()
		if p.comparisons.end(); p.state != from {
			return
		}
		if next == from {
			p.comparisons.pause(compareBackoff * time.Since(began))
			return
		}
		m.setState(p, next)
		p.suspect() // starts or ends the rechecks
		for other := range m.siblings(p) {
			if other.state == from { // the address families tend to share a fault
				m.startComparison(other)
			}
		}
	})
}

// compare probes as the node and as a pod in pairs, until that decides the state of p or a check has
// changed it. Its node probes are not recorded, since they would outnumber a pod's series.
func (m *Monitor) compare(p *path, from State) State {
	ctx, cancel := context.WithCancel(m.ctx)
	var probes sync.WaitGroup
	defer probes.Wait()
	defer cancel()

	var pods, node tally
	for range maxPairs {
		m.mu.Lock()
		state, podProber, server := p.state, m.pods, p.server
		m.mu.Unlock()
		if state != from {
			break
		}
		probes.Go(func() {
			err := m.send(ctx, p, server)
			if node.record(err == nil); probe.IsLocal(err) {
				cancel() // inconclusive
			}
		})
		// A rate limiter would favour whichever of two simultaneous probes arrives first.
		if ctxtime.Sleep(ctx, ProbeInterval/2) && podProber != nil {
			probes.Go(func() { pods.record(podProber.Probe(ctx)) })
		}
		if !ctxtime.Sleep(ctx, ProbeInterval/2) {
			break
		}
		if next, decided := judge(from, pods.next(), node.next()); decided {
			return next
		}
	}
	return from
}

// tally counts at most one answered probe per interval, because many responses arrive at once when a
// hung server resumes.
type tally struct {
	answered atomic.Int32
	counted  int
}

func (t *tally) record(answered bool) {
	if answered {
		t.answered.Add(1)
	}
}

// next ends an interval and returns the count.
func (t *tally) next() int {
	t.counted = min(t.counted+1, int(t.answered.Load()))
	return t.counted
}
