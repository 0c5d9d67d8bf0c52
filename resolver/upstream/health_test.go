package upstream

import (
	"context"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestServiceHealth(t *testing.T) {
	primary := func(r *request) bool { return r.flow.server == addr(0) }
	for name, tt := range map[string]struct {
		endpoints []handler
		want      Health
	}{
		"healthy":              {[]handler{healthy}, Healthy},
		"unresponsive":         {[]handler{drop}, Unhealthy},
		"no endpoints":         {[]handler{reject}, Unhealthy},
		"acl refuses the node": {[]handler{refused}, Unhealthy},
		"SERVFAIL":             {[]handler{servfail}, Healthy},
		"one of two dead":      {[]handler{drop, healthy}, Healthy},
		"UDP blocked":          {[]handler{byTransport(drop, healthy)}, Healthy},
		"TCP blocked":          {[]handler{byTransport(healthy, drop)}, Healthy},
		"one family blocked":   {[]handler{when(primary, drop, healthy)}, Healthy},
	} {
		bubble(t, name, func(t *testing.T) {
			n := newService(t, tt.endpoints...)
			if got := n.ServiceHealth(); got != HealthUnknown {
				t.Errorf("got %v before the check, want unknown", got)
			}
			n.CheckService()
			time.Sleep(601 * ms)
			if got, down := n.ServiceHealth(), n.Down(query(external).Name); got != tt.want || down != (tt.want == Unhealthy) {
				t.Errorf("got %v (Down: %v), want %v", got, down, tt.want)
			}
		})
	}
}

func TestOutage(t *testing.T) {
	for name, broken := range map[string]handler{"unresponsive": drop, "no endpoints": reject} {
		for _, zone := range []string{inCluster, external} {
			bubble(t, name+" "+zone, func(t *testing.T) {
				n := newService(t, healthy, healthy).warm()
				for range 2 { // a recent recovery must not delay detection
					n.set(broken, broken)
					n.expect(zone, "unusable", 1300*ms)
					n.expect(zone, "unusable", 0)
					n.drain()
					n.load(zone, 600, 100*ms)
					if queries, probes := n.drain(); len(queries) > 0 || probes > 600 {
						t.Errorf("a minute of outage caused %d queries and %d probes, want 0 and at most 600", len(queries), probes)
					}
					n.set(healthy, healthy)
					time.Sleep(time.Second)
					n.expect(zone, "NOERROR", 200*ms)
				}
			})
		}
	}
}

func TestDeadForwarderIsNotAnOutage(t *testing.T) {
	for name, forwarder := range map[string]handler{"timeout": drop, "SERVFAIL": servfail, "max_concurrent": refused} {
		bubble(t, name, func(t *testing.T) {
			n := newService(t, when(under(external), forwarder, healthy))
			n.load(external, 1000, 20*ms)
			n.expect(inCluster, "NOERROR", ms)
			if queries, _ := n.drain(); n.everUnhealthy() || len(queries) > 1101+bucketCapacity {
				t.Errorf("sent %d queries for 1,001; marked unhealthy: %v", len(queries), n.everUnhealthy())
			}
		})
	}
}

func TestSlowServiceStaysUsable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(delayed(1500*ms, healthy))
		n.load(external, 2, 10*time.Second) // at first this looks like an outage
		if failed, _ := n.load(external, 20, 10*time.Second); failed > 0 {
			t.Errorf("%d of 20 queries failed", failed)
		}
	})
}

func TestBlockedTransport(t *testing.T) {
	for _, tt := range []struct {
		blocked  Transport
		endpoint handler
		zone     string
	}{{UDP, byTransport(drop, healthy), external}, {TCP, byTransport(healthy, drop), inCluster}} {
		bubble(t, tt.blocked.String(), func(t *testing.T) {
			n := newService(t, tt.endpoint)
			if failed, _ := n.load(tt.zone, 500, 20*ms); failed > 0 {
				t.Errorf("%d of 500 queries failed", failed)
			}
			n.expect(tt.zone, "NOERROR", 2*ms)
			n.set(healthy)
			time.Sleep(20 * time.Second)
			if resp, err := n.Exchange(t.Context(), query(tt.zone)); err != nil || resp.Transport != tt.blocked {
				t.Errorf("after recovery: got %v, %v, want %v", resp.Transport, err, tt.blocked)
			}
		})
	}
}

func TestDeadFirstServer(t *testing.T) {
	for name, dead := range map[string]handler{"unresponsive": drop, "closed port": reject, "too slow": delayed(6*time.Second, healthy)} {
		bubble(t, name, func(t *testing.T) {
			n := newServers(t, Auto, dead, healthy)
			if failed, _ := n.load(external, 200, 100*ms); failed > 0 {
				t.Errorf("%d of 200 queries failed", failed)
			}
			n.expect(external, "NOERROR", ms)
			n.set(nxdomain, healthy)
			time.Sleep(8 * time.Second)
			n.expect(external, "NXDOMAIN", ms)
		})
	}
}

func TestUnhealthyServerIsLastResort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newServers(t, Auto, drop)
		n.expect(external, "timeout", defaultTotal)
		if !n.Down(query(external).Name) {
			t.Error("Down is false")
		}
		n.set(healthy)
		n.expect(external, "NOERROR", ms)
	})
}

func TestLocalErrorsDoNotAffectHealth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy)
		n.failDials(func(context.Context, string) error { return syscall.EMFILE })
		n.expect(external, "local", poolWait)
		if time.Sleep(time.Minute); n.everUnhealthy() {
			t.Error("a path was marked unhealthy")
		}
		n.failDials(nil)
		n.expect(external, "NOERROR", ms)
	})
}

func TestChecksAreRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy)
		for range 1000 {
			n.CheckService()
			time.Sleep(10 * ms)
		}
		if _, probes := n.drain(); probes == 0 || probes > 4*20 {
			t.Errorf("sent %d probes on four paths in 10 s, want 1 to 80", probes)
		}
	})
}
