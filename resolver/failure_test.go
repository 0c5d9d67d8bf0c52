package resolver

import (
	"cmp"
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// result waits for the end of one query and describes it.
func (c *client) result() string {
	select {
	case reason := <-c.reinjected:
		return "reinject " + reason.String()
	case m := <-c.answers:
		if code := ede(m); code == int(dns.ExtendedErrorCodeStaleAnswer) || code == int(dns.ExtendedErrorCodeStaleNXDOMAINAnswer) {
			return "stale " + dns.RcodeToString[m.Rcode]
		}
		return dns.RcodeToString[m.Rcode]
	}
}

func TestQueryEndsInOneWay(t *testing.T) {
	type fault func(*fakeForwarder, *client)
	rcode := func(rcode int) fault {
		return func(f *fakeForwarder, _ *client) {
			f.answer = func(_ context.Context, m *dns.Msg) error { m.Rcode = rcode; return nil }
		}
	}
	after := func(d time.Duration, err error, down bool) fault {
		return func(f *fakeForwarder, c *client) {
			f.answer = func(ctx context.Context, m *dns.Msg) error {
				time.Sleep(d)
				f.down.Store(down)
				return cmp.Or(err, addressOf(c.t, 60)(ctx, m))
			}
		}
	}
	timeout := &upstream.Error{Reason: upstream.Timeout}
	faults := map[string]fault{
		"SERVFAIL":  rcode(dns.RcodeServerFailure),
		"REFUSED":   rcode(dns.RcodeRefused),
		"slow":      after(900*time.Millisecond, nil, false),
		"very slow": after(4*time.Second, nil, false),
		"timeout":   after(5*time.Second, timeout, false),
		"no socket": after(0, &upstream.Error{Reason: upstream.Local}, false),
		"rejected":  after(0, &upstream.Error{Reason: upstream.Network}, false),
		"invalid":   after(0, &upstream.Error{Reason: upstream.Truncated}, false),
		"truncated": func(f *fakeForwarder, c *client) { f.answer = truncatedAddress(c.t, 60) },
		"oversized": func(f *fakeForwarder, c *client) {
			f.marks.Transport = upstream.TCP
			f.answer = truncatedAddress(c.t, 60)
		},
		"cached timeout": func(f *fakeForwarder, c *client) {
			after(0, timeout, false)(f, c)
			for range 2 {
				newClient(c.t, c.r, "10.0.0.2", UDP).lookup("new.example.")
			}
		},
		"cut off": func(f *fakeForwarder, c *client) {
			after(4*time.Second, nil, false)(f, c)
			time.AfterFunc(time.Second, c.r.ReinjectPending)
		},
		"failed open":    func(f *fakeForwarder, _ *client) { f.marks.Fallback = true; rcode(dns.RcodeNameError)(f, nil) },
		"becomes down":   after(time.Second, timeout, true),
		"down":           func(f *fakeForwarder, c *client) { after(time.Second, timeout, true)(f, c); f.down.Store(true) },
		"cache only":     func(_ *fakeForwarder, c *client) { c.CacheOnly = true },
		"recheck fails":  rechecking(false),
		"recheck passes": rechecking(true),
		"shut down":      func(_ *fakeForwarder, c *client) { _ = c.r.Shutdown(c.t.Context()) },
		"aborted":        func(f *fakeForwarder, c *client) { f.answer = hang; time.AfterFunc(time.Second, c.r.FailPending) },
		"overload": func(f *fakeForwarder, c *client) {
			f.answer = hang
			newClient(c.t, c.r, "10.0.0.2", UDP).query(newQuery("other.", dns.TypeA))
		},
	}
	const (
		socket, packet, acl             = ReinjectNever, ReinjectUnavailable, ReinjectRefused
		uncached, expired, absent, stub = "new.example.", "old.example.", "absent.example.", "a.stub.example."
	)
	for _, tt := range []struct {
		fault, name string
		policy      ReinjectPolicy
		want        string
		forwarded   int
	}{
		{"SERVFAIL", uncached, acl, "SERVFAIL 0s", 1},
		{"SERVFAIL", expired, packet, "stale NOERROR 0s", 1},
		{"SERVFAIL", absent, packet, "stale NXDOMAIN 0s", 1},
		{"REFUSED", uncached, packet, "REFUSED 0s", 1},
		{"REFUSED", expired, packet, "stale NOERROR 0s", 1},
		{"REFUSED", uncached, acl, "reinject refused 0s", 1},
		{"REFUSED", stub, acl, "SERVFAIL 0s", 1},
		{"slow", absent, packet, "NOERROR 900ms", 1},
		{"very slow", uncached, packet, "NOERROR 4s", 1},
		{"timeout", uncached, packet, "reinject upstream_unusable 5s", 1},
		{"timeout", uncached, socket, "SERVFAIL 5s", 1},
		{"timeout", stub, packet, "SERVFAIL 5s", 1},
		{"invalid", uncached, packet, "reinject upstream_unusable 0s", 1},
		{"truncated", expired, packet, "reinject upstream_unusable 0s", 1},
		{"truncated", stub, packet, "NOERROR 0s", 1},
		{"truncated", uncached, socket, "NOERROR 0s", 1},
		{"oversized", uncached, packet, "NOERROR 0s", 1},
		{"oversized", expired, packet, "NOERROR 0s", 1},
		{"cached timeout", uncached, packet, "reinject upstream_unusable 0s", 0},
		{"cached timeout", uncached, socket, "SERVFAIL 0s", 0},
		{"timeout", expired, packet, "stale NOERROR 1.2s", 1},
		{"rejected", uncached, packet, "reinject upstream_unusable 0s", 1},
		{"rejected", uncached, socket, "SERVFAIL 0s", 1},
		{"cut off", uncached, packet, "reinject upstream_unusable 1s", 1},
		{"cut off", uncached, socket, "NOERROR 4s", 1},
		{"cut off", stub, packet, "NOERROR 4s", 1},
		{"failed open", stub, socket, "NXDOMAIN 0s", 1},
		{"failed open", expired, socket, "stale NOERROR 0s", 1},
		{"becomes down", uncached, packet, "reinject upstream_unusable 1s", 1},
		{"down", expired, packet, "stale NOERROR 0s", 0},
		{"down", absent, socket, "stale NXDOMAIN 0s", 0},
		{"down", uncached, packet, "reinject upstream_unusable 0s", 0},
		{"down", uncached, socket, "SERVFAIL 1s", 1},
		{"down", stub, packet, "reinject upstream_unusable 0s", 0},
		{"down", stub, socket, "SERVFAIL 1s", 1},
		{"cache only", expired, packet, "stale NOERROR 0s", 0},
		{"cache only", uncached, packet, "reinject cache_only 0s", 0},
		{"cache only", uncached, socket, "SERVFAIL 0s", 0},
		{"cache only", stub, packet, "reinject cache_only 0s", 0},
		{"recheck fails", expired, socket, "stale NOERROR 0s", 0},
		{"recheck fails", uncached, socket, "SERVFAIL 600ms", 0},
		{"recheck passes", uncached, socket, "NOERROR 600ms", 1},
		{"overload", expired, packet, "reinject overload 0s", 0},
		{"overload", expired, socket, "stale NOERROR 0s", 0},
		{"overload", stub, packet, "SERVFAIL 0s", 0},
		{"no socket", uncached, packet, "reinject overload 0s", 1},
		{"no socket", uncached, socket, "SERVFAIL 0s", 1},
		{"shut down", uncached, packet, "reinject shutdown 0s", 0},
		{"aborted", expired, packet, "reinject shutdown 1s", 1},
		{"aborted", uncached, socket, "SERVFAIL 1s", 1},
	} {
		t.Run(fmt.Sprintf("%s/%s/policy %d", tt.fault, tt.name, tt.policy), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeForwarder{answer: zone{expired: "A", "fresh.example.": "A"}.answer(t)}
				c := newClient(t, newTestResolver(t, f, func(s *Settings) { s.Limits.InFlight = 1 }), "10.0.0.1", UDP)
				c.Reinject = tt.policy
				c.lookup(expired)
				c.lookup(absent)
				time.Sleep(301 * time.Second)
				c.lookup("fresh.example.")

				faults[tt.fault](f, c)
				start, before := time.Now(), f.count(tt.name+" A")
				c.query(newQuery(tt.name, dns.TypeA))
				if got := fmt.Sprint(c.result(), " ", time.Since(start)); got != tt.want {
					t.Errorf("got %q, want %q", got, tt.want)
				}
				if c.query(newQuery("fresh.example.", dns.TypeA)); c.result() != "NOERROR" {
					t.Error("another name is affected")
				}
				time.Sleep(time.Minute)
				if extra, n := len(c.answers)+len(c.reinjected), f.count(tt.name+" A")-before; extra != 0 || n != tt.forwarded {
					t.Errorf("%d extra results and %d upstream queries, want 0 and %d", extra, n, tt.forwarded)
				}
			})
		})
	}
}

