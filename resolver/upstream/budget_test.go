package upstream

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestOneBrokenEndpoint(t *testing.T) {
	for name, broken := range map[string]handler{
		"unresponsive": drop, "closed port": reject, "SERVFAIL": servfail, "too slow": delayed(6*time.Second, healthy),
	} {
		for _, zone := range []string{inCluster, external, tcpClients} {
			for _, interval := range []time.Duration{ms, 20 * ms, 2 * time.Second} {
				bubble(t, fmt.Sprint(name, " ", zone, " ", interval), func(t *testing.T) {
					n := newService(t, healthy, healthy).warm()
					n.set(broken, healthy)
					failed, slowest := n.load(zone, 500, interval)
					queries, probes := n.drain()
					t.Logf("%d failed, %d sent, %d probes, slowest %v", failed, len(queries), probes, slowest)
					// Two transmissions on average, or three if the pipelined connection leads to the broken endpoint.
					if failed > 0 || len(queries) > 1600 {
						t.Error("want no failure and at most 1,600 transmissions for 500 queries")
					}
				})
			}
		}
	}
}

// oneIn selects every nth query.
func oneIn(n int64) func(*received) bool {
	var count atomic.Int64
	return func(*received) bool { return count.Add(1)%n == 0 }
}

// The load on a struggling Service includes probes and the initial tokens.
func TestOfferedLoad(t *testing.T) {
	const queries = 2000
	for name, tt := range map[string]struct {
		endpoint  handler
		maxFailed int
		maxLoad   float64
	}{
		"healthy":        {healthy, 0, 1.01},
		"400 ms":         {delayed(400*ms, healthy), 0, 1.1},
		"1.2 s":          {delayed(1200*ms, healthy), 0, 1.2},
		"SERVFAIL":       {servfail, queries, 1.15},
		"unresponsive":   {drop, queries, 1.15}, // the resolver forwards only what it cannot reinject
		"1 in 50 lost":   {when(oneIn(50), drop, healthy), 0, 1.1},
		"9 in 10 lost":   {when(oneIn(10), healthy, drop), queries, 2.1}, // successes add tokens, and health checks never rest
		"1 in 5 rejects": {when(oneIn(5), reject, healthy), 0, 1.8},      // includes the undelivered queries
	} {
		for _, zone := range []string{inCluster, external} {
			bubble(t, name+" "+zone, func(t *testing.T) {
				n := newService(t, healthy).warm()
				n.set(tt.endpoint)
				failed, _ := n.load(zone, queries, 10*ms)
				sent, probes := n.drain()
				load := float64(len(sent)+probes) / queries
				t.Logf("%d failed, load %.2f", failed, load)
				if failed > tt.maxFailed || load > tt.maxLoad {
					t.Errorf("want at most %d failures and a load of %.2f", tt.maxFailed, tt.maxLoad)
				}
			})
		}
	}
}

// Slow names among fast ones, from many pods with full budgets, are the worst case for hedging.
func TestSlowResolverLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var slow atomic.Int64
		n := newService(t, when(under("slow."), func(r *received) {
			slow.Add(1)
			delayed(900*ms, healthy)(r)
		}, healthy))
		var wg sync.WaitGroup
		wg.Go(func() { n.load(external, 2000, 50*ms) })
		failed, _ := n.load("slow.", 100, time.Second, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10)
		wg.Wait()
		if failed > 0 || slow.Load() > 110 { // by early retransmissions
			t.Errorf("100 slow queries were sent %d times, and %d failed", slow.Load(), failed)
		}
	})
}

func TestOverloadWithManyClients(t *testing.T) {
	for _, tt := range []struct {
		latency   time.Duration
		maxFailed int // the Service is unusable until its first late response
	}{{900 * ms, 0}, {2500 * ms, 100}} {
		for _, zone := range []string{inCluster, external} {
			bubble(t, fmt.Sprint(zone, " ", tt.latency), func(t *testing.T) {
				n := newService(t, healthy).warm()
				n.set(delayed(tt.latency, healthy))
				failed, _ := n.load(zone, 1000, 50*ms, rand.Perm(100)...)
				queries, probes := n.drain()
				t.Logf("%d failed, %d sent, %d probes", failed, len(queries), probes)
				if failed > tt.maxFailed || len(queries) > 1200 {
					t.Errorf("want at most %d failures and 1,200 transmissions for 1,000 queries", tt.maxFailed)
				}
			})
		}
	}
}

// While CoreDNS's forwarder is dead, retransmissions do not repeat the flow probe.
func TestOneFlowProbePerQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(script(drop))
		n.load(external, 200, 50*ms, rand.Perm(100)...)
		if _, probes := n.drain(); probes > 250 {
			t.Errorf("%d probes for 200 queries", probes)
		}
	})
}

func TestBudgetIsPerClient(t *testing.T) {
	for name, broken := range map[string]handler{"unresponsive": drop, "SERVFAIL": servfail} {
		bubble(t, name, func(t *testing.T) {
			n := newService(t, broken, when(under("broken."), servfail, healthy))
			var wg sync.WaitGroup
			wg.Go(func() { n.load("broken.", 1500, 20*ms, 1) })
			failed, _ := n.load(external, 300, 100*ms, 2)
			wg.Wait()
			if denied := n.Stats().Denied[ErrorResponse]; failed > 0 || denied == 0 {
				t.Errorf("the victim lost %d of 300 queries, want 0; %d retries were denied, want some", failed, denied)
			}
			attacker, victim := addr(1).Addr(), addr(2).Addr()
			if !n.Throttled(attacker, 0) || n.Throttled(victim, maxSlots-1) || !n.Throttled(victim, maxSlots) {
				t.Error("want only clients without tokens or TCP slots to be throttled")
			}
		})
	}
}

