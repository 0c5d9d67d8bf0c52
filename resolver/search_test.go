package resolver

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/resolver/search"
)

// zone holds test data by name: "A", "AAAA", "A AAAA", "nothing" (NODATA), "fails"
// (SERVFAIL), or "A, NXDOMAIN for AAAA" (RFC 4074 section 4.2).
type zone map[string]string

// answer answers from the zone, after a round trip of 10 ms.
func (z zone) answer(t testing.TB) func(context.Context, *dns.Msg) error {
	return func(_ context.Context, m *dns.Msg) error {
		time.Sleep(10 * time.Millisecond)
		q := m.Question[0]
		has, ok := z[q.Name]
		has, broken := strings.CutSuffix(has, ", NXDOMAIN for AAAA")
		switch {
		case has == "fails":
			m.Rcode = dns.RcodeServerFailure
			return nil
		case has == "truncated NXDOMAIN":
			m.Rcode = dns.RcodeNameError
			m.Truncated = true
		case !ok, broken && q.Qtype == dns.TypeAAAA:
			m.Rcode = dns.RcodeNameError
		case slices.Contains(strings.Fields(has), dns.TypeToString[q.Qtype]):
			m.Answer = []dns.RR{rr(t, "%s 300 IN %s %s", q.Name, dns.TypeToString[q.Qtype], map[uint16]string{dns.TypeA: "192.0.2.1", dns.TypeAAAA: "2001:db8::1"}[q.Qtype])}
			return nil
		}
		soa := "."
		if strings.HasSuffix(q.Name, "cluster.local.") {
			soa = "cluster.local."
		}
		m.Ns = []dns.RR{rr(t, "%s 30 IN SOA ns.dns. hostmaster. 1 7200 1800 86400 30", soa)}
		return nil
	}
}

// testClient is a pod in the namespace shop.
var testClient = netip.MustParseAddr("10.0.0.1")

// withSearch configures search lists, with the node domain node.example.
func withSearch(t testing.TB, change ...func(*Search)) func(*Settings) {
	s := &Search{Policy: searchPolicy(t)}
	for _, c := range change {
		c(s)
	}
	if s.Clients == nil {
		s.Clients = map[netip.Addr]*search.List{testClient: s.Policy.ListOf(search.Pod{Namespace: "shop"})}
	}
	return func(set *Settings) { set.Search = s }
}

func searchPolicy(t testing.TB) *search.Policy {
	p, err := search.New(search.Config{ClusterDomain: "cluster.local", Domains: []string{"node.example"}, NDots: 5})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// short formats the rcode and the answer section on one line.
func short(m *dns.Msg) string {
	out := []string{dns.RcodeToString[m.Rcode]}
	for _, r := range m.Answer {
		f := strings.Fields(r.String())
		out = append(out, f[0]+" "+f[3]+" "+f[4])
	}
	return strings.Join(out, " | ")
}

// newNegativeHit returns a function that resolves a cached search step, the most common query.
func newNegativeHit(t testing.TB) (once func()) {
	r := newTestResolver(t, &fakeForwarder{answer: zone{}.answer(t)}, withSearch(t))
	c := newClient(t, r, "10.0.0.1", UDP)
	const name = "api.example.com.shop.svc.cluster.local."
	c.lookup(name)
	packed, err := newQuery(name, dns.TypeA).Pack()
	if err != nil {
		t.Fatal(err)
	}
	r.Observe(func(Event) {})
	c.Msg, c.Reinject = packed, ReinjectUnavailable
	buf := make([]byte, 0, 1500)
	return func() {
		if res := r.Resolve(&c.Request, buf); res.Rcode != dns.RcodeNameError {
			t.Fatal("no hit")
		}
	}
}

func TestNegativeHitAllocatesNothing(t *testing.T) {
	if n := testing.AllocsPerRun(100, newNegativeHit(t)); n != 0 && !raceEnabled {
		t.Errorf("%v allocations per hit, want 0", n)
	}
}

func BenchmarkNegativeHit(b *testing.B) {
	once := newNegativeHit(b)
	b.ReportAllocs()
	for b.Loop() {
		once()
	}
}
