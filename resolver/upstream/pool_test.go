package upstream

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// newPool returns a Forwarder for ordinary servers that it may ask in any order.
func newPool(t *testing.T, servers ...handler) *fakeNet {
	return newFakeNet(t, Config{Routes: everything(Auto, addrs(len(servers))...)}, servers)
}

// A route's servers are equivalent, so a broken one must cost no query and little time. A hung
// server still answers its health checks.
func TestBrokenServerInPool(t *testing.T) {
	near := delayed(2*ms, healthy)
	hung := script(drop)
	typical := traffic{external, 2000, 50 * ms, 30}
	with := func(h ...handler) func() []handler { return func() []handler { return h } }
	for name, s := range map[string]scenario{
		"healthy":          {endpoints: with(near, near), traffic: typical, maxLoad: 1},
		"dead":             {endpoints: with(drop, near), traffic: typical, maxLoad: 1.05},
		"closed port":      {endpoints: with(reject, near), traffic: typical, maxLoad: 1.05},
		"hung":             {endpoints: with(hung, near), traffic: typical, maxLoad: 1.05},
		"hung, quiet":      {endpoints: with(hung, near), traffic: traffic{external, 500, 20 * time.Second, 30}, maxLoad: 1.7},
		"hung, TCP":        {endpoints: with(hung, near), traffic: traffic{tcpClients, 2000, 50 * ms, 30}, maxLoad: 1.05},
		"SERVFAIL":         {endpoints: with(servfail, near), traffic: typical, maxLoad: 1.05},
		"late SERVFAIL":    {endpoints: with(script(delayed(2*time.Second, servfail)), near), traffic: typical, maxLoad: 1.05},
		"does not recurse": {endpoints: with(refer, near), traffic: typical, maxLoad: 1.05},
		"two of three":     {endpoints: with(hung, servfail, near), traffic: typical, maxLoad: 1.1},
		"SERVFAIL and loss": {
			endpoints: func() []handler { return []handler{servfail, when(chance(0.04), drop, near)} },
			traffic:   typical, maxLoad: 1.2,
		},
		"hung, own dead names": {
			endpoints: with(hung, when(under("dead."), drop, near)), maxLoad: 1.1,
			traffic: traffic{external, 1000, 100 * ms, 1}, other: traffic{"dead.", 100, time.Second, 1},
		},
	} {
		bubble(t, name, func(t *testing.T) {
			n := newPool(t, s.endpoints()...)
			var wg sync.WaitGroup
			wg.Go(func() { n.send(s.other, staggered(s.other, (*fakeNet).resolve)) })
			failed, took := n.send(s.traffic, staggered(s.traffic, (*fakeNet).resolve))
			wg.Wait()

			sent, _ := n.drain()
			sent = slices.DeleteFunc(sent, func(r *received) bool { return !under(s.zone)(r) })
			load := float64(len(sent)) / float64(s.queries)
			if slowest := slices.Max(took); failed > 0 || slowest >= stubTimeout || load > s.maxLoad {
				t.Errorf("%d failed, the slowest took %v, and each was sent %.2f times; want none, under %v, and %.2f",
					failed, slowest, load, stubTimeout, s.maxLoad)
			}
		})
	}
}

func TestHealthyServersShareQueries(t *testing.T) {
	for ordered, want := range map[bool][2]int{false: {400, 600}, true: {1000, 1000}} {
		synctest.Test(t, func(t *testing.T) {
			n := newFakeNet(t, Config{Routes: everything(Auto, addrs(2)...), Ordered: ordered}, []handler{healthy, healthy})
			n.load(external, 1000, 10*ms)
			sent, _ := n.drain()
			atFirst := len(slices.DeleteFunc(sent, func(r *received) bool { return r.flow.server != addr(0) }))
			if atFirst < want[0] || atFirst > want[1] {
				t.Errorf("ordered %t: the first server got %d of 1000 queries, want %d to %d", ordered, atFirst, want[0], want[1])
			}
		})
	}
}

func TestOvertakenServerReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newServers(t, Auto, script(drop, nxdomain), healthy)
		n.expect(external, "NOERROR", minRTO+ms)
		n.expect(external, "NOERROR", ms)
		time.Sleep(avoidTime)
		n.expect(external, "NXDOMAIN", ms)
	})
}

// A search step may fail on every resolver, and the client's lookup waits for that.
func TestErrorIsNotHeldForAHungServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newServers(t, Auto, script(drop), when(under("broken."), servfail, healthy))
		n.expect(external, "NOERROR", minRTO+ms)
		n.expect("a.broken.", "SERVFAIL", stubTimeout)
	})
}

// One lost race does not make a server hung.
func TestOvertakenServerMayBeSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newServers(t, Auto, script(drop, delayed(500*ms, healthy)), script(healthy, servfail))
		n.expect(external, "NOERROR", minRTO+ms)
		n.expect(external, "NOERROR", 505*ms)
	})
}