// A throttled client queries a name first. Its upstream query hangs or fails because of its limits.
func TestThrottledClientIsIsolated(t *testing.T) {
	type answer = func(context.Context, *dns.Msg) error
	for name, tt := range map[string]struct {
		first, second answer
		want          string
	}{
		"delayed":          {hang, addressOf(t, 60), "NOERROR"},
		"failed":           {servfail, addressOf(t, 60), "NOERROR"},
		"fails for anyone": {servfail, servfail, "SERVFAIL"},
	} {
		for _, qname := range []string{"new.example.", "expired.example."} {
			t.Run(name+"/"+qname, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f := &fakeForwarder{answer: addressOf(t, 60), limit: 1}
					r := newTestResolver(t, f)
					throttled, other := newClient(t, r, "10.0.0.1", UDP), newClient(t, r, "10.0.0.2", UDP)
					other.lookup("expired.example.")
					time.Sleep(time.Minute)
					queryTwice := func(c *client, name string, a answer) {
						synctest.Wait()
						f.answer = a
						before := f.total()
						for range 2 {
							c.query(newQuery(name, dns.TypeA))
							synctest.Wait()
						}
						if n := f.total() - before; n != 1 {
							t.Fatalf("%v caused %d upstream queries for %s, want 1", c.Client, n, name)
						}
					}
					queryTwice(throttled, "slow.example.", hang)
					queryTwice(throttled, qname, tt.first)
					queryTwice(other, qname, tt.second)
					want := tt.want
					if want == "SERVFAIL" && qname == "expired.example." {
						want = "stale NOERROR"
					}
					if got := other.result(); got != want {
						t.Errorf("got %s, want %s", got, want)
					}
				})
			})
		}
	}
}

