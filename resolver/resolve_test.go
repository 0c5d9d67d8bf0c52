package resolver

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

func TestSecondQueryIsHit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: addressOf(t, 60)}
		r := newTestResolver(t, f)
		c := newClient(t, r, "10.0.0.1", UDP)
		for i := range 3 {
			m := c.lookup("wWw.Example.com.")
			if len(m.Answer) != 1 || m.Question[0].Name != "wWw.Example.com." || m.Answer[0].Header().Name != "wWw.Example.com." {
				t.Fatalf("lookup %d: %v", i, m)
			}
			if want := uint32(60 - 10*i); m.Answer[0].Header().Ttl != want {
				t.Errorf("lookup %d: TTL %d, want %d", i, m.Answer[0].Header().Ttl, want)
			}
			time.Sleep(10 * time.Second)
		}
		if n := f.total(); n != 1 {
			t.Errorf("%d upstream queries, want 1", n)
		}
	})
}

// A flight keeps the settings that it started with.
func TestUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		old := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
			<-release
			return addressOf(t, 60)(ctx, m)
		}}
		r := newTestResolver(t, old)
		c := newClient(t, r, "10.0.0.1", UDP)
		c.query(newQuery("old.example.com.", dns.TypeA))
		synctest.Wait()
		s := *r.settings.Load()
		next := &fakeForwarder{answer: addressOf(t, 60)}
		s.Forwarder = next
		s.CachePolicy = cache.Fixed(cache.TTLPolicy{Positive: 10 * time.Second})
		if err := r.Use(s); err != nil {
			t.Fatal(err)
		}
		for _, tt := range []struct {
			name string
			ttl  uint32
			by   *fakeForwarder
		}{{"new.example.com.", 10, next}, {"old.example.com.", 60, old}} {
			if tt.by == old {
				close(release)
			} else {
				c.query(newQuery(tt.name, dns.TypeA))
			}
			m := <-c.answers
			if m.Question[0].Name != tt.name || m.Answer[0].Header().Ttl != tt.ttl || tt.by.count(tt.name+" A") != 1 {
				t.Errorf("got %v, want %s with TTL %d", m, tt.name, tt.ttl)
			}
		}
		if err := r.Use(Settings{}); err == nil {
			t.Error("settings without a forwarder were accepted")
		}
	})
}

func TestCoalescing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		f := &fakeForwarder{answer: func(_ context.Context, m *dns.Msg) error {
			<-release
			m.Answer = []dns.RR{rr(t, "%s 0 IN A 192.0.2.1", m.Question[0].Name)} // TTL 0: not cached, yet shared
			return nil
		}}
		r := newTestResolver(t, f)
		c := newClient(t, r, "10.0.0.1", UDP)
		for range 100 {
			if !c.query(newQuery("example.com.", dns.TypeA)) {
				t.Fatal("answered without an upstream")
			}
		}
		synctest.Wait()
		if flights, waiters := r.flights.size(); flights != 1 || waiters != 100 {
			t.Errorf("%d in flight with %d waiters, want 1 with 100", flights, waiters)
		}
		close(release)
		for range 100 {
			if m := <-c.answers; len(m.Answer) != 1 || m.Answer[0].Header().Ttl != 0 {
				t.Fatalf("answer %v", m)
			}
		}
		if n := f.total(); n != 1 {
			t.Errorf("%d upstream queries, want 1", n)
		}
		c.lookup("example.com.")
		if n := f.total(); n != 2 {
			t.Errorf("TTL 0 was cached: %d upstream queries, want 2", n)
		}
		synctest.Wait()
		if flights, waiters := r.flights.size(); flights != 0 || waiters != 0 {
			t.Errorf("%d in flight with %d waiters left", flights, waiters)
		}
	})
}

