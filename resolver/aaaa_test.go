package resolver

import (
	"testing"
	"testing/synctest"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// AAAA queries outside the cluster domain get NODATA without an upstream query.
func TestNoAAAA(t *testing.T) {
	cluster, err := dnswire.ParseName("cluster.local")
	if err != nil {
		t.Fatal(err)
	}
	z := zone{"www.example.com.": "A AAAA", "web.shop.svc.cluster.local.": "A AAAA"}
	tests := map[string]struct {
		name      string
		qtype     uint16
		do        bool
		rcode     int
		answer    int
		forwarded int
	}{
		"outside":              {name: "www.example.com.", qtype: dns.TypeAAAA},
		"outside, nonexistent": {name: "nowhere.example.", qtype: dns.TypeAAAA},
		"its A":                {name: "www.example.com.", qtype: dns.TypeA, answer: 1, forwarded: 1},
		"in the cluster":       {name: "web.shop.svc.cluster.local.", qtype: dns.TypeAAAA, answer: 1, forwarded: 1},
		"a validating client":  {name: "www.example.com.", qtype: dns.TypeAAAA, do: true, answer: 1, forwarded: 1},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeForwarder{answer: z.answer(t)}
				r := newTestResolver(t, f, withSearch(t), func(s *Settings) { s.AAAAZone = cluster })
				c := newClient(t, r, "10.0.0.1", UDP)
				for range 2 {
					m := newQuery(tt.name, tt.qtype)
					m.IsEdns0().SetDo(tt.do)
					c.query(m)
					a := <-c.answers
					if a.Rcode != tt.rcode || len(a.Answer) != tt.answer {
						t.Errorf("got %v", a)
					}
					if tt.answer == 0 && (len(a.Ns) != 1 || a.Ns[0].Header().Rrtype != dns.TypeSOA || a.Ns[0].Header().Ttl != 300) {
						t.Errorf("authority %v, want an SOA record", a.Ns)
					}
				}
				if n := f.total(); n != tt.forwarded {
					t.Errorf("%d upstream queries, want %d", n, tt.forwarded)
				}
			})
		})
	}
}