func TestOutageIsNotCached(t *testing.T) {
	f := &fakeForwarder{answer: func(context.Context, *dns.Msg) error { return &upstream.Error{Reason: upstream.Timeout} }}
	f.down.Store(true)
	c := newClient(t, newTestResolver(t, f), "10.0.0.1", UDP)
	c.lookup("a.example.")
	f.answer = addressOf(t, 60)
	f.down.Store(false)
	if m := c.lookup("a.example."); len(m.Answer) != 1 {
		t.Errorf("after recovery: %v", m)
	}
}

// rechecking makes a client CacheOnly while a working upstream is still considered down.
func rechecking(allowed bool) func(*fakeForwarder, *client) {
	return func(f *fakeForwarder, c *client) {
		f.answer = addressOf(c.t, 100)
		f.down.Store(true)
		c.CacheOnly = true
		c.Recheck = func(done func(bool)) {
			time.AfterFunc(600*time.Millisecond, func() { done(allowed) })
		}
	}
}

func TestCacheOnlyDoesNotPrefetch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: addressOf(t, 100)}
		c := newClient(t, newTestResolver(t, f), "10.0.0.1", UDP)
		for range 100 {
			c.lookup("a.example.")
			c.CacheOnly = true
			time.Sleep(time.Second)
		}
		if n := f.total(); n != 1 {
			t.Errorf("%d upstream queries, want 1", n)
		}
	})
}

