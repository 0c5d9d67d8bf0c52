package upstream

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// flood has each of the pods from 1 on send a burst of queries under "silent.".
func (n *fakeNet) flood(pods, queries int) (wait func()) {
	var wg sync.WaitGroup
	for pod := range pods {
		wg.Go(func() { n.load(fmt.Sprintf("pod%d.silent.", pod), queries, 0, 1+pod) })
	}
	return wg.Wait
}

func TestSlotsOfAllClientsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pods = 20
		n := newServers(t, TCPOnly, when(under("silent."), drop, healthy))
		for range 2 { // the second round shows that all slots were released
			wait := n.flood(pods, maxSlots)
			time.Sleep(minRTO / 2)
			if got, want := len(n.open("tcp")), sharedSlots+pods*reservedSlots; got != want {
				t.Errorf("%d connections are open, want %d", got, want)
			}
			n.expect(external, "NOERROR", ms)
			if !n.Throttled(addr(1).Addr(), 0) || n.Throttled(addr(0).Addr(), 0) {
				t.Error("want only clients that can get no slot to be throttled")
			}
			if !n.Throttled(addr(pods+1).Addr(), reservedSlots) {
				t.Error("a new client's burst is not throttled beyond its reserved slots")
			}
			wait()
			time.Sleep(time.Hour)
		}
	})
}

func TestClientBeyondItsReserveIsNotThrottled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const queries = reservedSlots + 1
		n := newServers(t, TCPOnly, when(under("silent."), drop, healthy))
		wait := n.flood(1, queries)
		time.Sleep(minRTO / 2)
		if n.Throttled(addr(1).Addr(), queries) {
			t.Error("the client is throttled, although shared slots are free")
		}
		wait()
	})
}

func TestRetransmissionsOfAllClientsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pods, queries = 20, 50
		n := newService(t, healthy)
		for range 2 { // the second round shows that the quota was released
			// After SERVFAIL, a query is retransmitted without waiting for the shared timeout.
			var seen sync.Map
			isFirst := func(r *received) bool {
				_, repeated := seen.LoadOrStore(r.key(), nil)
				return !repeated
			}
			n.set(when(under("silent."), when(isFirst, servfail, drop), script(servfail, healthy)))
			before := n.retries.Load()
			wait := n.flood(pods, queries)
			time.Sleep(stubTimeout / 2)
			const want = sharedRetransmissions + pods*reservedRetransmissions
			if got := n.retries.Load() - before; got != want {
				t.Errorf("%d retransmissions, want %d", got, want)
			}
			n.expect(external, "NOERROR", 2*ms)
			wait()
			time.Sleep(time.Hour)
		}
	})
}

// The budget limits only the rate, and a client can refill it while it holds retransmissions.
func TestOneClientLeavesSharedRetransmissions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy)
		for pod := range 2 {
			held := 0
			for n.client(addr(pod).Addr()).retransmissionQuota.tryTake() != nil {
				held++
			}
			if held != budgetSize {
				t.Errorf("pod %d holds %d retransmissions, want %d", pod, held, budgetSize)
			}
		}
	})
}
