package upstream

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// loseFirst drops the first transmission of each name under zone.
func loseFirst(zone string, next handler) handler {
	var seen sync.Map
	return func(r *received) {
		if _, again := seen.LoadOrStore(r.Question[0].Name, true); again || !under(zone)(r) {
			next(r)
		}
	}
}

// stall makes CoreDNS pause for d and then answer what has queued, as after CPU starvation.
// Four minutes of ordinary traffic follow.
func stall(n *fakeNet, d time.Duration) {
	until := time.Now().Add(d)
	n.set(func(r *received) { delayed(time.Until(until), healthy)(r) })
	n.load(external, 5, 10*ms)
	time.Sleep(10 * time.Second)
	for range 4 {
		n.load(inCluster, 10, 3*time.Second)
		n.load(external, 10, 3*time.Second)
	}
}

// One pause of CoreDNS must not change what happens minutes later. A pause of 0 is the control.
func TestStallIsForgotten(t *testing.T) {
	for _, pause := range []time.Duration{0, 2 * time.Second, 3 * time.Second, 4 * time.Second} {
		bubble(t, fmt.Sprint("lost packet after ", pause), func(t *testing.T) {
			n := newService(t, healthy).warm()
			stall(n, pause)
			n.set(loseFirst("lost.", healthy))
			n.expect("a.lost.", "NOERROR", 5*minRTO)
		})
		bubble(t, fmt.Sprint("outage after ", pause), func(t *testing.T) {
			n := newService(t, healthy).warm()
			stall(n, pause)
			n.set(drop)
			var wg sync.WaitGroup
			defer wg.Wait()
			wg.Go(func() { n.load(inCluster, 1, 0) })
			if time.Sleep(1400 * ms); n.service.pool.acceptsFlows(Auto) {
				t.Error("the outage was not detected within 1.4 s")
			}
		})
	}
}

// A pod that keeps looking up one SERVFAIL name must still recover lost packets for its other
// names.
func TestFailingNameKeepsRetransmission(t *testing.T) {
	for _, failing := range []int{0, 120} {
		bubble(t, fmt.Sprint(failing, " failing queries"), func(t *testing.T) {
			n := newService(t, healthy).warm()
			n.set(loseFirst("lost.", when(under("broken."), servfail, healthy)))
			var wg sync.WaitGroup
			wg.Go(func() { n.load("broken.", failing, 5*time.Second, 1) }) // as often as the failure cache allows
			wg.Go(func() { n.load(external, 600, time.Second, 1) })
			time.Sleep(time.Minute)
			if failed, _ := n.load("lost.", 20, 26300*ms, 1); failed > 0 {
				t.Errorf("%d of 20 queries failed after one lost packet", failed)
			}
			wg.Wait()
		})
	}
}

// A neighbour's slow or unresolvable names must not delay the repair of a lost packet.
func TestNeighbourDoesNotRaiseTheTimeout(t *testing.T) {
	for name, fate := range map[string]handler{"slow": delayed(900*ms, healthy), "unresolvable": drop} {
		for _, latency := range []time.Duration{0, 45 * ms} {
			for _, interval := range []time.Duration{0, time.Second} {
				bubble(t, fmt.Sprint(name, " ", latency, " ", interval), func(t *testing.T) {
					n := newService(t, healthy).warm()
					n.set(loseFirst("lost.", when(under("theirs."), fate, delayed(latency, healthy))))
					n.load(external, 5, time.Second, 2)
					n.load("theirs.", 4, interval, 1)
					want := max(minRTO, 3*(latency+ms)) + latency + ms
					if failed, slowest := n.load("lost.", 3, time.Second, 2); failed > 0 || slowest > want {
						t.Errorf("%d queries failed and the slowest took %v, want 0 and %v", failed, slowest, want)
					}
				})
			}
		}
	}
}

// Nor must they cost others the retransmissions that avoid a dead endpoint.
func TestSlowNeighbourBesideADeadEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, roll := newService(t, healthy, healthy).warm(), dice("latency")
		n.set(drop, when(under("theirs."), delayed(2*time.Second, healthy), func(r *received) {
			delayed(time.Duration(5+75*roll(r.key()))*ms, healthy)(r)
		}))
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { n.load("theirs.", 500, 200*ms, 1) })
		if failed, _ := n.load(external, 100, time.Second, 2); failed > 0 {
			t.Errorf("%d of 100 queries failed", failed)
		}
	})
}

// After an outage the endpoints return one at a time.
func TestOutageIsForgotten(t *testing.T) {
	for name, broken := range map[string]handler{"unresponsive": drop, "no endpoints": reject} {
		bubble(t, name, func(t *testing.T) {
			n := newService(t, healthy, healthy).warm()
			n.set(broken, broken)
			n.load(external, 3000, 10*ms)
			n.set(broken, healthy)
			time.Sleep(5 * time.Second)
			// There is one probe a second, and half of them reach the broken endpoint.
			for i := 0; i < 25 && !n.service.pool.acceptsFlows(UDPOnly); i++ {
				time.Sleep(time.Second)
			}
			if failed, _ := n.load(external, 300, 100*ms); failed > 0 {
				t.Errorf("%d of 300 queries failed", failed)
			}
		})
	}
}
