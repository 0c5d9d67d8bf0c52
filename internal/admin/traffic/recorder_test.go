//go:build linux

package traffic

import (
	"bytes"
	"net/netip"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/dnswire"
)

var (
	cartAddr = netip.MustParseAddr("10.244.0.7")
	cart     = Workload{"shop", "cart"}
	cartKey  = datapath.Key{Ifindex: 7, Client: cartAddr}
	domains  = []string{"shop.svc.cluster.local", "svc.cluster.local", "cluster.local", "corp.example"}
)

func wire(name string) []byte {
	w, err := dnswire.ParseName(name)
	if err != nil {
		panic(err)
	}
	return w
}

func shop() Cluster {
	c := Client{Workload: cart}
	for _, d := range domains {
		c.Search = append(c.Search, wire(d))
	}
	return Cluster{
		Clients:    map[netip.Addr]Client{cartAddr: c},
		Namespaces: map[string]struct{}{"shop": {}, "pay": {}, "dev": {}},
		Services:   wire("svc.cluster.local"),
	}
}

// withRecorder runs f on a fake clock.
func withRecorder(t *testing.T, f func(*testing.T, *Recorder)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := NewRecorder()
		r.SetCluster(shop())
		f(t, r)
	})
}

func (r *Recorder) advance(d time.Duration) {
	for range d / TickInterval {
		time.Sleep(TickInterval)
		r.Tick()
	}
}

// updateCart passes the datapath's counters of cartKey, the only client, to Update.
func (r *Recorder) updateCart(c datapath.Counters, seesResponses bool) {
	r.Update(map[datapath.Key]datapath.Counters{cartKey: c}, Clients{
		PodOf:         func(datapath.Key) netip.Addr { return cartAddr },
		SeesResponses: func(datapath.Key) bool { return seesResponses },
	})
}

func TestMissingNames(t *testing.T) {
	for _, tt := range []struct {
		name, lookup, exists string
		asGivenFirst         bool
		services, others     []string
	}{
		{name: "external name", lookup: "api.example.com", exists: "api.example.com"},
		{name: "other namespace", lookup: "db.pay", exists: "db.pay.svc.cluster.local"},
		{name: "full Service name", lookup: "db.pay.svc.cluster.local", exists: "db.pay.svc.cluster.local"},
		{name: "node's search domain", lookup: "wiki", exists: "wiki.corp.example"},
		{name: "TLD that is also a namespace", lookup: "go.dev", exists: "go.dev"},
		{name: "ndots 1", lookup: "db.pay.svc", exists: "db.pay.svc.cluster.local", asGivenFirst: true},
		{name: "misspelt Service", lookup: "crat", services: []string{"crat.shop.svc.cluster.local"}},
		{name: "misspelt full name", lookup: "bd.pay.svc.cluster.local", services: []string{"bd.pay.svc.cluster.local"}},
		{name: "misspelt namespace", lookup: "db.pya", others: []string{"db.pya"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withRecorder(t, func(t *testing.T, r *Recorder) {
				var steps []string
				if tt.asGivenFirst {
					steps = append(steps, tt.lookup)
				}
				for _, d := range domains {
					steps = append(steps, tt.lookup+"."+d)
				}
				steps = append(steps, tt.lookup)
				for range 10 {
					for _, step := range steps {
						resp := Response{Client: cartAddr, Name: bytes.ToUpper(wire(step)), Type: dns.TypeA, Source: Cache}
						if step != tt.exists {
							resp.Rcode = dns.RcodeNameError
						}
						if r.Record(&resp); step == tt.exists {
							break
						}
					}
					r.advance(TickInterval)
				}
				got := r.Recent()[0]
				if !slices.Equal(got.MissingServices, tt.services) || !slices.Equal(got.MissingNames, tt.others) {
					t.Errorf("missing Services %q and names %q, want %q and %q", got.MissingServices, got.MissingNames, tt.services, tt.others)
				}
				if (got.Unexplained > 1) != (tt.exists == "") || got.Errors() != 0 {
					t.Errorf("%d unexplained NXDOMAIN responses, %d errors", got.Unexplained, got.Errors())
				}
			})
		})
	}
}

