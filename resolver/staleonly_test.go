package resolver

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
)

func TestStaleOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: addressOf(t, 600)}
		r := newTestResolver(t, f)
		kernel, c := newFakeKernel(r), newClient(t, r, "10.0.0.1", UDP)
		c.Reinject = ReinjectUnavailable
		c.lookup("known.example.")
		c.lookup("known.example.")
		if !kernel.has("known.example. A") {
			t.Fatal("the kernel has no copy")
		}

		f.answer = func(_ context.Context, m *dns.Msg) error {
			time.Sleep(100 * time.Millisecond)
			m.Answer = []dns.RR{rr(t, "%s 600 IN A 192.0.2.2", m.Question[0].Name)}
			return nil
		}
		c.query(newQuery("pending.example.", dns.TypeA))
		s := *r.settings.Load()
		s.StaleOnly = true
		if err := r.Use(s); err != nil {
			t.Fatal(err)
		}
		<-c.answers
		for _, name := range []string{"known.example.", "new.example."} {
			if got := dns.Field(c.lookup(name).Answer[0], 1); got != "192.0.2.2" || kernel.has(name+" A") {
				t.Errorf("%s = %s, in the kernel: %v; want the upstream's answer and no copy", name, got, kernel.has(name+" A"))
			}
		}

		f.down.Store(true)
		if m := c.lookup("known.example."); dns.Field(m.Answer[0], 1) != "192.0.2.1" || ede(m) != int(dns.ExtendedErrorCodeStaleAnswer) {
			t.Errorf("want the earlier address as a stale answer, got %v", m)
		}
		for _, name := range []string{"pending.example.", "new.example."} {
			c.query(newQuery(name, dns.TypeA))
			if got, want := c.result(), "reinject "+ReasonUnusable.String(); got != want {
				t.Errorf("%s: got %s, want %s", name, got, want)
			}
		}
	})
}
