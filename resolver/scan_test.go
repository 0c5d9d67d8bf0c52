package resolver

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
)

// suspendScan starts an invalidation and blocks it at the first name that it examines. finish lets
// it continue, and waits for it. The caller is in a synctest bubble, and has no query in flight.
func suspendScan(r *Resolver, match func(name string) bool) (finish func()) {
	resume := make(chan struct{})
	var scan sync.WaitGroup
	scan.Go(func() {
		r.Invalidate(func(name string) bool {
			<-resume
			return match(name)
		})
	})
	synctest.Wait()
	return func() {
		close(resume)
		scan.Wait()
	}
}

func TestQueriesDuringScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: addressOf(t, 60)}
		r := newTestResolver(t, f)
		k := newFakeKernel(r)
		c := newClient(t, r, "10.0.0.1", UDP)
		c.Reinject = ReinjectUnavailable
		c.lookup("target.")

		finish := suspendScan(r, isTarget) // in the cache, since the kernel is empty
		c.lookup("target.")
		if m := c.lookup("other."); len(m.Answer) != 1 {
			t.Errorf("a miss during the scan got %v", m)
		}
		finish()

		if k.has("target. A") {
			t.Error("a hit during the scan copied the invalidated answer to the kernel")
		}
		c.lookup("target.")
		c.lookup("other.")
		for question, want := range map[string]int{"target. A": 2, "other. A": 1} {
			if got := f.count(question); got != want {
				t.Errorf("%s: %d upstream queries, want %d", question, got, want)
			}
		}
		if !k.has("other. A") {
			t.Error("a hit after the scan did not put the answer in the kernel")
		}
	})
}

func TestStepDuringScanEndsWithItsCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		z := zone{}
		r := newTestResolver(t, &fakeForwarder{answer: z.answer(t)}, withCuts)
		c := newClient(t, r, "10.0.0.1", UDP)
		c.lookup(otherStep)
		z[cut] = "nothing"
		z[step] = "A"

		finish := suspendScan(r, func(name string) bool { return dnswire.NameString([]byte(name)) == cut })
		c.lookup(step)
		finish()

		if m := c.lookup(step); len(m.Answer) != 1 {
			t.Errorf("after the invalidation of its cut, the name got %s", short(m))
		}
	})
}

// BenchmarkMissDuringScan times the invalidation of a full cache. It also reports the slowest miss
// during an invalidation, as a median.
func BenchmarkMissDuringScan(b *testing.B) {
	const entries = 69_000
	store, err := cache.New(32 << 20)
	if err != nil {
		b.Fatal(err)
	}
	r := newTestResolver(b, &fakeForwarder{answer: addressOf(b, 3600)})
	r.cache = store
	c := newClient(b, r, "10.0.0.1", UDP)
	for i := range entries {
		c.lookup(fmt.Sprintf("service-%d.default.svc.cluster.local.", i))
	}
	// Like the match for a changed Service, this one parses each name.
	match := func(name string) bool {
		text, _, _ := dns.UnpackDomainName([]byte(name), 0)
		return text == "changed.default.svc.cluster.local."
	}
	key := cache.AppendKey(nil, []byte("\x04miss\x00"), dnswire.TypeA, dnswire.ClassIN, false, false)
	var waits []time.Duration
	for b.Loop() {
		done := make(chan int, 1)
		go func() { done <- r.Invalidate(match) }()
		var slowest time.Duration
		for len(done) == 0 {
			start := time.Now()
			store.Remove(key)
			c.lookup("miss.")
			slowest = max(slowest, time.Since(start))
		}
		waits = append(waits, slowest)
	}
	slices.Sort(waits)
	b.ReportMetric(float64(waits[len(waits)/2]), "ns/slowest-miss")
}