func TestKernelCounters(t *testing.T) {
	withRecorder(t, func(t *testing.T, r *Recorder) {
		bypassed := func(queries, servfail uint64) datapath.Counters {
			c := datapath.Counters{Positive: 5, NoData: 3, NXDomain: 2, Bypassed: queries, BypassResponses: [16]uint64{dns.RcodeServerFailure: servfail}}
			c.Loss = datapath.LossCounters{UntimedQueries: queries, UntimedResponses: servfail}
			return c
		}
		for _, step := range []struct {
			name     string
			counters datapath.Counters
			wait     time.Duration
			want     [4]uint64 // queries, hits, errors, unanswered
		}{
			{"in flight", bypassed(10, 0), 4 * time.Second, [4]uint64{20, 10, 0, 0}},
			{"slow responses", bypassed(10, 7), 4 * time.Second, [4]uint64{20, 10, 7, 3}},
			{"counted once", bypassed(10, 7), 8 * time.Second, [4]uint64{20, 10, 7, 3}},
			{"more in flight", bypassed(11, 7), 0, [4]uint64{21, 10, 7, 3}},
			{"responses are not seen", bypassed(20, 9), 8 * time.Second, [4]uint64{30, 10, 7, 3}},
			{"seen again", bypassed(22, 9), 8 * time.Second, [4]uint64{32, 10, 7, 5}},
			{"reset", datapath.Counters{Positive: 1}, 0, [4]uint64{33, 11, 7, 5}},
		} {
			r.updateCart(step.counters, step.name != "responses are not seen")
			r.Update(nil, Clients{}) // an incomplete read
			r.Sample(&Response{Client: cartAddr, Name: wire("example.com")})
			r.advance(step.wait)
			totals := r.Totals()
			c := totals.Workloads[cart]
			if got := [4]uint64{c.Queries, c.Hits(), c.Errors(), c.Unanswered}; got != step.want || *c != totals.Node {
				t.Errorf("%s: got %v, want %v; node: %+v", step.name, got, step.want, totals.Node)
			}
		}
	})
}

// The client sends 100 queries per tick, and is never without queries in flight.
func TestUnansweredOfBusyClient(t *testing.T) {
	const ticks = 20
	for name, tt := range map[string]struct {
		timed          bool
		inFlight       uint64
		growth, losses uint64 // per tick
		want           uint64
	}{
		"timed":                        {timed: true, inFlight: 3},
		"timed, growing concurrency":   {timed: true, growth: 5},
		"timed, losses":                {timed: true, inFlight: 3, losses: 1, want: ticks},
		"untimed":                      {inFlight: 90},
		"untimed, growing concurrency": {growth: 5},
		// The last three ticks' losses are too young, and their responses hide as many older ones.
		"untimed, losses": {losses: 60, want: (ticks-3)*60 - 3*40},
	} {
		t.Run(name, func(t *testing.T) {
			withRecorder(t, func(t *testing.T, r *Recorder) {
				for tick := uint64(1); tick <= ticks; tick++ {
					c := datapath.Counters{Bypassed: 100 * tick}
					responses := c.Bypassed - tt.inFlight - tick*(tt.growth+tt.losses)
					c.BypassResponses[dns.RcodeSuccess] = responses
					if tt.timed {
						c.Loss.Expired = tick * tt.losses
					} else {
						c.Loss = datapath.LossCounters{UntimedQueries: c.Bypassed, UntimedResponses: responses}
					}
					r.updateCart(c, true)
					r.advance(TickInterval)
				}
				if got := r.Totals().Node.Unanswered; got != tt.want {
					t.Errorf("%d unanswered queries, want %d", got, tt.want)
				}
			})
		})
	}
}

func TestLossesAreCountedOnce(t *testing.T) {
	type loss = datapath.LossCounters
	type step struct {
		loss   loss
		unseen bool // the client's responses
		lasts  time.Duration
		want   uint64
	}
	for name, steps := range map[string][]step{
		"late responses do not hide later losses": {
			{loss: loss{Expired: 50, UntimedQueries: 5}, lasts: 10 * time.Second, want: 55},
			{loss: loss{Expired: 50, UntimedQueries: 5, UntimedResponses: 30}, lasts: TickInterval, want: 55},
			{loss: loss{Expired: 90, UntimedQueries: 9, UntimedResponses: 30}, lasts: time.Hour, want: 99},
		},
		"a read misses an expired timer": {
			{loss: loss{Expired: 2}, lasts: TickInterval, want: 2},
			{loss: loss{Expired: 1}, lasts: TickInterval, want: 2},
			{loss: loss{Expired: 3}, lasts: TickInterval, want: 3},
		},
		"timers expire after responses have become visible": {
			{loss: loss{UntimedQueries: 1}, unseen: true, lasts: 8 * time.Second},
			{loss: loss{Expired: 5, UntimedQueries: 1}, lasts: TickInterval},
			{loss: loss{Expired: 6, UntimedQueries: 1}, lasts: TickInterval, want: 1},
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRecorder(t, func(t *testing.T, r *Recorder) {
				for i, s := range steps {
					for range s.lasts / TickInterval {
						r.updateCart(datapath.Counters{Loss: s.loss}, !s.unseen)
						r.advance(TickInterval)
					}
					if got := r.Totals().Node.Unanswered; got != s.want {
						t.Errorf("step %d: %d unanswered queries, want %d", i, got, s.want)
					}
				}
			})
		})
	}
}

