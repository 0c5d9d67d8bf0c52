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

func TestPoolLifecycle(t *testing.T) {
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
		n.load(inCluster, 50, 0)
		check("pause and burst", poolSize, poolSize)
		if queries, _ := n.drain(); len(queries) != 50 || slices.ContainsFunc(queries, (*request).isUDP) {
			t.Errorf("sent %d queries, want 50, all over TCP", len(queries))
		}
		n.EndpointRemoved()
		n.load(inCluster, 30, 100*ms)
		check("endpoint removed", poolSize, 0)
		n.load(inCluster, 80, time.Second)
		check("maximum age", poolSize, 0)
		time.Sleep(poolIdleTimeout)
		check("idle", 0, 0)
		n.load(inCluster, 1, time.Second)
		check("reopened", poolSize, 0)
	})
}

func TestConntrackFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(when(under(external), delayed(30*ms, healthy), healthy))
		n.failDials(func(ctx context.Context, network string) error {
			if network == "udp" {
				return syscall.EPERM
			}
			<-ctx.Done()
			return ctx.Err()
		})
		n.EndpointRemoved()
		for _, zone := range []string{external, inCluster} {
			if failed, _ := n.load(zone, 1200, 50*ms); failed > 0 {
				t.Errorf("%s: %d of 1,200 queries failed", zone, failed)
			}
			time.Sleep(30 * time.Second)
		}
	})
}

func TestSlowNamesDoNotBlockThePool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(when(under(external), byTransport(truncate, delayed(3*time.Second, healthy)), healthy))
		var wg sync.WaitGroup
		wg.Go(func() {
			if failed, _ := n.load(external, 20, 0); failed > 0 {
				t.Errorf("%d of 20 slow queries failed", failed)
			}
		})
		time.Sleep(500 * ms)
		n.expect(inCluster, "NOERROR", ms)
		wg.Wait()
	})
}
