package resolver

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/search"
)

func withLookahead(on bool) func(*Search) {
	return func(s *Search) { s.Lookahead = on }
}

// libcLookup walks a pod's search list as glibc does and returns the responses.
func libcLookup(t *testing.T, r *Resolver, name string, types ...uint16) (answers []string) {
	t.Helper()
	wire, err := dnswire.ParseName(name)
	if err != nil {
		t.Fatal(err)
	}
	names := [][]byte{wire}
	if !strings.HasSuffix(name, ".") {
		names = r.settings.Load().Search.Policy.ListOf(search.Pod{Namespace: "shop"}).Names(wire)
	}
	for _, n := range names {
		c, found := newClient(t, r, "10.0.0.1", UDP), false
		for _, qtype := range types {
			c.query(newQuery(dnswire.NameString(n), qtype))
		}
		got := map[uint16]string{}
		for range types {
			m := <-c.answers
			found = found || len(m.Answer) > 0
			got[m.Question[0].Qtype] = short(m)
		}
		answers = append(answers, fmt.Sprint(dnswire.NameString(n), got))
		if found {
			break
		}
	}
	return answers
}

// Look-ahead saves round trips without changing the responses or the upstream queries.
func TestLookahead(t *testing.T) {
	const rtt = 10 * time.Millisecond // zone.answer's
	world := zone{
		"db.shop.svc.cluster.local.": "A", "redis.cache.svc.cluster.local.": "A", "db.prod.svc.cluster.local.": "A AAAA",
		"github.com.": "A", "api.example.com.": "A AAAA", "web.shop.svc.cluster.local.": "A",
		"ldap.eu.node.example.": "A", "ldap.eu.": "A", "ldap.dc1.eu.node.example.": "A", "ldap.dc1.eu.": "A",
		"web-3.web.": "A",
	}
	both := []uint16{dns.TypeA, dns.TypeAAAA}
	tests := map[string]struct {
		name  string
		types []uint16
		trips [2]int   // without and with look-ahead
		more  []string // upstream queries that only look-ahead causes
	}{
		"a Service":                             {"db", both, [2]int{1, 1}, nil},
		"of another namespace":                  {"redis.cache", both, [2]int{2, 1}, nil},
		"with svc":                              {"db.prod.svc", both, [2]int{3, 1}, nil},
		"outside, one dot":                      {"github.com", both, [2]int{5, 4}, nil},
		"outside":                               {"api.example.com", both, [2]int{5, 2}, nil},
		"outside, A only":                       {"api.example.com", both[:1], [2]int{5, 2}, nil},
		"nowhere":                               {"no.example.com", both, [2]int{5, 2}, nil},
		"a missing peer by its whole name":      {"web-3.web.shop.svc.cluster.local.", both, [2]int{1, 1}, nil},
		"a Service in a namespace that is gone": {"db.gone.svc.cluster.local.", both, [2]int{1, 1}, nil},
		"one dot, in the node's domain":         {"ldap.eu", both, [2]int{4, 3}, nil},
		"two dots, in the node's domain":        {"ldap.dc1.eu", both, [2]int{4, 2}, []string{"ldap.dc1.eu. A", "ldap.dc1.eu. AAAA"}},
		"a missing Service of a namespace":      {"no.cache", both, [2]int{5, 4}, nil},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var answers [2][]string
			var forwarded [2]map[string]int
			for i, on := range []bool{false, true} {
				synctest.Test(t, func(t *testing.T) {
					f := &fakeForwarder{answer: world.answer(t)}
					r := newTestResolver(t, f, withSearch(t, withLookahead(on)))
					start := time.Now()
					answers[i] = libcLookup(t, r, tt.name, tt.types...)
					if trips := int(time.Since(start) / rtt); trips != tt.trips[i] {
						t.Errorf("look-ahead %v: %d round trips, want %d", on, trips, tt.trips[i])
					}
					time.Sleep(rtt) // let unused look-ahead finish
					synctest.Wait()
					forwarded[i] = f.queries
				})
			}
			t.Logf("%s: %d round trips without, %d with; %d and %d queries", tt.name, tt.trips[0], tt.trips[1], sumOf(forwarded[0]), sumOf(forwarded[1]))
			if diff := cmp.Diff(answers[0], answers[1]); diff != "" {
				t.Errorf("answers (-without +with):\n%s", diff)
			}
			for _, q := range tt.more {
				forwarded[0][q]++
			}
			if !maps.Equal(forwarded[0], forwarded[1]) {
				t.Errorf("upstream queries (-without +with):\n%s", cmp.Diff(forwarded[0], forwarded[1]))
			}
		})
	}
}

func sumOf(forwarded map[string]int) (n int) {
	for _, times := range forwarded {
		n += times
	}
	return n
}

