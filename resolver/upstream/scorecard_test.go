package upstream

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/time/rate"
)

// scenario is a fault of the DNS Service under load, in virtual time.
type scenario struct {
	endpoints func() []handler
	traffic           // what is scored
	other     traffic // runs alongside
	lossless  bool    // no query may fail; otherwise no more than on the control
	maxLoad   float64 // transmissions per query
}

// traffic is a number of queries for new names under a zone, from some pods in turn.
type traffic struct {
	zone     string
	queries  int
	interval time.Duration
	pods     int
}

type score struct {
	failed       int
	load, probes float64 // per query
	p99          time.Duration
}

func (s score) String() string {
	return fmt.Sprintf("%4d failed, %5.2f transmissions and %.2f probes per query, p99 %v",
		s.failed, s.load, s.probes, s.p99.Round(ms))
}

// TestScorecard compares the Forwarder with a control, which sends each query once from a new
// socket. Run it with -v for the figures of docs/design/upstreams.md.
func TestScorecard(t *testing.T) {
	var (
		near    = behind(delayed(30*ms, healthy))
		slow    = behind(delayed(600*ms, healthy))
		typical = traffic{external, 2000, 50 * ms, 30}
		cluster = traffic{inCluster, 2000, 50 * ms, 30}
		quiet   = traffic{external, 500, 20 * time.Second, 30}
		busy    = traffic{external, 4000, 10 * ms, 100}
		minute  = traffic{external, 96 * 60, time.Second / 96, 30}
	)
	with := func(h ...handler) func() []handler { return func() []handler { return h } }
	one := func(h func() handler) func() []handler { return func() []handler { return []handler{h()} } }
	lossy := func(p float64) func() []handler { return one(func() handler { return when(chance(p), drop, near) }) }
	queue := func(interval, maxWait time.Duration) func() []handler {
		return one(func() handler { return saturated(interval, maxWait) })
	}
	for name, s := range map[string]scenario{
		"healthy":                 {endpoints: with(near), traffic: typical, lossless: true, maxLoad: 1},
		"some slow names":         {endpoints: one(recursive), traffic: typical, lossless: true, maxLoad: 1.25},
		"some slow names, quiet":  {endpoints: one(recursive), traffic: quiet, lossless: true, maxLoad: 1.3},
		"resolver takes 600 ms":   {endpoints: with(slow), traffic: typical, lossless: true, maxLoad: 1.05},
		"CoreDNS takes 1.2 s":     {endpoints: with(delayed(1200*ms, healthy)), traffic: typical, lossless: true, maxLoad: 1.05},
		"CoreDNS pauses":          {endpoints: one(func() handler { return pausing(200*ms, 500*ms, near) }), traffic: traffic{external, 1000, ms, 100}, lossless: true, maxLoad: 1.1},
		"burst":                   {endpoints: one(func() handler { return socketBuffer(270, 30*ms) }), traffic: traffic{external, 1000, 0, 1}, lossless: true, maxLoad: 1},
		"4% loss":                 {endpoints: lossy(0.04), traffic: typical, lossless: true, maxLoad: 1.1},
		"4% loss, cluster names":  {endpoints: lossy(0.04), traffic: cluster, lossless: true, maxLoad: 1.1},
		"30% loss":                {endpoints: lossy(0.3), traffic: typical, lossless: true, maxLoad: 1.5},
		"90% loss":                {endpoints: lossy(0.9), traffic: typical, maxLoad: 5.5},
		"1 of 2 dead":             {endpoints: with(drop, near), traffic: typical, lossless: true, maxLoad: 2.1},
		"1 of 2 dead, cluster":    {endpoints: with(drop, near), traffic: cluster, lossless: true, maxLoad: 2.1},
		"1 of 2 dead, quiet":      {endpoints: with(drop, near), traffic: quiet, lossless: true, maxLoad: 2.2},
		"1 of 2 dead, one pod":    {endpoints: with(drop, near), traffic: traffic{external, 2000, ms, 1}, lossless: true, maxLoad: 2.1},
		"1 of 2 dead, TCP":        {endpoints: with(drop, near), traffic: traffic{tcpClients, 2000, 50 * ms, 30}, lossless: true, maxLoad: 2.1},
		"1 of 2 dead, 30 ms away": {endpoints: with(drop, delayed(30*ms, near)), traffic: typical, lossless: true, maxLoad: 2.1},
		"1 of 2 dead, 600 ms":     {endpoints: with(drop, slow), traffic: typical, maxLoad: 2.1},
		"1 of 2 dead, slow names": {endpoints: func() []handler { return []handler{drop, recursive()} }, traffic: typical, maxLoad: 2.3},
		"1 of 2 dead, own dead names": {
			endpoints: with(drop, when(under("dead."), drop, near)), maxLoad: 2.1,
			traffic: traffic{external, 1000, 100 * ms, 1}, other: traffic{"dead.", 100, time.Second, 1},
		},
		"2 of 3 dead":     {endpoints: with(drop, drop, near), traffic: typical, maxLoad: 3.2},
		"1 of 2 closed":   {endpoints: with(reject, near), traffic: typical, lossless: true, maxLoad: 2.1},
		"1 of 2 SERVFAIL": {endpoints: with(servfail, near), traffic: typical, lossless: true, maxLoad: 2.1},
		"1 of 2 too slow": {endpoints: with(delayed(6*time.Second, healthy), near), traffic: typical, lossless: true, maxLoad: 2.1},
		"dead zone": {
			endpoints: with(when(under("dead."), drop, near)), maxLoad: 9.3,
			traffic: traffic{"dead.", 600, 500 * ms, 30}, other: traffic{external, 3000, 100 * ms, 30},
		},
		"resolver dead":            {endpoints: with(behind(drop)), traffic: typical, maxLoad: 3.1},
		"resolver SERVFAIL":        {endpoints: with(behind(servfail)), traffic: typical, maxLoad: 3},
		"saturated, 8 ms queue":    {endpoints: queue(1200*time.Microsecond, 8*ms), traffic: traffic{external, 8000, ms, 100}, maxLoad: 5.5},
		"saturated, 30 ms queue":   {endpoints: queue(12*ms, 30*ms), traffic: busy, maxLoad: 5.5},
		"saturated, 200 ms queue":  {endpoints: queue(12*ms, 200*ms), traffic: busy, maxLoad: 5.5},
		"saturated, cluster names": {endpoints: queue(12*ms, 200*ms), traffic: traffic{inCluster, 4000, 10 * ms, 100}, maxLoad: 5.5},
		"saturated for a minute":   {endpoints: queue(12500*time.Microsecond, 200*ms), traffic: minute, maxLoad: 5.5},
		"CoreDNS's packet limit":   {endpoints: one(func() handler { return limited(80, near) }), traffic: minute, maxLoad: 5.5},
		"resolver's packet limit":  {endpoints: one(func() handler { return behind(limited(80, delayed(30*ms, healthy))) }), traffic: minute, maxLoad: 5.5},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			control, got := s.run(t, (*fakeNet).control), s.run(t, (*fakeNet).resolve)
			t.Logf("%v; control: %d failed", got, control.failed)
			if s.lossless && got.failed > 0 || got.failed > control.failed {
				t.Errorf("%d queries failed, and %d on the control", got.failed, control.failed)
			}
			if got.load > s.maxLoad {
				t.Errorf("%.2f transmissions per query, want at most %.2f", got.load, s.maxLoad)
			}
		})
	}
}

