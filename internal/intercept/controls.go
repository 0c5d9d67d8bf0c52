package intercept

import (
	"context"
	"math/bits"
	"net/netip"
	"time"
)

const (
	// outageMemory is how long lost controls indicate an outage. Active clients refresh it.
	outageMemory = 2 * shortLease
	// heavyLoss is how many of the last 32 controls must be lost to indicate an outage although
	// some are answered. With one of two CoreDNS pods dead, that has a probability of 0.1 %.
	heavyLoss = 25
)

// path is the state of the controls for one server address. All its clients share them.
type path struct {
	rounds   map[*round]struct{}
	sent     int
	lastSent time.Time
	lostAt   time.Time // when all controls of a series were last lost; zero after any reply
	losses   uint32    // one bit for each recent control, set if it was lost
	lastLoss time.Time
}

// down reports whether so many controls are lost that lost probes prove nothing.
func (p *path) down() bool {
	return time.Since(p.lostAt) < outageMemory ||
		time.Since(p.lastLoss) < outageMemory && bits.OnesCount32(p.losses) >= heavyLoss
}

// record adds the result of one control to the loss history.
func (p *path) record(ok bool) {
	if time.Since(p.lastLoss) >= outageMemory {
		p.losses = 0
	}
	p.losses <<= 1
	if !ok {
		p.losses, p.lastLoss = p.losses|1, time.Now()
	}
}

// answered records that the server answered the node, or any pod, at the given time.
func (p *path) answered(at time.Time) {
	p.lostAt = time.Time{}
	for r := range p.rounds {
		if at.Before(r.began) {
			continue
		}
		if r.firstControl.IsZero() || at.Before(r.firstControl) {
			r.firstControl = at
		}
		if at.After(r.lastControl) {
			r.lastControl = at
		}
	}
}

// The methods below require a.mu.

func (a *access) path(server netip.Addr) *path {
	p := a.paths[server]
	if p == nil {
		p = &path{rounds: map[*round]struct{}{}}
		a.paths[server] = p
	}
	return p
}

// outage reports whether controls to server are expected to be lost.
func (a *access) outage(server netip.Addr) bool { return a.settings.outage() || a.path(server).down() }

// sendControl sends a control for c, unless another client has just sent one. One in fewProbes is
// sent as another pod, in case CoreDNS admits the node only over TCP.
func (a *access) sendControl(c *client) {
	p := a.path(c.Server)
	if time.Since(p.lastSent) < probeInterval {
		return
	}
	p.sent, p.lastSent = p.sent+1, time.Now()
	if p.sent%fewProbes == 0 {
		for other := range a.clients {
			if other.veth != c.veth && other.Server == c.Server && other.round == nil && time.Now().Before(other.expires) {
				a.controlFromPod(other)
				return
			}
		}
	}
	a.controlFromNode(c.Server)
}

func (a *access) controlFromPod(c *client) {
	before := c.replies
	a.sendProbe(c)
	a.tasks.Go(func() {
		a.mu.Lock()
		defer a.unlock()
		a.sleep(a.ctx, probeWindow)
		a.path(c.Server).record(c.replies > before)
	})
}

func (a *access) controlFromNode(server netip.Addr) {
	p, sent := a.path(server), time.Now()
	a.stats.Controls++
	a.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(a.ctx, probeWindow)
		defer cancel()
		ok := a.hooks.control(ctx, server)
		a.mu.Lock()
		defer a.unlock()
		p.record(ok)
		if ok {
			a.stats.ControlsAnswered++
			p.answered(sent)
		}
	})
}
