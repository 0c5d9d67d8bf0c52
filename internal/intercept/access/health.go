//go:build linux

package access

import (
	"context"
	"net/netip"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/internal/util/probe"
)

// This file is the interface to package health: what the Table needs from it, and the pod probes
// that it provides in return.

// Health is the part of [health.Monitor] that tells a policy from an outage. The Table may call it
// while holding its lock, so no method may wait for [Table.Probe].
type Health interface {
	State() health.State
	StateFor(server netip.Addr) health.State
	SendNodeProbe(server netip.Addr)
	SentNodeProbes(server netip.Addr, from, to time.Time) (sent int)
	AnsweredNodeProbes(server netip.Addr, from, to time.Time) (answered int)
	OtherFamilyResponded(server netip.Addr, since time.Time) bool
	PodAnswered()
}

var _ health.Pods = (*Table)(nil)

// outage reports whether the health monitor has confirmed an outage in the client's IP family.
func (t *Table) outage(c *client) bool { return t.config.Health.StateFor(c.Server) == health.Outage }

// Probe implements [health.Pods]. The reply grants a lease like any other, but a lost probe changes
// no verdict.
func (t *Table) Probe(ctx context.Context) (answered bool) {
	query := probe.NewQuery(t.config.ClusterDomain)
	id := dnswire.ID(query)
	replied, onReply := context.WithCancel(context.Background())
	defer onReply()

	t.mu.Lock()
	c := t.representative()
	if c == nil {
		t.mu.Unlock()
		return false
	}
	c.onReply[id] = onReply
	t.mu.Unlock()

	t.send(c, query)
	select {
	case <-replied.Done():
		answered = true
	case <-ctx.Done():
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	delete(c.onReply, id)
	return answered
}

// representative returns the client whose probe is most likely to be answered, or nil. It requires
// t.mu.
func (t *Table) representative() *client {
	if !t.config.CheckAccess {
		return nil
	}
	var best *client
	for c := range t.clients {
		if c.verdict.bypassed() {
			continue
		}
		if best == nil || c.likelierAnswered(best) {
			best = c
		}
	}
	return best
}

// likelierAnswered compares two unknown or allowed clients. Those with the same verdict take turns
// while probes are lost, because a new policy may deny some.
func (c *client) likelierAnswered(other *client) bool {
	if c.verdict != other.verdict {
		return c.verdict == Allowed
	}
	return c.unanswered < other.unanswered
}