// The upstream loses the first query, and its client repeats it.
func TestRetransmissionIsNotAbsorbed(t *testing.T) {
	for client, timeout := range map[string]time.Duration{"glibc with timeout:1": time.Second, "musl": 2500 * time.Millisecond, "glibc": 4999 * time.Millisecond} {
		t.Run(client, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeForwarder{answer: hang}
				c := newClient(t, newTestResolver(t, f), "10.0.0.1", UDP)
				c.query(newQuery("a.example.", dns.TypeA))
				time.Sleep(timeout)
				for range 10 {
					c.query(newQuery("a.example.", dns.TypeA))
				}
				if synctest.Wait(); f.total() != 2 {
					t.Errorf("%d upstream queries, want 2", f.total())
				}
			})
		})
	}
}

// A failure that chance may have caused must not answer the client's second attempt.
func TestUnconfirmedFailureIsCachedWhenItRecurs(t *testing.T) {
	for name, f := range map[string]*fakeForwarder{
		"timeout":  {answer: func(context.Context, *dns.Msg) error { return &upstream.Error{Reason: upstream.Timeout} }},
		"SERVFAIL": {answer: servfail, marks: upstream.Response{Unconfirmed: true}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newClient(t, newTestResolver(t, f), "10.0.0.1", UDP)
				for round := 1; round <= 2; round++ {
					for range 10 {
						c.lookup("a.example.")
					}
					if f.total() != 2*round {
						t.Errorf("%d upstream queries, want %d", f.total(), 2*round)
					}
					time.Sleep(time.Minute)
				}
			})
		})
	}
}

func TestTransportsShareOnlyAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := new(fakeForwarder)
		r := newTestResolver(t, f)
		udp, tcp := newClient(t, r, "10.0.0.1", UDP), newClient(t, r, "10.0.0.2", TCP)
		for _, tt := range []struct {
			name   string
			answer func(context.Context, *dns.Msg) error
			want   int
		}{{"answered.", addressOf(t, 60), 1}, {"failing.", servfail, 2}, {"pending.", hang, 2}} {
			f.answer = tt.answer
			for _, c := range []*client{udp, tcp, udp, tcp} {
				c.query(newQuery(tt.name, dns.TypeA))
				synctest.Wait()
			}
			if got := f.count(tt.name + " A"); got != tt.want || f.last.TCP != (tt.want == 2) {
				t.Errorf("%s: %d upstream queries, want %d; the last was %+v", tt.name, got, tt.want, f.last)
			}
		}
	})
}

func TestResponsesThatAreNotCached(t *testing.T) {
	for _, truncated := range []bool{true, false} {
		f := &fakeForwarder{marks: upstream.Response{Fallback: !truncated}, answer: func(ctx context.Context, m *dns.Msg) error {
			m.Truncated = truncated
			return addressOf(t, 60)(ctx, m)
		}}
		r := newTestResolver(t, f)
		kernel, c := newFakeKernel(r), newClient(t, r, "10.0.0.1", UDP)
		if m := c.lookup("a.example."); m.Truncated != truncated || len(m.Answer) != 1 || m.Answer[0].Header().Ttl < 59 {
			t.Errorf("the response was changed: %v", m)
		}
		if c.lookup("a.example."); f.total() != 2 || kernel.has("a.example. A") {
			t.Errorf("truncated %v: the response was cached", truncated)
		}
	}
}

