package resolver

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/search"
)

// expanding opts in 10.0.0.1 (namespace shop) and 10.0.0.2 (dev), but not 10.0.0.3 (shop).
func expanding(s *Search) {
	s.Clients = map[netip.Addr]*search.List{
		testClient:                      s.Policy.ListOf(search.Pod{Namespace: "shop", Expand: true}),
		netip.MustParseAddr("10.0.0.2"): s.Policy.ListOf(search.Pod{Namespace: "dev", Expand: true}),
		netip.MustParseAddr("10.0.0.3"): s.Policy.ListOf(search.Pod{Namespace: "shop"}),
	}
}

func TestExpand(t *testing.T) {
	const shop = "shop.svc.cluster.local."
	for name, tt := range map[string]struct {
		zone  zone // in addition to the name under shop
		name  string
		qtype uint16
		want  string // @ stands for shop
	}{
		"own namespace":           {nil, "db.", dns.TypeA, "NOERROR | db. CNAME db.@ | db.@ A 192.0.2.1"},
		"no record of the type":   {nil, "db.", dns.TypeAAAA, "NOERROR | db. CNAME db.@"},
		"four dots":               {nil, "a.b.c.d.e.", dns.TypeAAAA, "NOERROR | a.b.c.d.e. CNAME a.b.c.d.e.@"},
		"ndots":                   {nil, "a.b.c.d.e.f.", dns.TypeA, "NXDOMAIN"},
		"type not configured":     {nil, "db.", dns.TypeTXT, "NXDOMAIN"},
		"a step of a search":      {nil, "db.node.example.", dns.TypeA, "NXDOMAIN"},
		"exists":                  {zone{"db.": "A"}, "db.", dns.TypeA, "NOERROR | db. A 192.0.2.1"},
		"exists without records":  {zone{"db.": "nothing"}, "db.", dns.TypeA, "NOERROR"},
		"exists despite NXDOMAIN": {zone{"db.": "A, NXDOMAIN for AAAA"}, "db.", dns.TypeAAAA, "NXDOMAIN"},
		"is a dangling alias":     {nil, "alias.", dns.TypeA, "NXDOMAIN | alias. CNAME gone."},
		"may exist":               {zone{"db.": "fails"}, "db.", dns.TypeA, "SERVFAIL"},
		"a step fails":            {zone{"db." + shop: "fails", "db.node.example.": "A"}, "db.", dns.TypeA, "SERVFAIL"},
		"a step hides AAAA":       {zone{"db." + shop: "A, NXDOMAIN for AAAA", "db.node.example.": "AAAA"}, "db.", dns.TypeAAAA, "NXDOMAIN | db. CNAME db.@"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				z := zone{tt.name + shop: "A"}
				maps.Copy(z, tt.zone)
				f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
					if m.Question[0].Name == "alias." {
						m.Answer = []dns.RR{rr(t, "alias. 60 CNAME gone.")}
					}
					return z.answer(t)(ctx, m)
				}}
				c := newClient(t, newTestResolver(t, f, withSearch(t, expanding)), "10.0.0.1", UDP)
				for _, state := range []string{"cold", "cached", "stale"} {
					if state == "stale" {
						time.Sleep(10 * time.Minute)
						f.down.Store(true)
					}
					if got := strings.ReplaceAll(short(c.exchange(newQuery(tt.name, tt.qtype))), shop, "@"); got != tt.want {
						t.Errorf("%s: got %s, want %s", state, got, tt.want)
					}
				}
			})
		})
	}
}

// The CNAME record would have the query's class, and ANY is not valid in a record.
func TestExpandOnlyClassIN(t *testing.T) {
	f := &fakeForwarder{answer: zone{"db.shop.svc.cluster.local.": "A"}.answer(t)}
	c := newClient(t, newTestResolver(t, f, withSearch(t, expanding)), "10.0.0.1", UDP)
	q := newQuery("db.", dns.TypeA)
	q.Question[0].Qclass = dns.ClassANY
	if got := short(c.exchange(q)); got != "NXDOMAIN" {
		t.Errorf("got %s, want NXDOMAIN", got)
	}
}

