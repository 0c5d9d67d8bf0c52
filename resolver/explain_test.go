package resolver

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/resolver/search"
)

func TestExplain(t *testing.T) {
	z := zone{
		"api.example.com.": "A", "db.svc.cluster.local.": "nothing", "bad.svc.cluster.local.": "fails",
	}
	tests := map[string]struct {
		name, client, namespace string
		source                  string
		steps                   string // names, their states and what follows
		answer                  string // the rcode and the last record
	}{
		"a pod's lookup": {
			name: "api.example.com", client: "10.0.0.1", source: "pod",
			steps: "api.example.com.shop.svc.cluster.local. NXDOMAIN NXDOMAIN not found; " +
				"api.example.com.svc.cluster.local. NXDOMAIN NXDOMAIN not found; " +
				"api.example.com.cluster.local. NXDOMAIN NXDOMAIN not found; " +
				"api.example.com.node.example. NXDOMAIN NXDOMAIN not found; " +
				"api.example.com. data NODATA the lookup ends here",
			answer: "NOERROR api.example.com. 300 IN A 192.0.2.1",
		},
		"a namespace's": {
			name: "bad.svc", namespace: "shop", source: "namespace",
			steps: "bad.svc.shop.svc.cluster.local. NXDOMAIN NXDOMAIN not found; " +
				"bad.svc.svc.cluster.local. NXDOMAIN NXDOMAIN not found; " +
				"bad.svc.cluster.local. failure failure glibc continues, musl stops; " +
				"bad.svc.node.example. NXDOMAIN NXDOMAIN not found; " +
				"bad.svc. NXDOMAIN NXDOMAIN not found",
			answer: "NXDOMAIN",
		},
		"an absolute name": {
			name: "api.example.com.", client: "10.0.0.1", source: "pod",
			steps:  "api.example.com. data NODATA the lookup ends here",
			answer: "NOERROR api.example.com. 300 IN A 192.0.2.1",
		},
		"a step of an unknown client": {
			name: "api.example.com.shop.svc.cluster.local", client: "10.9.9.9", source: "none",
			steps: "api.example.com.shop.svc.cluster.local. NXDOMAIN NXDOMAIN not found", answer: "NXDOMAIN",
		},
		"nowhere": {
			name: "a.b.c", client: "10.0.0.1", source: "pod",
			steps: "a.b.c.shop.svc.cluster.local. NXDOMAIN NXDOMAIN not found; " +
				"a.b.c.svc.cluster.local. NXDOMAIN NXDOMAIN not found; " +
				"a.b.c.cluster.local. NXDOMAIN NXDOMAIN not found; " +
				"a.b.c.node.example. NXDOMAIN NXDOMAIN not found; " +
				"a.b.c. NXDOMAIN NXDOMAIN not found",
			answer: "NXDOMAIN",
		},
		"no client": {
			name: "nowhere.example", source: "none",
			steps: "nowhere.example. NXDOMAIN NXDOMAIN not found", answer: "NXDOMAIN",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestResolver(t, &fakeForwarder{answer: z.answer(t)}, withSearch(t))
				client, _ := netip.ParseAddr(tt.client)
				for _, cached := range []bool{false, true} {
					x, err := r.Explain(t.Context(), tt.name, "a", client, tt.namespace)
					if err != nil {
						t.Fatal(err)
					}
					var steps []string
					for _, s := range x.Steps {
						line := s.Name
						for _, state := range s.States {
							line += " " + strings.Split(state.State, ":")[0]
							if state.Cached != cached {
								t.Errorf("%s %s: cached %v, want %v", s.Name, state.Type, state.Cached, cached)
							}
						}
						steps = append(steps, line+" "+s.Step)
					}
					if got := strings.Join(steps, "; "); got != tt.steps {
						t.Errorf("steps\n%s\nwant\n%s", got, tt.steps)
					}
					answer := x.Rcode
					if n := len(x.Answer); n > 0 {
						answer += " " + x.Answer[n-1]
					}
					if answer != tt.answer || x.Source != tt.source {
						t.Errorf("answer %q, list from %q; want %q, %q", answer, x.Source, tt.answer, tt.source)
					}
				}
			})
		})
	}
}