// After a failed refresh, the stale timer is shorter than the time that CoreDNS may need for
// 64 KiB.
func TestOversizedResponseRemovesTheAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const name = "a.example."
		f := &fakeForwarder{answer: addressOf(t, 60), marks: upstream.Response{Transport: upstream.TCP}}
		c := newClient(t, newTestResolver(t, f), "10.0.0.1", TCP)
		c.lookup(name)
		time.Sleep(time.Minute)
		f.answer = servfail
		c.lookup(name)
		time.Sleep(time.Minute)

		f.answer = func(ctx context.Context, m *dns.Msg) error {
			time.Sleep(2 * staleAfterFailure)
			return truncatedAddress(t, 60)(ctx, m)
		}
		c.lookup(name) // gets the stale answer, and starts the refresh
		time.Sleep(time.Second)
		if m := c.lookup(name); !m.Truncated || len(m.Answer) != 1 {
			t.Errorf("want the truncated response, got %v", m)
		}
	})
}

// A block is an answer, so it ends the stale one. A bare REFUSED may be an overload.
func TestBlockRemovesTheAnswer(t *testing.T) {
	for block, want := range map[uint16][2]string{0: {"stale NOERROR", "stale NOERROR"}, dns.ExtendedErrorCodeBlocked: {"REFUSED", "SERVFAIL"}} {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeForwarder{answer: addressOf(t, 60)}
			c := newClient(t, newTestResolver(t, f), "10.0.0.1", UDP)
			c.lookup("bad.example.")
			var got [2]string
			for i, rcode := range []int{dns.RcodeRefused, dns.RcodeServerFailure} {
				time.Sleep(time.Minute)
				f.answer = func(_ context.Context, m *dns.Msg) error { m.Rcode = rcode; return nil }
				f.marks.Block = [2]uint16{block}[i]
				c.query(newQuery("bad.example.", dns.TypeA))
				got[i] = c.result()
			}
			if got != want {
				t.Errorf("extended error %d: got %q, want %q", block, got, want)
			}
		})
	}
}

// The extended error tells a client that a policy has refused the name (RFC 8914).
func TestBlockKeepsItsExtendedError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: servfail, marks: upstream.Response{Block: dns.ExtendedErrorCodeFiltered}}
		c := newClient(t, newTestResolver(t, f), "10.0.0.1", UDP)
		for _, source := range []string{"upstream", "cache"} {
			if m := c.lookup("bad.example."); ede(m) != int(dns.ExtendedErrorCodeFiltered) || f.total() != 1 {
				t.Errorf("from the %s, after %d upstream queries: want the extended error Filtered, got %v", source, f.total(), m)
			}
		}
	})
}

// The end of an outage drops the cached failures, but not their backoff. The differential test's
// bound after CoreDNS has synced depends on that.
func TestQueryFailsJustAfterRecovery(t *testing.T) {
	for name, tt := range map[string]struct{ failsAfter, staleFor time.Duration }{
		"before the recovery": {0, 0},
		"after the recovery":  {2 * time.Second, 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, f, c := withOldAnswer(t, time.Minute)
				r.SetOutage(true)
				f.answer = servfail
				for range 3 { // the backoff grows
					c.lookup("a.example.")
					time.Sleep(5 * time.Second)
				}
				f.answer = func(ctx context.Context, m *dns.Msg) error {
					time.Sleep(tt.failsAfter)
					return servfail(ctx, m)
				}
				c.query(newQuery("a.example.", dns.TypeA))
				time.Sleep(time.Second)
				r.SetOutage(false)
				time.Sleep(time.Second)
				synctest.Wait()
				c.result()

				f.answer = addressOf(t, 30)
				start := time.Now()
				for ede(c.lookup("a.example.")) == int(dns.ExtendedErrorCodeStaleAnswer) && time.Since(start) < time.Minute {
					time.Sleep(100 * time.Millisecond)
				}
				if got := time.Since(start); got != tt.staleFor {
					t.Errorf("the answer was stale for another %v, want %v", got, tt.staleFor)
				}
			})
		})
	}
}