func (s scenario) run(t *testing.T, resolve resolveFunc) (result score) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, slices.Repeat([]handler{healthy}, len(s.endpoints()))...).warm()
		n.set(s.endpoints()...)
		var wg sync.WaitGroup
		wg.Go(func() { n.send(s.other, staggered(s.other, resolve)) })
		failed, took := n.send(s.traffic, staggered(s.traffic, resolve))
		wg.Wait()
		sent, probes := n.drain()
		sent = slices.DeleteFunc(sent, func(r *received) bool { return !under(s.zone)(r) })
		result = score{
			failed: failed,
			load:   float64(len(sent)) / float64(s.queries),
			probes: float64(probes) / float64(s.queries),
			p99:    took[len(took)*99/100],
		}
	})
	return result
}

// staggered delays each query by a fixed, arbitrary part of the interval. Otherwise retransmissions
// coincide with new queries, and the order of goroutines decides which of them a full queue drops.
func staggered(load traffic, resolve resolveFunc) resolveFunc {
	roll := dice("arrival")
	return func(n *fakeNet, q Query) (string, time.Duration) {
		time.Sleep(time.Duration(roll(string(q.Name)) * float64(max(load.interval, time.Microsecond))))
		return resolve(n, q)
	}
}

// chance returns a condition that holds with probability p.
func chance(p float64) func(*received) bool {
	roll := dice("chance")
	return func(r *received) bool { return roll(r.key()) < p }
}

// behind passes external names to the resolver behind CoreDNS.
func behind(resolver handler) handler { return when(under("cluster.local."), healthy, resolver) }

// recursive is CoreDNS with a resolver for which 80% of the names take 2 ms, 15% take 20 to 150 ms
// and 5% take 300 to 900 ms. A repeated query is answered just after the previous one: at the same
// instant, the order of goroutines would decide which round-trip time is sampled.
func recursive() handler {
	roll := dice("latency")
	var ready sync.Map
	return behind(func(r *received) {
		var took time.Duration
		p := roll(r.key())
		within := roll(r.key()) // the position in the range that p selects
		switch {
		case p > 0.95:
			took = time.Duration(300+600*within) * ms
		case p > 0.8:
			took = time.Duration(20+130*within) * ms
		}
		at, _ := ready.LoadOrStore(r.Question[0].Name, time.Now().Add(took))
		ready.Store(r.Question[0].Name, at.(time.Time).Add(time.Microsecond))
		delayed(max(time.Until(at.(time.Time)), 2*ms), healthy)(r)
	})
}

// pausing stops for a while, and then handles what has queued.
func pausing(after, length time.Duration, h handler) handler {
	start := time.Now().Add(after)
	return func(r *received) {
		if since := time.Since(start); since >= 0 {
			time.Sleep(length - since)
		}
		h(r)
	}
}

// saturated handles one query per interval, and drops UDP queries that would wait longer than
// maxWait.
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

// limited drops the UDP queries that exceed a packet rate, like a cloud provider's resolver.
func limited(perSecond rate.Limit, h handler) handler {
	limiter := rate.NewLimiter(perSecond, 5)
	return when(func(r *received) bool { return limiter.Allow() || !r.isUDP() }, h, drop)
}

// socketBuffer drops the UDP queries that do not fit while each waits for d.
func socketBuffer(size int64, d time.Duration) handler {
	var queued atomic.Int64
	return func(r *received) {
		if queued.Add(1) > size && r.isUDP() {
			queued.Add(-1)
			return
		}
		time.Sleep(d)
		queued.Add(-1)
		healthy(r)
	}
}