func TestBurstLimiter(t *testing.T) {
	bubble(t, "protects the server's socket buffer", func(t *testing.T) {
		var queued atomic.Int64
		n := newServers(t, Auto, func(r *received) {
			if queued.Add(1) > 270 {
				t.Error("socket buffer overflowed")
			}
			time.Sleep(30 * ms)
			queued.Add(-1)
			healthy(r)
		})
		if failed, _ := n.load(external, 1000, 0); failed > 0 {
			t.Errorf("%d of 1,000 queries failed", failed)
		}
	})
	bubble(t, "does not delay other clients", func(t *testing.T) {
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
			if failed, _ := n.load("slow.", 100, 0, 1); failed > 0 {
				t.Errorf("%d of 100 queries failed", failed)
			}
		})
		time.Sleep(100 * ms)
		if open := len(n.open("tcp")); open != maxSlots {
			t.Errorf("%d connections are open, want %d", open, maxSlots)
		}
		n.expect(external, "NOERROR", ms)
		wg.Wait()
	})
}

func TestBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b budget
		for i, step := range []struct {
			wait        time.Duration
			add         float64
			cause       Cause
			spent, want int
		}{
			{0, 0, ErrorResponse, 20, 30},
			{0, 0, ErrorResponse, 0, 20},
			{0, 0, NoResponse, 0, 25},
			{0, 0, EndpointLost, 0, 25},
			{0, 0.5, EndpointLost, 0, 0},
			{0, 0.5, EndpointLost, 0, 1},
			{10 * time.Second, 0, EndpointLost, 0, 10},
			{time.Hour, 1000, EndpointLost, 0, budgetSize},
		} {
			time.Sleep(step.wait)
			b.add(step.add)
			got := 0
			for b.take(step.cause, step.spent) {
				got++
			}
			if got != step.want {
				t.Errorf("step %d: took %d tokens, want %d", i, got, step.want)
			}
		}
	})
}

// saturated is an endpoint that handles one query per interval, and drops UDP queries that would
// wait longer than maxWait.
func saturated(interval, maxWait time.Duration) handler {
	var mu sync.Mutex
	var idleAt time.Time
	return func(r *received) {
		mu.Lock()
		wait := max(time.Until(idleAt), 0)
		full := wait > maxWait && r.isUDP()
		if !full {
			idleAt = time.Now().Add(wait + interval)
		}
		mu.Unlock()
		if !full {
			delayed(wait, healthy)(r)
		}
	}
}

// At 1.2 times the Service's capacity a sixth of the queries must fail. Hedges must not add to that.
func TestNoCongestionCollapse(t *testing.T) {
	for _, tt := range []struct {
		zone    string
		queries int
		maxWait time.Duration
	}{{external, 4000, 30 * ms}, {external, 4000, 200 * ms}, {inCluster, 4000, 200 * ms}, {external, 30000, 200 * ms}} {
		bubble(t, fmt.Sprint(tt), func(t *testing.T) {
			queries := tt.queries // the last outlasts baselineAge
			n := newService(t, healthy).warm()
			n.set(saturated(12*ms, tt.maxWait))
			failed, _ := n.load(tt.zone, queries, 10*ms, rand.Perm(100)...)
			sent, probes := n.drain()
			load := float64(len(sent)+probes) / float64(queries)
			t.Logf("%d failed, load %.2f", failed, load)
			if failed > queries/4 || load > 2.2 {
				t.Error("want at most 25% failures and a load of 2.2")
			}
		})
	}
}

// Jitter on a live endpoint must not be mistaken for a queue, which would stop the hedges that
// avoid the dead one.
func TestJitterDoesNotPauseHedging(t *testing.T) {
	bubble(t, external, func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(drop, when(oneIn(2), delayed(30*ms, healthy), healthy))
		if failed, _ := n.load(external, 1000, 20*ms); failed > 0 {
			t.Errorf("%d queries failed", failed)
		}
	})
}

func TestEarlyRetransmission(t *testing.T) {
	bubble(t, "repairs losses", func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(loseFirst(external, healthy))
		if failed, slowest := n.load(external, 200, 300*ms); failed > 0 || slowest != 201*ms {
			t.Errorf("%d queries failed and the slowest took %v, want 0 and 201ms", failed, slowest)
		}
	})
	slow := delayed(900*ms, healthy)
	for name, tt := range map[string]struct {
		resolver handler
		interval time.Duration
	}{
		"slow resolver, burst":      {slow, 0},
		"slow resolver, in turn":    {slow, 950 * ms},
		"fast and slow names mixed": {when(func(r *received) bool { return strings.Contains(r.Question[0].Name, "7") }, slow, healthy), 100 * ms},
	} {
		bubble(t, name, func(t *testing.T) {
			const queries = 600
			n := newService(t, healthy).warm()
			n.set(script(tt.resolver))
			n.load(external, queries, tt.interval, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10)
			if sent, _ := n.drain(); len(sent) > queries*11/10 {
				t.Errorf("%d transmissions of %d queries, want at most 10%% more", len(sent), queries)
			}
		})
	}
}
