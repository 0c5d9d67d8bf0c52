package upstream

import (
	"context"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestSpareLifecycle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy)
		// expectNew checks that one connection is open, and that it is not the previous one.
		var previous *flow
		expectNew := func(stage string) {
			t.Helper()
			open := n.open("tcp")
			if len(open) != 1 || open[0] == previous {
				t.Fatalf("%s: got %d connections, want one new one", stage, len(open))
			}
			previous = open[0]
		}
		if time.Sleep(time.Minute); len(n.open("tcp")) > 0 {
			t.Error("a connection was opened before the first query")
		}
		n.warm()
		expectNew("first query")
		n.load(inCluster, 20, ms)
		if queries, _ := n.drain(); slices.ContainsFunc(queries, func(r *received) bool { return !r.isUDP() }) {
			t.Error("the connection was used although new flows work")
		}
		previous.peer.Close()
		time.Sleep(keepaliveInterval)
		expectNew("closed by the server")
		// Any keepalive may replace the connection, and the old one then stays for a query's
		// timeout.
		time.Sleep(200*keepaliveInterval + defaultTimeout)
		expectNew("much later")
	})
}

func TestNoSpareToOtherServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dnsmasq := coreDNS
		dnsmasq.CoreDNS = false
		n := newFakeNet(t, Config{Routes: everything(Auto, addr(0)), Service: dnsmasq}, []handler{healthy})
		n.load(inCluster, 10, time.Second)
		n.load(tcpClients, 10, time.Second)
		if open := len(n.open("tcp")); open > 0 {
			t.Errorf("%d connections are open, want none", open)
		}
	})
}

// conntrackFull fails new flows as netfilter does: a datagram with an error, and a SYN silently.
func conntrackFull(ctx context.Context, network string) error {
	if network == "udp" {
		return syscall.EPERM
	}
	<-ctx.Done()
	return ctx.Err()
}

func TestConntrackFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(when(under("stuck."), delayed(8*time.Second, healthy), when(under(external), delayed(30*ms, healthy), healthy)))
		n.failDials(conntrackFull)
		for _, zone := range []string{external, inCluster} {
			if failed, _ := n.load(zone, 1200, 50*ms); failed > 0 {
				t.Errorf("%s: %d of 1,200 queries failed", zone, failed)
			}
			n.expect("stuck.", "timeout", defaultTimeout) // must not cost the connection
			time.Sleep(30 * time.Second)
		}
	})
}

// The health check passes, as it may for some time after the path was slow.
func TestUnansweredSYNsMoveToUDP(t *testing.T) {
	for name, udp := range map[string]handler{"answered": healthy, "lost once": script(drop, healthy)} {
		bubble(t, name, func(t *testing.T) {
			n := newService(t, healthy).warm()
			n.set(udp)
			queryDeadline := time.Now().Add(defaultTimeout)
			n.failDials(func(ctx context.Context, network string) error {
				if deadline, _ := ctx.Deadline(); network == "tcp" && deadline.Equal(queryDeadline) {
					return conntrackFull(ctx, network)
				}
				return nil
			})
			n.expect(tcpClients, "NOERROR", 2*time.Second)
		})
	}
}

// The connections succeed, but the resolver behind CoreDNS loses the queries of the first 1.5 s. It
// answers only over TCP.
func TestAnsweredSYNsStayOnTCP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		recovers := time.Now().Add(1500 * ms)
		answers := func(r *received) bool { return !r.isUDP() && time.Now().After(recovers) }
		n.set(script(when(answers, healthy, drop)))
		n.expect(tcpClients, "NOERROR", 3100*ms)
	})
}

// Entries expire, so some new flows succeed while the table is full, and the paths' health changes.
func TestConntrackNearlyFull(t *testing.T) {
	for _, zone := range []string{external, inCluster, tcpClients} {
		bubble(t, zone, func(t *testing.T) {
			n := newService(t, behind(delayed(30*ms, healthy)))
			n.load(external, 1, time.Second)
			roll := dice("conntrack")
			n.failDials(func(ctx context.Context, network string) error {
				if roll(network) < 0.03 {
					return nil
				}
				return conntrackFull(ctx, network)
			})
			if failed, _ := n.load(zone, 1000, 100*ms); failed > 0 {
				t.Errorf("%d of 1,000 queries failed", failed)
			}
		})
	}
}

// The connection handles 32 such queries a second. The excess must fail without delaying the rest.
func TestSpareOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(behind(delayed(30*ms, healthy)))
		n.failDials(conntrackFull)
		if failed, slowest := n.load(external, 1000, 20*ms); failed > 400 || slowest > 2*time.Second {
			t.Errorf("%d of 1,000 queries failed, and the slowest took %v", failed, slowest)
		}
	})
}

// CoreDNS sends no response to a query that an acl drops.
func TestSpareSurvivesADroppedQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(when(under("dropped."), drop, healthy))
		n.failDials(conntrackFull)
		var wg sync.WaitGroup
		wg.Go(func() { n.expect("dropped.", "timeout", defaultTimeout) })
		if time.Sleep(3 * time.Second); !n.Down(query(inCluster).Name) {
			t.Error("Down is false while the connection is stalled")
		}
		wg.Wait()
		time.Sleep(keepaliveInterval)
		n.expect(inCluster, "NOERROR", ms)
	})
}
