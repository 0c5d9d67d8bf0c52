package upstream

import (
	"fmt"
	"sync"
	"testing"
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
			n.expect("a.lost.", "NOERROR", 1100*ms)
		})
		bubble(t, fmt.Sprint("outage after ", pause), func(t *testing.T) {
			n := newService(t, healthy).warm()
			stall(n, pause)
			n.set(drop)
			var wg sync.WaitGroup
			defer wg.Wait()
			wg.Go(func() { n.load(inCluster, 1, 0) })
			if time.Sleep(1400 * ms); !n.Down(query(inCluster).Name) {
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

// Hedging must avoid a dead pod even if CoreDNS was once 15 ms closer than it is now.
func TestMinRTTAges(t *testing.T) {
	far := delayed(15*ms, healthy)
	for name, before := range map[string]handler{"control": far, "was closer": healthy} {
		bubble(t, name, func(t *testing.T) {
			n := newService(t, before, before)
			n.load(inCluster, 1, time.Second)
			n.set(far, far)
			n.load(inCluster, 360, 10*time.Second)
			n.set(drop, far)
			if failed, slowest := n.load(external, 300, 100*ms); failed > 0 {
				t.Errorf("%d of 300 queries failed; the slowest took %v", failed, slowest)
			}
		})
	}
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
			for i := 0; i < 25 && !n.service.acceptsFlows(UDPOnly); i++ {
				time.Sleep(time.Second)
			}
			if failed, _ := n.load(external, 300, 100*ms); failed > 0 {
				t.Errorf("%d of 300 queries failed", failed)
			}
		})
	}
}

// The responses of a more distant endpoint must not be taken for a queue.
func TestNearestEndpointDies(t *testing.T) {
	for _, zone := range []string{inCluster, external} {
		bubble(t, zone, func(t *testing.T) {
			far := delayed(15*ms, healthy)
			n := newService(t, healthy, far)
			n.load(zone, 300, time.Second)
			n.set(drop, when(under(external), when(oneIn(20), delayed(200*ms, healthy), far), far))
			if failed, slowest := n.load(zone, 1000, 100*ms); failed > 0 {
				t.Errorf("%d of 1,000 queries failed; the slowest took %v", failed, slowest)
			}
		})
	}
}