func TestWorkloadLifetime(t *testing.T) {
	withRecorder(t, func(t *testing.T, r *Recorder) {
		r.SetCluster(Cluster{})
		r.Record(&Response{Client: cartAddr})
		r.advance(4 * time.Second)
		r.SetCluster(shop())
		if got := r.Recent(); len(got) != 1 || got[0].Workload != cart {
			t.Errorf("a query sent before the Pod object arrived is reported as %+v", got)
		}
		r.advance(Window)
		if got := r.Recent(); len(got) != 0 {
			t.Errorf("after the window: %+v", got)
		}
		r.advance(time.Hour)
		r.SetCluster(Cluster{})
		r.advance(time.Minute)
		if c := r.Totals().Workloads[cart]; c == nil || c.Queries != 1 {
			t.Errorf("totals shortly after the last pod was deleted: %+v", c)
		}
		r.advance(retention)
		if r.Totals().Workloads[cart] != nil {
			t.Error("the deleted workload is still exported")
		}
	})
}

func TestBoundedCardinality(t *testing.T) {
	withRecorder(t, func(t *testing.T, r *Recorder) {
		const clients = 2000
		c, addr := shop(), cartAddr
		for i := range clients / 2 { // the others remain unknown
			addr = addr.Next()
			c.Clients[addr] = Client{Workload: Workload{"ci", strconv.Itoa(i)}}
		}
		r.SetCluster(c)
		addr = cartAddr
		for i := range clients {
			addr = addr.Next()
			r.Record(&Response{Client: addr, Name: wire(strconv.Itoa(i)), Rcode: dns.RcodeServerFailure})
		}
		r.advance(2 * podDelay)
		totals, sum := r.Totals(), uint64(0)
		for _, c := range totals.Workloads {
			sum += c.Queries
		}
		if len(totals.Workloads) != maxWorkloads || sum != clients {
			t.Errorf("%d workloads with %d queries, want %d with %d", len(totals.Workloads), sum, maxWorkloads, clients)
		}
		if len(r.addresses) != maxAddresses || len(r.other.names.failed) != maxNames {
			t.Errorf("%d addresses and %d names are kept", len(r.addresses), len(r.other.names.failed))
		}
	})
}

func TestRecordDoesNotAllocate(t *testing.T) {
	withRecorder(t, func(t *testing.T, r *Recorder) {
		step := Response{Client: cartAddr, Name: wire("example.com.svc.cluster.local"), Type: dns.TypeA, Rcode: dns.RcodeNameError}
		found := Response{Client: cartAddr, Name: wire("example.com"), Type: dns.TypeA}
		if n := testing.AllocsPerRun(100, func() { r.Record(&step); r.Record(&found) }); n != 0 {
			t.Errorf("%v allocations", n)
		}
	})
}

func BenchmarkRecord(b *testing.B) {
	r := NewRecorder()
	r.SetCluster(shop())
	resp := Response{Client: cartAddr, Name: wire("example.com"), Type: dns.TypeA}
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			r.Record(&resp)
		}
	})
}

// The share of search steps among the sampled names is applied to the exact count.
func TestSearchSteps(t *testing.T) {
	for name, client := range map[string]netip.Addr{"known search list": cartAddr, "unknown pod": cartAddr.Next()} {
		t.Run(name, func(t *testing.T) {
			withRecorder(t, func(t *testing.T, r *Recorder) {
				counters := datapath.Counters{Bypassed: 1000, BypassResponses: [16]uint64{dns.RcodeSuccess: 200, dns.RcodeNameError: 800}}
				counters.BypassLatency.Observe(time.Second)
				for range 2 {
					r.Update(map[datapath.Key]datapath.Counters{{Ifindex: 7, Client: client}: counters}, Clients{
						PodOf: func(k datapath.Key) netip.Addr { return k.Client }, SeesResponses: func(datapath.Key) bool { return true },
					})
				}
				for _, name := range []string{"a.org.shop.svc.cluster.local", "a.org.SVC.cluster.local", "a.org.cluster.local", "2.0.0.127.blocklist.example"} {
					r.Sample(&Response{Client: client, Name: wire(name), Type: dns.TypeA, Rcode: dns.RcodeNameError, Source: Bypass})
				}
				r.Sample(&Response{Client: client, Name: wire("a.org"), Type: dns.TypeA, Source: Bypass, Latency: time.Second})
				got := r.Recent()[0]
				if got.SearchSteps() != 600 || got.Latency != counters.BypassLatency || !slices.Equal(got.SlowNames, []string{"a.org"}) {
					t.Errorf("%d search steps, latency %v, slow names %q", got.SearchSteps(), got.Latency, got.SlowNames)
				}
			})
		})
	}
}

