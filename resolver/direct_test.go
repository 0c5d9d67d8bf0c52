package resolver

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/resolver/cache"
)

// The fake forwards directName past kube-dns.
const directName = "a.stub.example."

func TestMinimumTTL(t *testing.T) {
	uncached := func(s *Settings) {
		withCuts(s)
		s.CachePolicy = cache.Fixed(cache.TTLPolicy{})
	}
	noData := func(_ context.Context, m *dns.Msg) error {
		m.Ns = []dns.RR{rr(t, "example. 0 SOA ns. root. 1 1 1 1 0")}
		return nil
	}
	for name, tt := range map[string]struct {
		name      string
		answer    answerFunc
		configure func(*Settings)
		ttl       uint32
		forwarded int
	}{
		"direct":            {directName, addressOf(t, 0), withCuts, 1, 3},
		"negative":          {directName, noData, withCuts, 1, 3},
		"truncated":         {directName, truncatedAddress(t, 0), withCuts, 1, 30},
		"capped at 0":       {directName, addressOf(t, 0), uncached, 0, 30},
		"through CoreDNS":   {"a.example.", addressOf(t, 0), withCuts, 0, 30},
		"outside a cluster": {directName, addressOf(t, 0), func(*Settings) {}, 0, 30},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeForwarder{answer: tt.answer}
			c := newClient(t, newTestResolver(t, f, tt.configure), "10.0.0.1", UDP)
			for range 30 {
				m := c.lookup(tt.name)
				if ttl := slices.Concat(m.Answer, m.Ns)[0].Header().Ttl; ttl != tt.ttl {
					t.Errorf("%s: the TTL is %d, want %d", name, ttl, tt.ttl)
				}
				time.Sleep(100 * time.Millisecond)
			}
			if got := f.total(); got != tt.forwarded {
				t.Errorf("%s: %d upstream queries in 3 s, want %d", name, got, tt.forwarded)
			}
		})
	}
}

// The CNAME of an expansion has the least remaining TTL of its steps.
func TestExpansionInTheLastSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: zone{"db.cluster.local.": "A"}.answer(t)}
		c := newClient(t, newTestResolver(t, f, withSearch(t, expanding)), "10.0.0.1", UDP)
		for range 200 {
			if m := c.lookup("db."); m.Answer[0].Header().Ttl == 0 {
				t.Fatalf("got %v", m.Answer[0])
			}
			time.Sleep(700 * time.Millisecond)
		}
	})
}

func TestExpansionAfterAStaleStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answer := zone{"db.cluster.local.": "A"}.answer(t)
		f := &fakeForwarder{answer: answer}
		c := newClient(t, newTestResolver(t, f, withSearch(t, expanding)), "10.0.0.1", UDP)
		c.lookup("db.")
		time.Sleep(10 * time.Minute)
		f.answer = func(ctx context.Context, m *dns.Msg) error {
			if m.Question[0].Name == "db." {
				return timeout(ctx, m)
			}
			return answer(ctx, m)
		}
		if alias := c.lookup("db.").Answer[0]; alias.Header().Ttl != 1 {
			t.Errorf("got %v, want a TTL of 1", alias)
		}
	})
}

func TestDirectAnswerIsRotatedLikeOthers(t *testing.T) {
	f := &fakeForwarder{answer: func(_ context.Context, m *dns.Msg) error {
		for i := range 3 {
			m.Answer = append(m.Answer, rr(t, "%s 30 A 192.0.2.%d", m.Question[0].Name, i))
		}
		return nil
	}}
	for rotate, want := range map[bool]int{false: 1, true: 3} {
		policy := func(s *Settings) { s.CachePolicy.Rotate = func([]byte) bool { return rotate } }
		c := newClient(t, newTestResolver(t, f, withCuts, policy), "10.0.0.1", UDP)
		firsts := map[string]bool{}
		for range 100 {
			firsts[dns.Field(c.lookup(directName).Answer[0], 1)] = true
		}
		if len(firsts) != want {
			t.Errorf("with Rotate %t, %v came first, want %d addresses", rotate, firsts, want)
		}
	}
}

func TestOverloadReinjectsDirectNames(t *testing.T) {
	for name, tt := range map[string]struct {
		serviceDown, outage bool
		want                string
	}{
		"healthy":  {want: "reinject overload"},
		"unsynced": {outage: true, want: "reinject overload"}, // CoreDNS still resolves external names
		"outage":   {serviceDown: true, outage: true, want: "SERVFAIL"},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeForwarder{answer: hang, serviceDown: tt.serviceDown}
			r := newTestResolver(t, f, withCuts, func(s *Settings) { s.Limits.InFlight = 1 })
			r.SetOutage(tt.outage)
			newClient(t, r, "10.0.0.2", UDP).query(newQuery("dead."+directName, dns.TypeA))

			c := newClient(t, r, "10.0.0.1", UDP)
			c.Reinject = ReinjectUnavailable
			c.query(newQuery(directName, dns.TypeA))
			if got := c.result(); got != tt.want {
				t.Errorf("%s: got %s, want %s", name, got, tt.want)
			}
		})
	}
}

// CoreDNS forwards to the same resolver, so it is unlikely to answer.
func TestStaleAnswerAfterFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: addressOf(t, 30)}
		c := newClient(t, newTestResolver(t, f), "10.0.0.1", UDP)
		c.lookup("a.example.")
		time.Sleep(time.Minute)

		f.answer = hang
		f.failedOver = true
		const want = "NOERROR | a.example. A 192.0.2.1, EDE 3 after 75ms"
		if got := c.timedLookup("a.example."); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

// A search step's error lets glibc go on to a cached name. A pod that may be denied cannot have the
// step forwarded.
func TestLastErrorOfDirectName(t *testing.T) {
	for serviceDown, want := range map[bool]string{true: "SERVFAIL", false: "reinject cache_only"} {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeForwarder{answer: servfail}
			c := newClient(t, newTestResolver(t, f, withCuts), "10.0.0.1", UDP)
			c.Reinject = ReinjectUnavailable
			c.lookup(directName)
			time.Sleep(time.Minute)

			f.serviceDown = serviceDown
			c.CacheOnly = true
			c.query(newQuery(directName, dns.TypeA))
			if got := fmt.Sprint(c.result(), ", forwarded ", f.total()); got != want+", forwarded 1" {
				t.Errorf("kube-dns is down: %t; got %s, want %s", serviceDown, got, want)
			}
		})
	}
}

// A host-network client has cached the failure. CoreDNS may still reach the resolver, so a pod must
// not inherit it.
func TestTimeoutOfDirectNameIsReinjected(t *testing.T) {
	const name = "a.direct.example."
	for serviceDown, want := range map[bool]string{false: "reinject upstream_unusable", true: "SERVFAIL"} {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeForwarder{answer: timeout, serviceDown: serviceDown}
			r := newTestResolver(t, f, withCuts)
			for range 2 {
				newClient(t, r, "10.0.0.2", UDP).lookup(name)
			}

			c := newClient(t, r, "10.0.0.1", UDP)
			c.Reinject = ReinjectUnavailable
			c.query(newQuery(name, dns.TypeA))
			if got := c.result(); got != want || f.total() != 2 {
				t.Errorf("kube-dns is down: %t; got %s after %d upstream queries, want %s after 2", serviceDown, got, f.total(), want)
			}
		})
	}
}
