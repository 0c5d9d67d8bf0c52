//go:build linux

package access

import (
	"net/netip"
	"time"
)

// Verify probes the clients of the selected pods now, and waits for the result. That is Allowed or
// Indirect if any is answered, since one working nameserver suffices, and Denied only if the node was
// answered meanwhile. It is Unknown if there are no such clients, or if the probes are inconclusive or
// disabled.
func (t *Table) Verify(selected func(pod netip.Addr) bool) Verdict {
	began := time.Now()
	rounds := t.ensureFullRounds(selected)
	for _, r := range rounds {
		<-r.done
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	var evidence []verification
	for c, r := range rounds {
		evidence = append(evidence, verification{
			replied:      !c.lastReply.Before(began),
			verdict:      c.verdict,
			nodeAnswered: t.config.Health.AnsweredNodeProbes(c.Server, r.began, time.Now()),
		})
	}
	return judgePod(evidence)
}

// ensureFullRounds returns a running full round for each client of the selected pods.
func (t *Table) ensureFullRounds(selected func(pod netip.Addr) bool) map[*client]*round {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.config.CheckAccess || t.closed() {
		return nil
	}

	rounds := map[*client]*round{}
	for c := range t.clients {
		if !selected(t.config.Datapath.PodOf(c.Key)) {
			continue
		}
		if c.round == nil || c.round.kind == briefRound {
			c.endRound()
			t.startRound(c, fullRound)
		}
		rounds[c] = c.round
	}
	return rounds
}