// A client may exceed its share only while the table is less than half full.
func TestPressure(t *testing.T) {
	tests := map[string]struct {
		limits     Limits
		greedy     int // queries of the first client
		other      int // later queries of a second client
		shedGreedy int
		shedOther  int
		counted    Shed
		sameName   bool
	}{
		"burst of 1,000 names":              {limits: testSettings().Limits, greedy: 1000, other: 10},
		"per client only under pressure":    {limits: Limits{InFlight: 100, InFlightPerClient: 10}, greedy: 80, other: 10, shedGreedy: 30, counted: ShedClient},
		"others are served under pressure":  {limits: Limits{InFlight: 100, InFlightPerClient: 10}, greedy: 50, other: 10},
		"total":                             {limits: Limits{InFlight: 10, InFlightPerClient: 10}, greedy: 10, other: 3, shedOther: 3, counted: ShedInFlight},
		"duplicates need no flight":         {limits: Limits{InFlight: 10, InFlightPerClient: 10}, greedy: 40, sameName: true},
		"duplicates are bounded":            {limits: Limits{InFlight: 10, InFlightPerClient: 100}, greedy: 90, sameName: true, shedGreedy: 10, counted: ShedWaiters},
		"duplicates are bounded per client": {limits: Limits{InFlight: 10, InFlightPerClient: 1}, greedy: 90, other: 1, sameName: true, shedGreedy: 50, counted: ShedClient},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestResolver(t, &fakeForwarder{answer: hang}, func(s *Settings) { s.Limits = tt.limits })
				greedy, other := newClient(t, r, "10.0.0.1", UDP), newClient(t, r, "10.0.0.2", UDP)
				for i := range tt.greedy {
					if tt.sameName {
						i = 0
					}
					greedy.query(newQuery(fmt.Sprintf("g%d.example.com.", i), dns.TypeA))
				}
				for i := range tt.other {
					other.query(newQuery(fmt.Sprintf("o%d.example.com.", i), dns.TypeA))
				}
				for who, c := range map[string]*client{"greedy": greedy, "other": other} {
					want := map[string]int{"greedy": tt.shedGreedy, "other": tt.shedOther}[who]
					if len(c.answers) != want {
						t.Errorf("%s: %d shed, want %d", who, len(c.answers), want)
					}
					for range len(c.answers) {
						if m := <-c.answers; m.Rcode != dns.RcodeServerFailure || ede(m) != int(dns.ExtendedErrorCodeOther) {
							t.Errorf("%s: %v, want SERVFAIL with an extended error", who, m)
						}
					}
				}
				if got, want := r.Stats().Shed[tt.counted], tt.shedGreedy+tt.shedOther; got != uint64(want) {
					t.Errorf("%d counted as %v, want %d", got, tt.counted, want)
				}
			})
		})
	}
}

// A stale answer is served after StaleAfter if the upstream is slow, and at once if it
// fails.
func TestStale(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var delay time.Duration
		var fail error
		f := &fakeForwarder{answer: func(_ context.Context, m *dns.Msg) error {
			time.Sleep(delay)
			m.Answer = []dns.RR{rr(t, "%s 60 IN A 192.0.2.1", m.Question[0].Name)}
			return fail
		}}
		r := newTestResolver(t, f)
		c := newClient(t, r, "10.0.0.1", UDP)
		c.lookup("example.com.")
		time.Sleep(61 * time.Second)

		isStale := func(step string, m *dns.Msg, start time.Time, took time.Duration) {
			t.Helper()
			if m.Rcode != dns.RcodeSuccess || len(m.Answer) != 1 || m.Answer[0].Header().Ttl != 30 || ede(m) != int(dns.ExtendedErrorCodeStaleAnswer) {
				t.Errorf("%s: %v, want a stale answer", step, m)
			}
			if d := time.Since(start); d != took {
				t.Errorf("%s: took %v, want %v", step, d, took)
			}
		}
		delay = 1400 * time.Millisecond
		start := time.Now()
		isStale("slow upstream", c.lookup("example.com."), start, 1200*time.Millisecond)
		time.Sleep(100 * time.Millisecond)
		start = time.Now()
		isStale("joined after the stale timer", c.lookup("example.com."), start, 0)
		time.Sleep(100 * time.Millisecond)
		synctest.Wait()
		if m := c.lookup("example.com."); m.Answer[0].Header().Ttl != 60 {
			t.Errorf("the late response did not refresh the entry: %v", m)
		}

		time.Sleep(61 * time.Second)
		delay, fail = 300*time.Millisecond, errors.New("down")
		start = time.Now()
		isStale("failing upstream", c.lookup("example.com."), start, 300*time.Millisecond)
		n := f.total()
		start = time.Now()
		isStale("failure cached", c.lookup("example.com."), start, 0)
		if f.total() != n {
			t.Error("a failed query was forwarded again at once (RFC 9520)")
		}

		time.Sleep(10 * time.Second)
		f.down.Store(true)
		start = time.Now()
		isStale("an upstream that is known to be down", c.lookup("example.com."), start, 0)
	})
}