func TestExplainEnds(t *testing.T) {
	long := strings.Repeat("x", 60) + "." + strings.Repeat("y", 60) + "." + strings.Repeat("z", 40)
	for name, tt := range map[string]struct {
		zone         zone
		qname, qtype string
		ends         string // the last step and its verdict
	}{
		"no addresses at all":            {zone{"x.a.b.": "nothing"}, "x.a.b", "A", "x.a.b. glibc continues, musl stops"},
		"no such type":                   {zone{"x.a.b.": "MX"}, "x.a.b", "NS", "x.a.b. glibc continues, musl stops"},
		"AAAA by policy":                 {zone{"x.a.b.": "A"}, "x.a.b", "AAAA", "x.a.b. the lookup ends here"},
		"behind a name that is too long": {zone{long + ".corp.example.": "A"}, long, "A", long + ".corp.example. the lookup ends here"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestResolver(t, &fakeForwarder{answer: tt.zone.answer(t)}, withSearch(t, func(s *Search) {
					pod := search.Pod{Namespace: "shop", Searches: []string{strings.Repeat("d.", 60) + "example", "corp.example"}}
					s.Clients = map[netip.Addr]*search.List{testClient: s.Policy.ListOf(pod)}
				}), func(s *Settings) { s.AAAAZone = []byte("\x07cluster\x05local\x00") })
				x, err := r.Explain(t.Context(), tt.qname, tt.qtype, testClient, "")
				if err != nil {
					t.Fatal(err)
				}
				last := x.Steps[len(x.Steps)-1]
				if got := last.Name + " " + last.Step; got != tt.ends {
					t.Errorf("ends at %q, want %q", got, tt.ends)
				}
			})
		})
	}
}

// Meta types are rejected without an upstream query.
func TestExplainTypes(t *testing.T) {
	f := &fakeForwarder{answer: addressOf(t, 60)}
	r := newTestResolver(t, f, withSearch(t))
	for _, qtype := range []string{"ANY", "axfr", "IXFR", "OPT", "TSIG", "TKEY", "MAILA", "MAILB"} {
		if _, err := r.Explain(t.Context(), "a.example", qtype, netip.Addr{}, "shop"); err == nil {
			t.Errorf("%s: no error", qtype)
		}
	}
	if f.total() != 0 {
		t.Errorf("upstream queries: %v", f.queries)
	}
}

func TestExplainErrors(t *testing.T) {
	r := newTestResolver(t, &fakeForwarder{answer: addressOf(t, 60)}, withSearch(t))
	for name, args := range map[string][3]string{"no such type": {"a.example", "AX"}, "no name": {"a..example", "A"}, "no namespace": {"a.example", "A", "a.b"}} {
		if _, err := r.Explain(t.Context(), args[0], args[1], netip.Addr{}, args[2]); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
	plain := newTestResolver(t, &fakeForwarder{answer: addressOf(t, 60)})
	if _, err := plain.Explain(t.Context(), "a.example", dns.TypeToString[dns.TypeA], netip.Addr{}, ""); err == nil {
		t.Error("no error without search lists")
	}
}

func TestExplainCountsNothing(t *testing.T) {
	r := newTestResolver(t, &fakeForwarder{answer: addressOf(t, 0)}, withSearch(t))
	r.Observe(func(e Event) { t.Errorf("observed %+v", e) })
	if _, err := r.Explain(t.Context(), "a.example.", "A", netip.Addr{}, ""); err != nil {
		t.Fatal(err)
	}
	s := r.Stats()
	if s.Queries != [numTransports]uint64{} || s.Misses != 0 {
		t.Errorf("stats %+v", s)
	}
}

func TestExtendedErrorText(t *testing.T) {
	for want, e := range map[string]*dns.EDNS0_EDE{
		"3 Stale Answer": {InfoCode: dns.ExtendedErrorCodeStaleAnswer},
		"22 timed out":   {InfoCode: dns.ExtendedErrorCodeNoReachableAuthority, ExtraText: "timed out"},
		"65000":          {InfoCode: 65000},
	} {
		m := new(dns.Msg).SetEdns0(1232, false)
		m.IsEdns0().Option = []dns.EDNS0{e}
		if got := extendedError(m); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
