package resolver

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
)

func isTarget(name string) bool { return name == "\x06target\x00" }

func TestKernelCache(t *testing.T) {
	r := newTestResolver(t, &fakeForwarder{answer: addressOf(t, 60)})
	k, c := newFakeKernel(r), newClient(t, r, "10.0.0.1", UDP)
	c.Reinject = ReinjectUnavailable
	c.lookup("other.")
	c.lookup("other.")
	if c.lookup("Target."); k.has("target. A") {
		t.Error("an answer is in the kernel before its first hit")
	}
	if c.lookup("Target."); !k.has("target. A") {
		t.Error("the first hit did not put the answer in the kernel")
	}
	k.Invalidate(isTarget)
	if c.lookup("target."); !k.has("target. A") {
		t.Error("a hit did not restore an evicted entry")
	}
	if n := r.Invalidate(isTarget); n != 1 || k.has("target. A") || !k.has("other. A") {
		t.Errorf("Invalidate removed %d entries; the kernel has target: %v, other: %v", n, k.has("target. A"), k.has("other. A"))
	}
	for range 2 {
		if c.exchange(new(dns.Msg).SetQuestion("target.", dns.TypeA).SetEdns0(1232, true)); k.has("target. A") {
			t.Error("a DNSSEC answer is in the kernel")
		}
	}
}

// A name that is in use does not cost the Resolver a hit after each refresh.
func TestRefreshGoesToKernel(t *testing.T) {
	for name, tt := range map[string]struct {
		after   time.Duration
		refresh func(*Resolver, *client)
	}{
		"prefetch": {95 * time.Second, func(r *Resolver, _ *client) { r.Touch([]byte("\x06target\x00"), dns.TypeA) }},
		"expired":  {101 * time.Second, func(_ *Resolver, c *client) { c.lookup("target.") }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestResolver(t, &fakeForwarder{answer: addressOf(t, 100)})
				c := newClient(t, r, "10.0.0.1", UDP)
				c.lookup("target.")
				c.lookup("target.")
				time.Sleep(tt.after)
				k := newFakeKernel(r)
				tt.refresh(r, c)
				synctest.Wait()
				if !k.has("target. A") {
					t.Error("the new answer is not in the kernel")
				}
			})
		})
	}
}

func TestStaleAnswerGoesToKernel(t *testing.T) {
	outage := func(f *fakeForwarder, _ *client) { f.down.Store(true) }
	for name, tt := range map[string]struct {
		change func(*fakeForwarder, *client)
		want   bool
	}{
		"outage":                 {outage, true},
		"only this name fails":   {func(f *fakeForwarder, _ *client) { f.answer = servfail }, false},
		"client without a lease": {func(f *fakeForwarder, c *client) { outage(f, c); c.CacheOnly = true }, false},
		"client of a socket":     {func(f *fakeForwarder, c *client) { outage(f, c); c.Reinject = ReinjectNever }, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeForwarder{answer: addressOf(t, 60)}
				r := newTestResolver(t, f)
				k, c := newFakeKernel(r), newClient(t, r, "10.0.0.1", UDP)
				c.Reinject = ReinjectUnavailable
				c.lookup("target.")
				time.Sleep(2 * time.Minute)

				tt.change(f, c)
				if m := c.lookup("target."); len(m.Answer) != 1 {
					t.Fatalf("no stale answer: %v", m)
				}
				if got := k.has("target. A"); got != tt.want {
					t.Errorf("in the kernel: %v, want %v", got, tt.want)
				}
				if r.Flush([]byte("\x06target\x00")); k.has("target. A") {
					t.Error("the stale answer has survived a flush")
				}
			})
		})
	}
}

// An entry that only the kernel serves is prefetched in the last tenth of its TTL.
func TestTouch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: addressOf(t, 100)}
		r := newTestResolver(t, f)
		newClient(t, r, "10.0.0.1", UDP).lookup("target.")
		for _, step := range []struct{ second, want int }{{1, 1}, {88, 1}, {95, 2}, {96, 2}} {
			time.Sleep(time.Duration(step.second)*time.Second - r.cache.Now())
			r.Touch([]byte("\x06target\x00"), dns.TypeA)
			synctest.Wait()
			if got := f.total(); got != step.want {
				t.Errorf("%d upstream queries after %d s, want %d", got, step.second, step.want)
			}
		}
	})
}

func TestInvalidateInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
			time.Sleep(time.Second)
			if m.Question[0].Name == "alias." {
				m.Answer = []dns.RR{rr(t, "alias. 60 CNAME target."), rr(t, "target. 60 A 192.0.2.1")}
				return nil
			}
			return addressOf(t, 60)(ctx, m)
		}}
		r := newTestResolver(t, f)
		k, c := newFakeKernel(r), newClient(t, r, "10.0.0.1", UDP)
		c.Reinject = ReinjectUnavailable
		cached := map[string]bool{"target.": false, "alias.": false, "other.": true}
		for name := range cached {
			c.query(newQuery(name, dns.TypeA))
		}
		time.Sleep(500 * time.Millisecond)
		r.Invalidate(isTarget)
		c.query(newQuery("target.", dns.TypeA))
		for range cached {
			if m := <-c.answers; len(m.Answer) == 0 {
				t.Errorf("a waiting client got %v", m)
			}
		}
		for name, want := range cached {
			if hit := !c.query(newQuery(name, dns.TypeA)); hit != want || k.has(name+" A") != want {
				t.Errorf("%s: in the cache %v, in the kernel %v, want %v", name, hit, k.has(name+" A"), want)
			}
		}
		time.Sleep(600 * time.Millisecond)
		c.query(newQuery("target.", dns.TypeA))
		if n := f.count("target. A"); n != 2 || !k.has("target. A") {
			t.Errorf("%d upstream queries, want a second one whose answer is cached", n)
		}
	})
}

func TestExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
			time.Sleep(time.Second)
			return addressOf(t, 60)(ctx, m)
		}}
		r := newTestResolver(t, f)
		k, c := newFakeKernel(r), newClient(t, r, "10.0.0.1", UDP)
		c.Reinject = ReinjectUnavailable
		for range 2 {
			c.lookup("other.")
			c.lookup("target.")
		}
		c.Reinject = ReinjectNever
		r.Expire(isTarget)
		if k.has("target. A") || !k.has("other. A") {
			t.Errorf("the kernel has target: %v, other: %v", k.has("target. A"), k.has("other. A"))
		}

		if pending := c.query(newQuery("target.", dns.TypeA)); !pending {
			t.Error("the expired entry was served")
		}
		r.Expire(isTarget) // the response in flight may be outdated too
		<-c.answers
		f.down.Store(true)
		if m := c.lookup("target."); len(m.Answer) != 1 || ede(m) != int(dns.ExtendedErrorCodeStaleAnswer) || k.has("target. A") {
			t.Errorf("in the kernel: %v; want only a stale answer during an outage, got %v", k.has("target. A"), m)
		}
	})
}

func TestClientSubnetIsNotShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		subnet := func(scope uint8) []dns.EDNS0 {
			return []dns.EDNS0{&dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, SourceScope: scope, Address: net.IPv4(198, 51, 100, 0)}}
		}
		f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
			time.Sleep(time.Second)
			m.SetEdns0(1232, false).IsEdns0().Option = subnet(20)
			return addressOf(t, 60)(ctx, m)
		}}
		r := newTestResolver(t, f)
		k, c := newFakeKernel(r), newClient(t, r, "10.0.0.1", UDP)
		plain, scoped := newQuery("target.", dns.TypeA), newQuery("target.", dns.TypeA)
		scoped.IsEdns0().Option = subnet(0)

		if got := c.exchange(scoped).IsEdns0().Option; len(got) != 1 || got[0].String() != "198.51.100.0/24/20" {
			t.Errorf("options of the response: %v", got)
		}
		if string(f.last.Subnet) != "\x00\x01\x18\x00\xc6\x33\x64" || k.has("target. A") {
			t.Errorf("forwarded subnet %x; in the kernel: %v", f.last.Subnet, k.has("target. A"))
		}
		// Neither kind of query joins the other's flight or uses its answer.
		c.query(scoped)
		c.query(plain)
		c.query(scoped)
		time.Sleep(2 * time.Second)
		c.query(scoped)
		synctest.Wait()
		if n := f.total(); n != 5 {
			t.Errorf("%d upstream queries, want 5", n)
		}
	})
}