// A query that is shed and cannot be reinjected gets a stale answer if there is one.
func TestStaleUnderPressure(t *testing.T) {
	for name, tt := range map[string]struct {
		names, each int // another client's pending names, and queries per name
		shed        Shed
	}{
		"flights": {names: 10, each: 1, shed: ShedInFlight},
		"waiters": {names: 1, each: 10 * waitersPerFlight, shed: ShedWaiters},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				z := zone{"example.com.": "A"}
				down := false
				f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
					if down {
						<-ctx.Done()
						return ctx.Err()
					}
					return z.answer(t)(ctx, m)
				}}
				r := newTestResolver(t, f, func(s *Settings) { s.Limits.InFlight = 10 }, withSearch(t))
				c, greedy := newClient(t, r, "10.0.0.1", UDP), newClient(t, r, "10.0.0.2", UDP)
				known := []string{"example.com."}
				for _, n := range known {
					c.lookup(n)
				}
				// Let the entries expire.
				time.Sleep(301 * time.Second)
				down = true
				for i := range tt.names * tt.each {
					greedy.query(newQuery(fmt.Sprintf("g%d.example.com.", i%tt.names), dns.TypeA))
				}
				for _, n := range append(known, "unknown.example.com.") {
					if c.query(newQuery(n, dns.TypeA)) {
						t.Errorf("%s waits", n)
						continue
					}
					want, data := int(dns.ExtendedErrorCodeStaleAnswer), true
					if n == "unknown.example.com." {
						want, data = int(dns.ExtendedErrorCodeOther), false
					}
					if m := <-c.answers; ede(m) != want || (len(m.Answer) > 0) != data {
						t.Errorf("%v, want extended error %d", m, want)
					}
				}
				if n, stale := r.Stats().Shed[tt.shed], r.Stats().Hits[HitStale]; n != 2 || stale != 1 {
					t.Errorf("%d counted as %v and %d as stale, want 2 and 1", n, tt.shed, stale)
				}
			})
		})
	}
}

