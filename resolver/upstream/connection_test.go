package upstream

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestConnectionLifecycle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		before := n.open("tcp")
		check := func(stage string, wantOpen, wantKept int) {
			t.Helper()
			open := n.open("tcp")
			kept := len(slices.DeleteFunc(before, func(f *flow) bool { return f.closed.Load() }))
			if len(open) != wantOpen || kept != wantKept {
				t.Errorf("%s: %d connections open and %d kept, want %d and %d", stage, len(open), kept, wantOpen, wantKept)
			}
			before = open
		}
		time.Sleep(30 * time.Second)
		n.load(inCluster, 20, 0)
		check("pause and burst", 1, 1)
		if queries, _ := n.drain(); len(queries) != 20 || slices.ContainsFunc(queries, (*received).isUDP) {
			t.Errorf("sent %d queries, want 20, all over TCP", len(queries))
		}
		n.load(inCluster, 80, time.Second)
		check("maximum age", 1, 0)
		time.Sleep(3 * maxConnAge)
		check("idle", 0, 0)
		n.load(inCluster, 1, time.Second)
		check("reopened", 1, 0)
		before[0].peer.Close()
		n.load(inCluster, 2, time.Second)
		check("closed by the server", 1, 0)
	})
}

func TestNoConnectionToOtherServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dnsmasq := coreDNS
		dnsmasq.CoreDNS = false
		n := newFakeNet(t, Config{Routes: everything(Auto, addr(0)), Service: dnsmasq}, []handler{healthy})
		n.load(inCluster, 10, time.Second)
		if got := n.trace(query(tcpClients)); !strings.HasSuffix(got, "udp0 tcp0") || len(n.open("tcp")) > 0 {
			t.Errorf("got %q and %d open connections, want one query over TCP and none", got, len(n.open("tcp")))
		}
	})
}

// CoreDNS forwards a cluster name that its Corefile lets fall through.
func TestNothingQueuesBehindASlowName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(when(under("slow."+inCluster), delayed(3*time.Second, healthy), healthy))
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { n.load("slow."+inCluster, 1, 0, 1) })
		time.Sleep(ms)
		n.expect(inCluster, "NOERROR", minHedgeDelay+ms)
		if failed, slowest := n.load(inCluster, 100, 50*ms); failed > 0 || slowest != ms {
			t.Errorf("%d failed and the slowest took %v, want 0 and 1ms", failed, slowest)
		}
	})
}

// A client without tokens must not be tied to the one endpoint behind the connection.
func TestLeavingTheConnectionIsFree(t *testing.T) {
	for name, broken := range map[string]handler{"unresponsive": drop, "SERVFAIL": servfail, "reset": reject} {
		bubble(t, name, func(t *testing.T) {
			n := newService(t, healthy).warm()
			n.set(byTransport(healthy, broken))
			for n.client(netip.Addr{}).budget.take(EndpointLost, 0) {
			}
			n.expect(inCluster, "NOERROR", minHedgeDelay+ms)
		})
	}
}

func TestResponsesOutOfOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(func(r *received) { go delayed(rand.N(10*ms), healthy)(r) })
		failed, _ := n.load(inCluster, 2000, 50*time.Microsecond, rand.Perm(100)...)
		if queries, _ := n.drain(); failed > 0 || slices.ContainsFunc(queries, (*received).isUDP) {
			t.Errorf("%d of 2,000 queries failed, or some left the connection", failed)
		}
	})
}

func TestConntrackFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(when(under("stuck."), delayed(8*time.Second, healthy), when(under(external), delayed(30*ms, healthy), healthy)))
		n.failDials(func(ctx context.Context, network string) error {
			if network == "udp" {
				return syscall.EPERM
			}
			<-ctx.Done()
			return ctx.Err()
		})
		for _, zone := range []string{external, inCluster} {
			if failed, _ := n.load(zone, 1200, 50*ms); failed > 0 {
				t.Errorf("%s: %d of 1,200 queries failed", zone, failed)
			}
			n.expect("stuck.", "timeout", defaultTimeout) // must not cost the connection
			time.Sleep(30 * time.Second)
		}
	})
}

func TestLargeAnswersDoNotBlockTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(when(under(external), byTransport(truncate, delayed(3*time.Second, healthy)), healthy))
		var wg sync.WaitGroup
		wg.Go(func() {
			if failed, _ := n.load(external, 20, 0); failed > 0 {
				t.Errorf("%d of 20 slow queries failed", failed)
			}
		})
		time.Sleep(100 * ms)
		n.expect(inCluster, "NOERROR", ms)
		wg.Wait()
	})
}
