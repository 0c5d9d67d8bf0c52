package ctguard_test

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
)

// prober answers for the endpoints in alive.
type prober struct {
	mu        sync.Mutex
	alive     map[netip.AddrPort]bool
	count     map[netip.AddrPort]int
	sendFails bool // nothing can be sent
}

func newProber(alive ...string) *prober {
	p := &prober{alive: make(map[netip.AddrPort]bool), count: make(map[netip.AddrPort]int)}
	for _, a := range alive {
		p.alive[addr(a)] = true
	}
	return p
}

func (p *prober) set(a string, alive bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.alive[addr(a)] = alive
}

func (p *prober) setSendFailure(fails bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sendFails = fails
}

func (p *prober) probes(a string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.count[addr(a)]
}

func (p *prober) Probe(ctx context.Context, _ string, at netip.AddrPort) (uint16, error) {
	p.mu.Lock()
	p.count[at]++
	alive := p.alive[at]
	sendFails := p.sendFails
	p.mu.Unlock()
	if sendFails {
		return 0, fmt.Errorf("no file descriptor: %w", ctguard.ErrNotSent)
	}
	if alive {
		return 0, nil
	}
	<-ctx.Done()
	return 0, ctx.Err()
}

func TestTerminatingEndpointThatIsDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProber(podA, podB)
		l := start(t, &ctguardtest.Table{}, func(c *ctguard.Config) { c.Prober = p })
		l.add(flow(1, vip, podA), flow(2, vip, podB))
		l.guard.Update(kubeDNS(podA, podB))
		time.Sleep(67 * time.Second)
		if n := p.probes(podA); n != 1 {
			t.Errorf("%d probes to an endpoint that has answered the first", n)
		}

		p.set(podA, false)
		l.guard.Update(kubeDNS("-"+podA, podB))
		l.wantPurgesAfterGrace("1 terminating_unresponsive")
		l.wantFlows(2)
		if n := p.probes(podA); n != 3 {
			t.Errorf("%d probes, want the first and two more", n)
		}
		s := l.guard.Stats()
		if s.PurgeLatency.Count() != 1 || s.PurgeLatency.Sum != 0 || !slices.Equal(s.Unresponsive, []netip.AddrPort{addr(podA)}) {
			t.Errorf("stats %+v", s)
		}

		// Outdated rules recreate the flow.
		l.add(flow(3, vip, podA))
		l.wantPurgesAfterGrace("3 terminating_unresponsive event")

		// The endpoint recovers, and its flows are kept.
		p.set(podA, true)
		time.Sleep(2 * time.Second)
		l.add(flow(4, vip, podA))
		l.wantPurgesAfterGrace()

		// Probing stops when the endpoint is removed.
		l.guard.Update(kubeDNS(podB))
		l.wantPurges("4 endpoint_gone")
		before := p.probes(podA)
		time.Sleep(67 * time.Second)
		if n := p.probes(podA); n != before {
			t.Errorf("%d probes to an endpoint that has left", n-before)
		}
	})
}

// TestTerminatingEndpointBlocked covers a NetworkPolicy that blocks probes to some
// endpoints, such as those on other nodes.
func TestTerminatingEndpointBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, withProber(newProber(podB)))
		l.add(flow(1, vip, podA))
		l.guard.Update(kubeDNS(podA, podB))
		time.Sleep(67 * time.Second)
		l.guard.Update(kubeDNS("-"+podA, podB))
		time.Sleep(67 * time.Second)
		l.wantPurges()
		l.wantFlows(1)
	})
}

// TestProbesBlocked checks that a terminating endpoint is not declared dead while a
// firewall drops all probes.
func TestProbesBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const podC = "[fd00:10:244::4]:5353" // of the other family: not blocked
		p := newProber(podA, podB, podC)
		l := start(t, &ctguardtest.Table{}, withProber(p))
		l.add(flow(1, vip, podA), flow(2, vip, podB))
		l.guard.Update(kubeDNS(podA, podB, podC))
		time.Sleep(67 * time.Second)
		p.set(podA, false)
		p.set(podB, false)
		l.guard.Update(kubeDNS("-"+podA, podB, podC))
		time.Sleep(7 * time.Second)
		l.add(flow(3, vip, podA))
		l.wantPurgesAfterGrace()
		if s := l.guard.Stats(); len(s.Unresponsive) != 0 {
			t.Errorf("unresponsive: %v", s.Unresponsive)
		}

		// Once the control succeeds, the dead endpoint is detected.
		p.set(podB, true)
		time.Sleep(probeRound + ctguard.GracePeriod)
		l.wantFlows(2)
		if n := l.guard.Stats().Deleted[ctguard.TerminatingUnresponsive]; n != 2 {
			t.Errorf("%d flows deleted", n)
		}
	})
}

// TestProbesNotSent checks that a local send error does not change an endpoint's state.
func TestProbesNotSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProber(podA, podB)
		l := start(t, &ctguardtest.Table{}, func(c *ctguard.Config) { c.Prober = p })
		l.add(flow(1, vip, podA))
		l.guard.Update(kubeDNS(podA, podB))
		time.Sleep(67 * time.Second)
		p.setSendFailure(true)
		l.guard.Update(kubeDNS("-"+podA, podB))
		time.Sleep(7 * time.Second)
		l.wantPurges()
		if n := p.probes(podA); n < 8 {
			t.Errorf("%d probes were tried", n)
		}

		p.setSendFailure(false)
		p.set(podA, false)
		time.Sleep(probeRound)
		l.wantPurges("1 terminating_unresponsive")
		p.setSendFailure(true)
		time.Sleep(2 * time.Second)
		l.add(flow(2, vip, podA))
		l.wantPurgesAfterGrace("2 terminating_unresponsive event")
	})
}

func TestTerminatingEndpointThatAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProber(podA, podB)
		l := start(t, &ctguardtest.Table{}, func(c *ctguard.Config) { c.Prober = p })
		busy, quiet := flow(1, vip, podA), flow(2, vip, podA)
		l.add(busy, quiet)
		l.guard.Update(kubeDNS(podA, podB))
		time.Sleep(67 * time.Second)
		l.guard.Update(kubeDNS("-"+podA, podB))
		time.Sleep(5 * time.Second)
		l.wantPurges()

		quiet.Remaining = 116 * time.Second
		l.table.Set(quiet)
		time.Sleep(2 * time.Second)
		l.wantPurges("2 terminating_idle")
		l.wantFlows(1)
		if n := p.probes(podA); n < 7 {
			t.Errorf("%d probes in 7 s: probing must continue", n)
		}

		// The process exits before the endpoint is removed.
		p.set(podA, false)
		time.Sleep(probeRound)
		l.wantPurges("1 terminating_unresponsive")

		// No flow is deferred any more, so only periodic sweeps remain.
		time.Sleep(3607 * time.Second)
		before := l.table.Requests().Dumps
		time.Sleep(607 * time.Second)
		if n := l.table.Requests().Dumps - before; n > 2 {
			t.Errorf("%d dumps in 10 minutes", n)
		}
	})
}

// A flow that outdated rules create after the sweep is followed up too.
func TestNewFlowToTerminatingEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, withProber(newProber(podA, podB)))
		l.guard.Update(kubeDNS("-"+podA, podB))
		time.Sleep(time.Second)
		f := flow(1, vip, podA)
		l.add(f)
		time.Sleep(4 * time.Second)
		l.wantPurges()

		f.Remaining -= 4 * time.Second
		l.table.Set(f)
		time.Sleep(2 * time.Second)
		l.wantPurges("1 terminating_idle")
	})
}