func TestUnexplainedNXDomain(t *testing.T) {
	const searchDomains = 3
	for name, tt := range map[string]struct{ noerror, nxdomain, notFound, want uint64 }{
		"successful searches":        {noerror: 10, nxdomain: 20},
		"more than searches explain": {noerror: 10, nxdomain: 35, want: 5},
		"no search succeeds":         {nxdomain: 8, notFound: 2, want: 8},
		"lookups were seen to fail":  {noerror: 10, nxdomain: 8, notFound: 2, want: 2},
	} {
		c := Counts{NotFound: tt.notFound}
		c.Rcodes[dns.RcodeNameError] = tt.nxdomain
		c.Sources[Cache] = tt.noerror + tt.nxdomain
		if got := unexplainedNXDomain(&c, searchDomains); got != tt.want {
			t.Errorf("%s: got %d, want %d", name, got, tt.want)
		}
	}
}

func TestRecovered(t *testing.T) {
	withRecorder(t, func(t *testing.T, r *Recorder) {
		respond := func(rcode uint16) { r.Record(&Response{Client: cartAddr, Name: wire("a.example"), Rcode: rcode}) }
		expect := func(when string, outageEnd time.Time, want bool) {
			t.Helper()
			if got := r.Recovered(outageEnd); (len(got) > 0) != want {
				t.Errorf("%s: got %v, want recovered to be %t", when, got, want)
			}
		}
		r.Record(&Response{Client: cartAddr, Name: wire("a.example"), Latency: time.Second})
		expect("without an outage", time.Time{}, false)
		expect("just after an outage", time.Now().Add(-time.Second), true)
		expect("long after an outage", time.Now().Add(-Window/2), false)

		r.advance(Window / 2)
		expect("idle since", time.Time{}, false)
		respond(dnswire.RcodeNoError)
		expect("answered since", time.Time{}, true)
		respond(dnswire.RcodeServFail)
		expect("failing again", time.Time{}, false)
		r.advance(Window / 2)
		respond(dnswire.RcodeNoError)
		expect("other names answered since an error", time.Time{}, false)
	})
}

func TestRecoveredFromUntimedLosses(t *testing.T) {
	type loss = datapath.LossCounters
	type step struct {
		perTick    loss
		lasts      time.Duration
		unanswered uint64 // in total
		recovered  bool
	}
	const outage = 10 * time.Second // the first step, whose end is passed to Recovered
	lost := loss{Expired: 20, UntimedQueries: 100}
	answered := loss{UntimedQueries: 50, UntimedResponses: 50}
	for name, steps := range map[string][]step{
		// Lost queries hold all timers for 6 s after the outage, so the next queries are untimed.
		"losses are counted after the outage": {
			{perTick: lost, lasts: outage, unanswered: 300, recovered: true},
			{perTick: answered, lasts: 6 * time.Second, unanswered: 450, recovered: true},
			{lasts: 6 * time.Second, unanswered: 600, recovered: true},
			{perTick: loss{Expired: 1}, lasts: TickInterval, unanswered: 601},
		},
		// The burst's first queries take all timers, and are answered.
		"the tail of a burst is lost later": {
			{perTick: lost, lasts: outage, unanswered: 300, recovered: true},
			{lasts: 30 * time.Second, unanswered: 600, recovered: true},
			{perTick: loss{UntimedQueries: 100}, lasts: TickInterval, unanswered: 600, recovered: true},
			{lasts: 6 * time.Second, unanswered: 700},
			// The 20 s without a loss run from the burst, not from its count.
			{perTick: answered, lasts: 12 * time.Second, unanswered: 700},
			{perTick: answered, lasts: 4 * time.Second, unanswered: 700, recovered: true},
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRecorder(t, func(t *testing.T, r *Recorder) {
				outageEnd := time.Now().Add(outage)
				var c datapath.Counters
				for i, s := range steps {
					for range s.lasts / TickInterval {
						c.Bypassed += s.perTick.Expired + s.perTick.UntimedQueries
						c.Loss.Expired += s.perTick.Expired
						c.Loss.UntimedQueries += s.perTick.UntimedQueries
						c.Loss.UntimedResponses += s.perTick.UntimedResponses
						r.updateCart(c, true)
						r.advance(TickInterval)
					}
					unanswered, recovered := r.Totals().Node.Unanswered, len(r.Recovered(outageEnd)) > 0
					if unanswered != s.unanswered || recovered != s.recovered {
						t.Errorf("step %d: %d unanswered queries and recovered is %t, want %d and %t",
							i, unanswered, recovered, s.unanswered, s.recovered)
					}
				}
			})
		})
	}
}
