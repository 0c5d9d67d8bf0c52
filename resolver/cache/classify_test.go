package cache

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// response describes a message. The question defaults to www.example A.
type response struct {
	qname      string
	qtype      uint16
	rcode      int
	aa, tc     bool
	an, ns, ar []string
}

func (r response) msg(t *testing.T) *dns.Msg {
	t.Helper()
	m := new(dns.Msg).SetQuestion(cmp.Or(r.qname, "www.example."), cmp.Or(r.qtype, dns.TypeA))
	m.Response = true
	m.Rcode = r.rcode
	m.Authoritative = r.aa
	m.Truncated = r.tc
	for section, records := range map[*[]dns.RR][]string{&m.Answer: r.an, &m.Ns: r.ns, &m.Extra: r.ar} {
		for _, text := range records {
			rr, err := dns.NewRR(text)
			if err != nil {
				t.Fatal(err)
			}
			*section = append(*section, rr)
		}
	}
	return m
}

func TestClassify(t *testing.T) {
	const (
		nxdomain = dns.RcodeNameError
		soa      = "example. 900 SOA ns.example. host.example. 1 7200 3600 86400 300"
		ns1      = "example. 3600 NS ns1.example."
		ns2      = "example. 3600 NS ns2.example."
		glue     = "ns1.example. 3600 A 192.0.2.53"
		a        = "www.example. 60 A 192.0.2.1"
	)
	chain := func(n int) []string { // www -> c1 -> c2 ... -> cn
		var c []string
		from := "www"
		for i := range n {
			to := fmt.Sprintf("c%d", i+1)
			c = append(c, fmt.Sprintf("%s.example. 60 CNAME %s.example.", from, to))
			from = to
		}
		return c
	}
	type result struct {
		class class
		ttl   time.Duration // seconds
	}
	negative := func(ttl time.Duration) result { return result{classNegative, ttl} }
	positive := func(ttl time.Duration) result { return result{classPositive, ttl} }
	noSOA, invalid, unusable := result{classNoSOA, 5}, result{class: classInvalid}, result{class: classUnusable}

	tests := []struct {
		name string
		r    response
		want result
	}{
		// Positive answers.
		{"A", response{an: []string{a}}, positive(60)},
		{"two A, other case", response{an: []string{"WWW.example. 60 A 192.0.2.1", "www.EXAMPLE. 50 A 192.0.2.2"}}, positive(50)},
		{"smallest TTL in the authority section", response{an: []string{a}, ns: []string{"example. 5 NS ns."}}, positive(5)},
		{"smallest TTL in the additional section", response{an: []string{a}, ar: []string{"ns. 6 A 192.0.2.1"}}, positive(6)},
		{"TTL 0", response{an: []string{"www.example. 0 A 192.0.2.1"}}, positive(0)},
		{"greatest TTL", response{an: []string{"www.example. 2147483647 A 192.0.2.1"}}, positive(3600)},
		{"TTL with the top bit", response{an: []string{"www.example. 2147483648 A 192.0.2.1"}}, positive(0)},
		{"ANY", response{qtype: dns.TypeANY, an: []string{"www.example. 60 TXT x"}}, positive(60)},
		{"ANY with a CNAME", response{qtype: dns.TypeANY, an: chain(1)}, positive(60)},
		{"CNAME query", response{qtype: dns.TypeCNAME, an: chain(1)}, positive(60)},
		{"SOA at the root", response{qname: ".", qtype: dns.TypeSOA, an: []string{". 60 SOA a. b. 1 2 3 4 5"}}, positive(60)},
		{"with an SOA in the authority section", response{an: []string{a}, ns: []string{soa}}, positive(60)},
		{"truncated", response{tc: true, an: []string{a}}, unusable},

		// Chains.
		{"chain", response{an: append(chain(3), "c3.example. 30 A 192.0.2.1")}, positive(30)},
		{"chain after its end", response{an: append([]string{"c3.example. 30 A 192.0.2.1"}, chain(3)...)}, positive(30)},
		{"chain backwards", response{an: append([]string{"c3.example. 30 A 192.0.2.1"}, reversed(chain(3))...)}, positive(30)},
		{"chain of 16", response{an: append(chain(16), "c16.example. 30 A 192.0.2.1")}, positive(30)},
		{"chain of 16, backwards", response{an: append(reversed(chain(16)), "c16.example. 30 A 192.0.2.1")}, positive(30)},
		{"chain of 17", response{an: append(chain(17), "c17.example. 30 A 192.0.2.1")}, invalid},
		{"chain with a doubled CNAME", response{an: append(append(chain(1), chain(1)...), "c1.example. 30 A 192.0.2.1")}, positive(30)},
		{
			"the first of two CNAMEs of a name counts", // RFC 2181 section 10.1 forbids the second
			response{an: []string{chain(1)[0], "www.example. 60 CNAME other.example.", "c1.example. 30 A 192.0.2.1"}}, positive(30),
		},
		{"unrelated CNAMEs", response{an: append([]string{"x.example. 60 CNAME www.example.", "y.example. 60 CNAME z.example."}, a)}, positive(60)},
		{"CNAME by DNAME", response{
			qname: "www.old.example.",
			an:    []string{"old.example. 60 DNAME example.", "www.old.example. 60 CNAME www.example.", a},
		}, positive(60)},
		{"loop of one", response{an: []string{"www.example. 60 CNAME www.example."}, ns: []string{soa}}, invalid},
		{"loop of three", response{an: append(chain(2), "c2.example. 60 CNAME www.example."), ns: []string{soa}}, invalid},
		{"loop after the qname", response{an: append(chain(2), "c2.example. 60 CNAME c1.example."), ns: []string{soa}}, invalid},
		{"loop, NXDOMAIN", response{rcode: nxdomain, an: []string{"www.example. 60 CNAME WWW.example."}, ns: []string{soa}}, invalid},
		{"data beside a CNAME", response{an: append(chain(1), a), ns: []string{soa}}, negative(60)},
		{"data of another name", response{an: []string{"other.example. 60 A 192.0.2.1"}}, noSOA},
		{"data after a gap in the chain", response{an: []string{chain(2)[1], "c2.example. 60 A 192.0.2.1"}}, noSOA},
		{"data of another type", response{an: []string{"www.example. 60 TXT x"}}, noSOA},
		{"data in the additional section", response{ar: []string{a}}, noSOA},
		{"CNAME in the authority section", response{ns: chain(1), an: []string{"c1.example. 60 A 192.0.2.1"}}, noSOA},

		// NXDOMAIN, RFC 2308 section 2.1.
		{"NXDOMAIN type 1", response{rcode: nxdomain, ns: []string{soa, ns1, ns2}, ar: []string{glue}}, negative(300)},
		{"NXDOMAIN type 2", response{rcode: nxdomain, ns: []string{soa}}, negative(300)},
		{"NXDOMAIN type 3", response{rcode: nxdomain}, noSOA},
		{"NXDOMAIN type 4", response{rcode: nxdomain, ns: []string{ns1, ns2}, ar: []string{glue}}, noSOA},
		{"NXDOMAIN after a CNAME, type 1", response{rcode: nxdomain, an: chain(1), ns: []string{soa, ns1}}, negative(60)},
		{"NXDOMAIN after a CNAME, type 2", response{rcode: nxdomain, an: chain(1), ns: []string{soa}}, negative(60)},
		{"NXDOMAIN after a CNAME, type 3", response{rcode: nxdomain, an: chain(1)}, noSOA},
		{"NXDOMAIN after a CNAME, type 4", response{rcode: nxdomain, an: chain(1), ns: []string{ns1}}, noSOA},
		{"NXDOMAIN, AA", response{rcode: nxdomain, aa: true, ns: []string{soa}}, negative(300)},
		{"NXDOMAIN, truncated", response{rcode: nxdomain, tc: true, ns: []string{soa}}, unusable},
		{"NXDOMAIN with data", response{rcode: nxdomain, an: []string{a}, ns: []string{soa}}, invalid},
		{"NXDOMAIN for ANY", response{qtype: dns.TypeANY, rcode: nxdomain, ns: []string{soa}}, negative(300)},

		// NODATA and referrals, section 2.2.
		{"NODATA type 1", response{ns: []string{soa, ns1, ns2}, ar: []string{glue}}, negative(300)},
		{"NODATA type 2", response{ns: []string{soa}}, negative(300)},
		{"NODATA type 3", response{}, noSOA},
		{"NODATA after a CNAME", response{an: chain(1), ns: []string{soa}}, negative(60)},
		{"NODATA after a CNAME, no SOA", response{an: chain(1)}, noSOA},
		{"NODATA, truncated", response{tc: true, ns: []string{soa}}, unusable},
		{"referral", response{ns: []string{ns1, ns2}, ar: []string{glue}}, noSOA},
		{"referral to the root", response{ns: []string{". 3600 NS a.root-servers.net."}}, noSOA},
		{"referral, AA", response{aa: true, ns: []string{ns1}}, noSOA},
		{"NODATA after a CNAME, from the file plugin", response{aa: true, an: chain(1), ns: []string{ns1}}, noSOA},
		{"no referral: the name has data of another type", response{aa: true, an: []string{"www.example. 60 TXT x"}, ns: []string{ns1}}, noSOA},
		{"referral for another name", response{ns: []string{"org. 3600 NS ns.org."}}, noSOA},
		{
			"referral for the qname but not for the end of the chain",
			response{an: []string{"www.example. 60 CNAME www.org."}, ns: []string{ns1}},
			noSOA,
		},
		{"SOA that does not cover the name, and NS", response{ns: []string{"org. 900 SOA a. b. 1 2 3 4 5", ns1}}, noSOA},

		// The SOA record.
		{"SOA TTL below MINIMUM", response{ns: []string{"example. 10 SOA a. b. 1 2 3 4 300"}}, negative(10)},
		{"SOA MINIMUM 0", response{ns: []string{"example. 10 SOA a. b. 1 2 3 4 0"}}, negative(0)},
		{"SOA MINIMUM with the top bit", response{ns: []string{"example. 10 SOA a. b. 1 2 3 4 2147483648"}}, negative(0)},
		{"SOA TTL with the top bit", response{ns: []string{"example. 2147483648 SOA a. b. 1 2 3 4 5"}}, negative(0)},
		{"smallest TTL is the CNAME's", response{an: []string{"www.example. 7 CNAME w.example."}, ns: []string{soa}}, negative(7)},
		{"SOA of the root", response{ns: []string{". 900 SOA a. b. 1 2 3 4 5"}}, negative(5)},
		{"SOA of the name", response{ns: []string{"WWW.example. 900 SOA a. b. 1 2 3 4 5"}}, negative(5)},
		{"SOA of a sibling", response{ns: []string{"ww.example. 900 SOA a. b. 1 2 3 4 5"}}, noSOA},
		{"SOA of a subdomain", response{ns: []string{"x.www.example. 900 SOA a. b. 1 2 3 4 5"}}, noSOA},
		{
			"SOA of the qname but not of the end of the chain",
			response{an: []string{"www.example. 60 CNAME www.org."}, ns: []string{soa}},
			noSOA,
		},
		{
			"SOA of the end of the chain",
			response{an: []string{"www.example. 60 CNAME www.org."}, ns: []string{"org. 900 SOA a. b. 1 2 3 4 5"}},
			negative(5),
		},
		{
			"two SOAs, one covers the name", // the chain's first zone sent its own, too
			response{an: []string{"www.example. 60 CNAME www.org."}, ns: []string{"org. 900 SOA a. b. 1 2 3 4 5", soa}}, negative(5),
		},
		{"two SOAs that cover the name", response{ns: []string{soa, ". 9 SOA a. b. 1 2 3 4 5"}}, negative(5)},
		{"SOA in the answer section", response{an: []string{soa}}, noSOA},
		{"SOA in the additional section", response{ar: []string{soa}}, noSOA},
		{"SOA of another class", response{ns: []string{"example. 900 CH SOA a. b. 1 2 3 4 5"}}, noSOA},
		{"data of another class", response{an: []string{"www.example. 60 CH A 192.0.2.1"}, ns: []string{soa}}, negative(60)},
		{"CNAME of another class", response{an: []string{"www.example. 60 CH CNAME c.example.", a}}, positive(60)},

		// Failures.
		{"FORMERR", response{rcode: dns.RcodeFormatError}, unusable},
		{"SERVFAIL", response{rcode: dns.RcodeServerFailure, ns: []string{soa}}, unusable},
		{"SERVFAIL with data", response{rcode: dns.RcodeServerFailure, an: []string{a}}, unusable},
		{"REFUSED", response{rcode: dns.RcodeRefused}, unusable},
		{"YXDOMAIN", response{rcode: dns.RcodeYXDomain, ns: []string{soa}}, unusable},
		{"extended rcode with NOERROR below", response{rcode: 16, an: []string{a}}, unusable},
		{"extended rcode with NXDOMAIN below", response{rcode: 19, ns: []string{soa}}, unusable},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			class, _ := classify(tt.r.msg(t))
			e, _, _ := packResponse(t, tt.r.msg(t), nil)
			if got := (result{class, e.TTL(0) / time.Second}); got != tt.want {
				t.Errorf("got %+v, want %+v", got, tt.want)
			}
		})
	}
}

func reversed(s []string) []string {
	s = slices.Clone(s)
	slices.Reverse(s)
	return s
}

func TestClientTTL(t *testing.T) {
	m := new(dns.Msg).SetQuestion("db.example.", dns.TypeA)
	m.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: "db.example.", Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 5}, A: net.IP{192, 0, 2, 1}}}
	key := AppendKey(nil, []byte("\x02db\x07example\x00"), dns.TypeA, dns.ClassINET, false, false)
	for lifetime, want := range map[time.Duration]time.Duration{0: 4 * time.Second, 2 * time.Second: 5 * time.Second, time.Minute: 5 * time.Second} {
		p := Fixed(TTLPolicy{Positive: time.Hour})
		p.Lifetime = func(_ [][]byte, _ *dns.Msg, ttl time.Duration) (time.Duration, bool) {
			return cmp.Or(lifetime, ttl), lifetime > 0
		}
		if got := Pack(key, m.Copy(), 0, p).ClientTTL(time.Second); got != want {
			t.Errorf("lifetime %v: got %v, want %v", lifetime, got, want)
		}
	}
}
