package resolver

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/search"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// oneService is a Cluster whose only Service is shop/cart.
type oneService struct{}

func (oneService) parse(name []byte) (search.ClusterName, search.Service) {
	zone := []byte("\x07cluster\x05local\x00")
	if !dnswire.IsSubdomain(name, zone) {
		return search.ClusterName{}, search.Service{}
	}
	n := search.ParseClusterName(name, zone)
	if n.Namespace == "shop" && n.Service == "cart" {
		return n, search.Service{ClusterIPs: []netip.Addr{netip.MustParseAddr("10.96.7.5")}}
	}
	return n, search.Service{Absent: true}
}

func (c oneService) Contains(name []byte) bool {
	n, _ := c.parse(name)
	return n.Place != search.Outside
}

func (oneService) ExternalName([]byte) []byte { return nil }

func (c oneService) Cut(name []byte, _ uint16) ([]byte, uint16) {
	n, s := c.parse(name)
	return n.Cut(s), dns.RcodeNameError
}

func (c oneService) SeenWithin(name []byte, _ time.Duration) bool {
	_, s := c.parse(name)
	return s.ClusterIPs != nil
}

func (c oneService) StaleResponse(name []byte, qtype uint16, _ bool) *dns.Msg {
	n, s := c.parse(name)
	return n.Response(qtype, s)
}

func withCuts(s *Settings) { s.Cluster, s.Cuts = oneService{}, true }

func withoutCuts(s *Settings) { s.Cuts = false }

const (
	cut       = "com.cluster.local."
	step      = "api.example." + cut
	otherStep = "www.example." + cut
)

func TestCuts(t *testing.T) {
	both := []string{step + " A", step + " AAAA"}
	for name, tt := range map[string]struct {
		zone      zone
		settings  func(*Settings)
		query     func(*dns.Msg)
		want      string // for step, type A
		forwarded []string
	}{
		"absent":         {want: "NXDOMAIN", forwarded: []string{cut + " A"}},
		"the cut exists": {zone: zone{cut: "nothing", step: "A"}, want: "NOERROR | " + step + " A 192.0.2.1", forwarded: append(both, cut+" A")},
		"the cut fails":  {zone: zone{cut: "fails", step: "A"}, want: "NOERROR | " + step + " A 192.0.2.1", forwarded: append(both, cut+" A")},
		"truncated cut":  {zone: zone{cut: "truncated NXDOMAIN", step: "A"}, want: "NOERROR | " + step + " A 192.0.2.1", forwarded: append(both, cut+" A", cut+" A")},
		"turned off":     {settings: withoutCuts, want: "NXDOMAIN", forwarded: both},
		"DO":             {query: func(m *dns.Msg) { m.IsEdns0().SetDo() }, want: "NXDOMAIN", forwarded: both},
		"client subnet": {want: "NXDOMAIN", forwarded: both, query: func(m *dns.Msg) {
			m.IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, Address: []byte{192, 0, 2, 0}}}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeForwarder{answer: tt.zone.answer(t)}
				c := newClient(t, newTestResolver(t, f, withCuts, func(s *Settings) {
					if tt.settings != nil {
						tt.settings(s)
					}
				}), "10.0.0.1", UDP)
				for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
					q := newQuery(step, qtype)
					if tt.query != nil {
						tt.query(q)
					}
					if m := c.exchange(q); m.Question[0] != q.Question[0] || qtype == dns.TypeA && short(m) != tt.want {
						t.Errorf("got %v, want %s", m, tt.want)
					}
				}
				want := map[string]int{}
				for _, q := range tt.forwarded {
					want[q]++
				}
				if diff := cmp.Diff(want, f.queries); diff != "" {
					t.Errorf("upstream queries (-want +got):\n%s", diff)
				}
			})
		})
	}
}

// noAAAA is a Cluster in which every AAAA query gets NODATA.
type noAAAA struct{ oneService }

func (c noAAAA) Cut(name []byte, qtype uint16) ([]byte, uint16) {
	suffix, rcode := c.oneService.Cut(name, qtype)
	if qtype == dns.TypeAAAA {
		rcode = dns.RcodeSuccess
	}
	return suffix, rcode
}

func TestNoDataBelowCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: zone{}.answer(t)}
		c := newClient(t, newTestResolver(t, f, withCuts, func(s *Settings) { s.Cluster = noAAAA{} }), "10.0.0.1", UDP)
		const rounds = 2 // the second finds stale entries
		for range rounds {
			for _, name := range []string{step, otherStep} {
				aaaa := short(c.exchange(newQuery(name, dns.TypeAAAA)))
				a := short(c.exchange(newQuery(name, dns.TypeA)))
				if aaaa != "NOERROR" || a != "NXDOMAIN" {
					t.Errorf("%s: got %s for AAAA and %s for A", name, aaaa, a)
				}
			}
			time.Sleep(10 * time.Minute)
		}
		if diff := cmp.Diff(map[string]int{cut + " A": rounds}, f.queries); diff != "" {
			t.Errorf("upstream queries (-want +got):\n%s", diff)
		}
	})
}

func TestOtherTypesHaveNoCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: zone{}.answer(t)}
		newClient(t, newTestResolver(t, f, withCuts), "10.0.0.1", UDP).exchange(newQuery(step, dns.TypeSOA))
		if diff := cmp.Diff(map[string]int{step + " SOA": 1}, f.queries); diff != "" {
			t.Errorf("upstream queries (-want +got):\n%s", diff)
		}
	})
}

func TestConcurrentStepsShareOneQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: zone{}.answer(t)}
		c := newClient(t, newTestResolver(t, f, withCuts), "10.0.0.1", UDP)
		for i := range 100 {
			c.query(newQuery(fmt.Sprint("n", i, ".", cut), dns.TypeAAAA))
		}
		for range 100 {
			if m := <-c.answers; m.Rcode != dns.RcodeNameError || len(m.Ns) != 1 || m.Ns[0].Header().Name != "cluster.local." {
				t.Fatal(m)
			}
		}
		if n := f.total(); n != 1 {
			t.Errorf("%d upstream queries, want 1", n)
		}
	})
}

func TestStepsEndWithTheirCut(t *testing.T) {
	isCut := func(name string) bool { return dnswire.NameString([]byte(name)) == cut }
	for name, end := range map[string]func(*Resolver){
		"invalidated": func(r *Resolver) { r.Invalidate(isCut) },
		"expired":     func(r *Resolver) { r.Expire(isCut) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				z := zone{}
				r := newTestResolver(t, &fakeForwarder{answer: z.answer(t)}, withCuts)
				kernel, c := newFakeKernel(r), newClient(t, r, "10.0.0.1", UDP)
				c.Reinject = ReinjectUnavailable
				c.lookup(step)
				if c.lookup(step); !kernel.has(step + " A") {
					t.Fatal("the kernel has no copy of a step that has recurred")
				}
				z[cut], z[step] = "nothing", "A"
				if end(r); kernel.has(step + " A") {
					t.Error("the kernel still has the step")
				}
				if m := c.lookup(step); len(m.Answer) != 1 {
					t.Error(short(m))
				}
			})
		})
	}
}

// A hosts entry has been removed from the Corefile, but CoreDNS has yet to reload it.
func TestNameThatExistedIsForwarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestResolver(t, &fakeForwarder{answer: zone{step: "A"}.answer(t)})
		c := newClient(t, r, "10.0.0.1", UDP)
		c.lookup(step)
		s := *r.settings.Load()
		withCuts(&s)
		if err := r.Use(s); err != nil {
			t.Fatal(err)
		}
		r.Expire(func(string) bool { return true })
		c.lookup(otherStep)
		if m := c.lookup(step); len(m.Answer) != 1 {
			t.Error(short(m))
		}
	})
}

// The waits for the cut and for the name count as one.
func TestEarlyReinjectionAfterACut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answer := zone{cut: "nothing"}.answer(t)
		f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
			time.Sleep(ReinjectAfter * 2 / 3)
			return answer(ctx, m)
		}}
		c := newClient(t, newTestResolver(t, f, withCuts, withoutStale), "10.0.0.1", UDP)
		c.Reinject = ReinjectUnavailable
		start := time.Now()
		if c.lookup(step); len(c.early) != 1 || (<-c.early).Sub(start) != ReinjectAfter {
			t.Errorf("not reinjected once, after %v", ReinjectAfter)
		}
	})
}

// A cached timeout of the cut must not fail the names below it.
func TestTimeoutOfACut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answer := zone{}.answer(t)
		f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
			if m.Question[0].Name == cut {
				return &upstream.Error{Reason: upstream.Timeout}
			}
			return answer(ctx, m)
		}}
		c := newClient(t, newTestResolver(t, f, withCuts, withoutStale), "10.0.0.1", UDP)
		for _, want := range []string{"SERVFAIL", "SERVFAIL", "NXDOMAIN"} { // a timeout is cached once it recurs
			if got := short(c.lookup(step)); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		}
	})
}

func withoutStale(s *Settings) {
	s.CachePolicy = cache.Fixed(cache.TTLPolicy{Positive: time.Hour, Negative: time.Hour})
}

func TestExplainShowsTheCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestResolver(t, &fakeForwarder{answer: zone{"example.com.svc.cluster.local.": "nothing"}.answer(t)}, withSearch(t), withCuts)
		x, err := r.Explain(t.Context(), "api.example.com", "A", testClient, "")
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, s := range x.Steps {
			got = append(got, fmt.Sprint(s.Cut, " ", s.States[0].Cached, s.States[1].Cached))
		}
		want := []string{"com.shop.svc.cluster.local. false true", " false false", cut + " false true", " false false", " false false"}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("cuts, and whether A and AAAA were cached (-want +got):\n%s", diff)
		}
	})
}

// In an outage no answer is fresh, so the search steps that the kernel normally answers reach the
// Resolver.
func BenchmarkSearchStep(b *testing.B) {
	f := &fakeForwarder{answer: zone{}.answer(b)}
	r := newTestResolver(b, f, withCuts)
	newClient(b, r, "10.0.0.1", UDP).lookup(step)
	name, _ := dnswire.ParseName(step)
	req := Request{Msg: dnswire.AppendQuery(nil, 1, 0, name, dns.TypeA, dns.ClassINET, nil)}
	buf := make([]byte, 0, dnswire.UDPSize)
	resolve := func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			if res := r.Resolve(&req, buf); res.Rcode != dnswire.RcodeNXDomain {
				b.Fatalf("got rcode %d, want NXDOMAIN", res.Rcode)
			}
		}
	}
	f.down.Store(true)
	r.SetOutage(true)
	b.Run("fresh", resolve)
	r.Expire(func(string) bool { return true })
	b.Run("stale", resolve)
}
