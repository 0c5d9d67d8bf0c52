package resolver

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

func TestObserve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
			if m.Question[0].Name == "bad.example." {
				return errors.New("no answer")
			}
			return zone{"good.example.": "A"}.answer(t)(ctx, m)
		}}
		r := newTestResolver(t, f)
		var got []string
		r.Observe(func(e Event) {
			got = append(got, fmt.Sprintf("%v %s %s %v %v %s", e.Client, dnswire.NameString(e.Name), dns.RcodeToString[int(e.Rcode)], e.Source, e.Latency, e.Error))
		})
		c := newClient(t, r, "10.0.0.1", UDP)
		for _, name := range []string{"Good.example.", "good.example.", "bad.example.", "bad.example.", "x.Cluster.local.", "x.example."} {
			c.lookup(name)
			synctest.Wait()
		}
		// Neither a health check nor a response that was not sent is observed.
		c.send(make([]byte, 12))
		c.Defer = func() Responder { return ResponderFunc(func(Result) bool { return false }) }
		c.query(newQuery("unsent.example.", dns.TypeA))
		time.Sleep(time.Second)
		synctest.Wait()
		// Nor is a hit that kube-dns has answered first.
		c.Held = ReinjectAfter
		c.Answered = func() bool { return true }
		c.query(newQuery("good.example.", dns.TypeA))
		want := []string{
			"10.0.0.1 Good.example. NOERROR upstream 10ms ",
			"10.0.0.1 good.example. NOERROR cache 0s ",
			"10.0.0.1 bad.example. SERVFAIL upstream 0s no answer",
			"10.0.0.1 bad.example. SERVFAIL upstream 0s no answer",
			"10.0.0.1 x.Cluster.local. NXDOMAIN upstream 10ms ",
			"10.0.0.1 x.example. NXDOMAIN upstream 10ms ",
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Error(diff)
		}
		if s := r.Stats(); s.Queries[UDP] != 8 || s.Misses != 5 || s.Hits != [NumHits]uint64{HitPositive: 2, HitFailure: 1} {
			t.Errorf("stats: %+v", s)
		}
	})
}