// No name leaves the cluster when a step inside it has the answer.
func TestLookaheadDoesNotLeak(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		z := zone{}
		for i := range 300 {
			z[fmt.Sprintf("pod%d.db.eu.shop.svc.cluster.local.", i)] = "A, NXDOMAIN for AAAA"
		}
		f := &fakeForwarder{answer: z.answer(t)}
		r := newTestResolver(t, f, withSearch(t, withLookahead(true)))
		for i := range 300 {
			libcLookup(t, r, fmt.Sprintf("pod%d.db.eu", i), dns.TypeA, dns.TypeAAAA)
		}
		time.Sleep(time.Second)
		synctest.Wait()
		for q := range f.queries {
			if !strings.Contains(q, ".cluster.local. ") {
				t.Fatalf("%s left the cluster", q)
			}
		}
		if r.Stats().Ahead == 0 {
			t.Error("look-ahead did not run")
		}
	})
}

// Look-ahead stops at its client's share, and continues for other clients.
func TestLookaheadIsChargedToItsClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: hang}
		r := newTestResolver(t, f, withSearch(t, withLookahead(true)), func(s *Settings) {
			s.Limits = Limits{InFlight: 100, InFlightPerClient: 9}
		})
		greedy, other := newClient(t, r, "10.0.0.1", UDP), newClient(t, r, "10.0.0.2", UDP)
		for i := range 800 {
			greedy.query(newQuery(fmt.Sprintf("a%d.example.com.shop.svc.cluster.local.", i), dns.TypeA))
		}
		if s := r.Stats(); s.Ahead != 6 || s.InFlight != 50 {
			t.Errorf("%d of %d flights are look-ahead, want 6 of 50", s.Ahead, s.InFlight)
		}
		synctest.Wait()
		other.query(newQuery("b.example.com.shop.svc.cluster.local.", dns.TypeA))
		synctest.Wait()
		if s := r.Stats(); s.Ahead != 8 || s.InFlight != 53 || f.last.Client != other.Client {
			t.Errorf("%d of %d flights are look-ahead, the last for %v; want 8 of 53", s.Ahead, s.InFlight, f.last.Client)
		}
	})
}

// In random zones and with random timing, every response equals the upstream's own.
func TestLookaheadIsTransparent(t *testing.T) {
	names := []string{"db", "db.other", "db.other.svc", "web-0.web", "www.a.uk", "www.a.shop", "a.b.c.d.e.f"}
	domains := []string{"shop.svc.cluster.local.", "svc.cluster.local.", "cluster.local.", "node.example.", ""}
	contents := []string{"A", "AAAA", "A AAAA", "nothing", "fails", "A, NXDOMAIN for AAAA"}
	for seed := range uint64(200) {
		synctest.Test(t, func(t *testing.T) {
			rng, z := rand.New(rand.NewPCG(seed, 0)), zone{}
			pick := func(from []string) string { return from[rng.IntN(len(from))] }
			for range 10 {
				z[pick(names)+"."+pick(domains)] = pick(contents)
			}
			c := newClient(t, newTestResolver(t, &fakeForwarder{answer: z.answer(t)}, withSearch(t, withLookahead(true))), "10.0.0.1", UDP)
			for range 8 {
				name := pick(names)
				for _, domain := range domains {
					c.query(newQuery(name+"."+domain, dns.TypeA))
					c.query(newQuery(name+"."+domain, dns.TypeAAAA))
					time.Sleep(time.Duration(rng.IntN(20)) * time.Millisecond)
				}
				for range 2 * len(domains) {
					got := <-c.answers
					want := &dns.Msg{Question: got.Question}
					if err := z.answer(t)(t.Context(), want); err != nil || short(got) != short(want) {
						t.Fatalf("seed %d, %v: got %s, want %s (%v)", seed, got.Question, short(got), short(want), err)
					}
				}
				time.Sleep(time.Duration(rng.IntN(20)) * time.Second)
			}
		})
	}
}

// newNegativeHit returns a function that resolves a cached search step, the most common query.
func newNegativeHit(t testing.TB) (once func()) {
	r := newTestResolver(t, &fakeForwarder{answer: zone{}.answer(t)}, withSearch(t))
	c := newClient(t, r, "10.0.0.1", UDP)
	const name = "api.example.com.shop.svc.cluster.local."
	c.lookup(name)
	packed, err := newQuery(name, dns.TypeA).Pack()
	if err != nil {
		t.Fatal(err)
	}
	r.Observe(func(Event) {})
	c.Msg, c.Reinject = packed, ReinjectUnavailable
	buf := make([]byte, 0, 1500)
	return func() {
		if res := r.Resolve(&c.Request, buf); res.Rcode != dns.RcodeNameError {
			t.Fatal("no hit")
		}
	}
}

func TestNegativeHitAllocatesNothing(t *testing.T) {
	if n := testing.AllocsPerRun(100, newNegativeHit(t)); n != 0 && !raceEnabled {
		t.Errorf("%v allocations per hit, want 0", n)
	}
}

func BenchmarkNegativeHit(b *testing.B) {
	once := newNegativeHit(b)
	b.ReportAllocs()
	for b.Loop() {
		once()
	}
}