func TestFailures(t *testing.T) {
	tests := map[string]struct {
		answer func(context.Context, *dns.Msg) error
		rcode  int
		ede    uint16
	}{
		"no answer": {func(context.Context, *dns.Msg) error { return &upstream.Error{Reason: upstream.Timeout} }, dns.RcodeServerFailure, dns.ExtendedErrorCodeNoReachableAuthority},
		"SERVFAIL":  {func(_ context.Context, m *dns.Msg) error { m.Rcode = dns.RcodeServerFailure; return nil }, dns.RcodeServerFailure, dns.ExtendedErrorCodeOther},
		"REFUSED":   {func(_ context.Context, m *dns.Msg) error { m.Rcode = dns.RcodeRefused; return nil }, dns.RcodeRefused, dns.ExtendedErrorCodeOther},
		"another question": {func(_ context.Context, m *dns.Msg) error {
			m.Question[0].Name = "example.org."
			return nil
		}, dns.RcodeServerFailure, dns.ExtendedErrorCodeInvalidData},
		"an extended rcode": {func(_ context.Context, m *dns.Msg) error {
			m.SetEdns0(1232, false)
			m.Rcode = dns.RcodeBadCookie
			return nil
		}, dns.RcodeServerFailure, dns.ExtendedErrorCodeOther},
		"NOTIMP": {func(_ context.Context, m *dns.Msg) error { m.Rcode = dns.RcodeNotImplemented; return nil }, dns.RcodeNotImplemented, dns.ExtendedErrorCodeOther},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeForwarder{answer: tt.answer}
				r := newTestResolver(t, f)
				c := newClient(t, r, "10.0.0.1", UDP)
				for range 3 {
					if m := c.lookup("example.com."); m.Rcode != tt.rcode || ede(m) != int(tt.ede) {
						t.Errorf("got %v, want rcode %s, EDE %d", m, dns.RcodeToString[tt.rcode], tt.ede)
					}
				}
				want := 1
				if name == "no answer" {
					want = 2 // a timeout has to recur
				}
				if n := f.total(); n != want {
					t.Errorf("forwarded %d times within a second, want %d (RFC 9520 section 3.2)", n, want)
				}
				time.Sleep(6 * time.Second)
				c.lookup("example.com.")
				if n := f.total(); n != want+1 {
					t.Errorf("forwarded %d times after the failure expired, want %d", n, want+1)
				}
			})
		})
	}
}

// With "rewrite stop type AAAA A", CoreDNS answers AAAA with A and NS records. That
// must not be mistaken for a referral.
func TestDataOfAnotherType(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestResolver(t, &fakeForwarder{answer: func(_ context.Context, m *dns.Msg) error {
			m.Authoritative = true
			m.Answer = []dns.RR{rr(t, "www.example.com. 60 IN A 192.0.2.1")}
			m.Ns = []dns.RR{rr(t, "example.com. 60 IN NS ns.example.com.")}
			return nil
		}})
		c := newClient(t, r, "10.0.0.1", UDP)
		c.query(newQuery("www.example.com.", dns.TypeAAAA))
		if m := <-c.answers; m.Rcode != dns.RcodeSuccess || len(m.Answer) != 1 || len(m.Ns) != 1 {
			t.Errorf("got %v", m)
		}
	})
}

func TestPrefetch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: addressOf(t, 100)}
		r := newTestResolver(t, f)
		c := newClient(t, r, "10.0.0.1", UDP)
		c.lookup("hot.example.com.")
		c.lookup("cold.example.com.")
		time.Sleep(50 * time.Second)
		c.lookup("hot.example.com.")
		time.Sleep(45 * time.Second)
		if m := c.lookup("hot.example.com."); m.Answer[0].Header().Ttl != 5 {
			t.Fatalf("not a hit: %v", m)
		}
		synctest.Wait()
		if n := f.count("hot.example.com. A"); n != 2 {
			t.Errorf("hot name forwarded %d times, want 2: once more before it expired", n)
		}
		if m := c.lookup("hot.example.com."); m.Answer[0].Header().Ttl != 100 {
			t.Errorf("not refreshed: %v", m)
		}
		if n := f.count("cold.example.com. A"); n != 1 {
			t.Errorf("cold name forwarded %d times, want 1", n)
		}
	})
}

// If an entry expires during its prefetch, the stale timer counts from the start of the
// prefetch.
func TestPrefetchHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: addressOf(t, 100)}
		r := newTestResolver(t, f)
		c := newClient(t, r, "10.0.0.1", UDP)
		c.lookup("example.com.")
		c.lookup("example.com.")
		f.answer = func(context.Context, *dns.Msg) error {
			time.Sleep(5 * time.Second)
			return errors.New("no answer")
		}
		time.Sleep(99500 * time.Millisecond)
		c.lookup("example.com.") // starts the prefetch
		time.Sleep(600 * time.Millisecond)
		start := time.Now()
		m := c.lookup("example.com.")
		if took := time.Since(start); ede(m) != int(dns.ExtendedErrorCodeStaleAnswer) || took != 600*time.Millisecond {
			t.Errorf("after %v: %v, want a stale answer after 600 ms", took, m)
		}
	})
}
