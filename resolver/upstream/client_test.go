package upstream

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestBudgetIsPerClient(t *testing.T) {
	for name, broken := range map[string]handler{"unresponsive": drop, "SERVFAIL": servfail} {
		bubble(t, name, func(t *testing.T) {
			n := newService(t, broken, when(under("broken."), servfail, healthy))
			var wg sync.WaitGroup
			wg.Go(func() { n.load("broken.", 1500, 20*ms, 1) })
			failed, _ := n.load(external, 300, 100*ms, 2)
			wg.Wait()
			if denied := n.Stats().Denied; failed > 0 || denied == 0 {
				t.Errorf("the victim lost %d of 300 queries, want 0; %d retries were denied, want some", failed, denied)
			}
			attacker, victim := addr(1).Addr(), addr(2).Addr()
			if !n.Throttled(attacker, 0) || n.Throttled(victim, maxSlots-1) || !n.Throttled(victim, maxSlots) {
				t.Error("want only clients without tokens or TCP slots to be throttled")
			}
		})
	}
}

// Like a stub resolver, a client without tokens moves on to the next server after an error, but does
// not send a slow query to every server.
func TestNextServerWithoutBudget(t *testing.T) {
	for name, tt := range map[string]struct {
		first handler
		sent  int
	}{
		"error": {servfail, 2},
		"slow":  {delayed(900*ms, healthy), 1},
	} {
		bubble(t, name, func(t *testing.T) {
			n := newServers(t, Auto, script(tt.first), healthy)
			n.client(addr(0).Addr()).budget.add(-budgetSize)
			n.expect(external, "NOERROR", 901*ms)
			if sent, _ := n.drain(); len(sent) != tt.sent {
				t.Errorf("sent %d queries, want %d", len(sent), tt.sent)
			}
		})
	}
}

// A burst does not delay other clients. TestScorecard shows that it does not overflow the server.
func TestBurstLimiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, when(under("slow."), drop, healthy)).warm()
		var wg sync.WaitGroup
		wg.Go(func() {
			if _, slowest := n.load("slow.", 800, 0, 1); slowest != defaultTimeout {
				t.Errorf("the burst ended after %v, want %v", slowest, defaultTimeout)
			}
		})
		if failed, slowest := n.load(external, 100, 10*ms, 2); failed > 0 || slowest != ms {
			t.Errorf("%d queries failed and the slowest took %v, want 0 and 1ms", failed, slowest)
		}
		wg.Wait()
	})
}

func TestTCPConnectionsArePerClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newServers(t, TCPOnly, when(under("slow."), delayed(200*ms, healthy), healthy))
		var wg sync.WaitGroup
		wg.Go(func() {
			if failed, _ := n.load("slow.", 200, 0, 1); failed > 0 {
				t.Errorf("%d of 200 queries failed", failed)
			}
		})
		time.Sleep(100 * ms)
		if open := len(n.open("tcp")); open < maxSlots || open > maxSlots*(&pool{servers: n.servers}).maxAttempts() {
			t.Errorf("%d connections are open, want those of %d queries", open, maxSlots)
		}
		n.expect(external, "NOERROR", ms)
		wg.Wait()
	})
}

func TestBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b budget
		for i, step := range []struct {
			wait      time.Duration
			add       float64
			nth, want int
		}{
			{0, 0, 10, 71},
			{0, 0, 1, 27},
			{0, 0.5, 1, 0},
			{0, 0.5, 1, 1},
			{100 * time.Second, 0, 1, 10},
			{time.Hour, 1000, 1, budgetSize - reserveTokens + 1},
		} {
			time.Sleep(step.wait)
			b.add(step.add)
			got := 0
			for b.allows(step.nth) {
				b.add(-1)
				got++
			}
			if got != step.want {
				t.Errorf("step %d: took %d tokens, want %d", i, got, step.want)
			}
		}
	})
}