// Clients that share one flight, and then one cache entry, each get their own expansion.
func TestExpandIsPerClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		z := zone{"db.shop.svc.cluster.local.": "A", "db.node.example.": "A"}
		r := newTestResolver(t, &fakeForwarder{answer: z.answer(t)}, withSearch(t, expanding))
		k := newFakeKernel(r)
		clients := map[*client]string{
			newClient(t, r, "10.0.0.1", UDP): "NOERROR | db. CNAME db.shop.svc.cluster.local. | db.shop.svc.cluster.local. A 192.0.2.1",
			newClient(t, r, "10.0.0.2", UDP): "NOERROR | db. CNAME db.node.example. | db.node.example. A 192.0.2.1",
			newClient(t, r, "10.0.0.3", UDP): "NXDOMAIN",
			newClient(t, r, "10.0.0.4", UDP): "NXDOMAIN",
		}
		for range 2 {
			for c := range clients {
				c.Reinject = ReinjectUnavailable
				c.query(newQuery("db.", dns.TypeA))
			}
			for c, want := range clients {
				// The CNAME must not outlive the negative answers that it is based on.
				if m := <-c.answers; short(m) != want || len(m.Answer) > 0 && m.Answer[0].Header().Ttl > 30 {
					t.Errorf("%v: got %v, want %s", c.Client, m, want)
				}
			}
		}
		if k.has("db. A") || !k.has("db.cluster.local. A") {
			t.Error("the kernel must have the cluster's steps, and not the name as given")
		}
	})
}

func TestOptInInvalidatesKernel(t *testing.T) {
	r := newTestResolver(t, &fakeForwarder{answer: zone{}.answer(t)}, withSearch(t))
	k, c := newFakeKernel(r), newClient(t, r, "10.0.0.1", UDP)
	c.Reinject = ReinjectUnavailable
	c.lookup("db.")
	if c.lookup("db."); !k.has("db. A") {
		t.Fatal("NXDOMAIN is not in the kernel although no client expands")
	}
	s := *r.settings.Load()
	withSearch(t, expanding)(&s)
	if err := r.Use(s); err != nil {
		t.Fatal(err)
	}
	if got := short(c.lookup("db.")); got != "NXDOMAIN" || k.has("db. A") {
		t.Errorf("got %s; still in the kernel: %v", got, k.has("db. A"))
	}
}

// A slow expansion gives up, and the client's retry continues from the cached steps.
func TestExpandTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
			time.Sleep(900 * time.Millisecond)
			return zone{"db.node.example.": "A"}.answer(t)(ctx, m)
		}}
		c := newClient(t, newTestResolver(t, f, withSearch(t, expanding)), "10.0.0.1", UDP)
		c.Reinject = ReinjectUnavailable
		for _, want := range []string{"SERVFAIL", "NOERROR"} {
			c.query(newQuery("db.", dns.TypeA))
			if got := c.result(); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		}
	})
}

// A hit is resolved on a goroutine that all clients share, so it must not unpack the answer.
func TestExpandLargeAnswer(t *testing.T) {
	f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
		err := zone{"db.shop.svc.cluster.local.": "A"}.answer(t)(ctx, m)
		m.Answer = slices.Repeat(m.Answer, 3700)
		return err
	}}
	r := newTestResolver(t, f, withSearch(t, expanding))
	c := newClient(t, r, "10.0.0.1", TCP)
	if got := len(c.lookup("db.").Answer); got != 1+3700 {
		t.Fatalf("got %d records, want a CNAME and 3700 addresses", got)
	}
	c.Msg = dnswire.AppendQuery(nil, 1, 0, []byte("\x02db\x00"), dns.TypeA, dns.ClassINET, nil)
	if allocs := testing.AllocsPerRun(10, func() { r.Resolve(&c.Request, nil) }); allocs < 1 || allocs > 50 {
		t.Errorf("a hit makes %v allocations, want 1 to 50", allocs)
	}
}
