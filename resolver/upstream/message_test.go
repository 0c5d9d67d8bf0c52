package upstream

import (
	"strings"
	"testing"

	"github.com/miekg/dns"
)

func TestPack(t *testing.T) {
	q := query(external)
	q.DO, q.CD, q.Subnet = true, true, []byte{0, 1, 24, 0, 198, 51, 100}
	ids, m := map[uint16]bool{}, new(dns.Msg)
	for range 100 {
		previous := m.Id
		if err := m.Unpack(q.pack(true, 1232)); err != nil {
			t.Fatal(err)
		}
		ids[m.Id-previous] = true
	}
	if len(ids) < 90 {
		t.Errorf("IDs are predictable: %d distinct increments in 100 queries", len(ids))
	}
	for _, want := range []string{"flags: rd ad cd;", "flags: do; udp: 1232", "SUBNET: 198.51.100.0/24/0", external} {
		if !strings.Contains(m.String(), want) {
			t.Errorf("query lacks %q:\n%v", want, m)
		}
	}
}

func asReferral(m *dns.Msg) {
	header := dns.RR_Header{Name: ".", Rrtype: dns.TypeNS, Class: dns.ClassINET}
	m.Answer = nil
	m.Ns = []dns.RR{&dns.NS{Hdr: header, Ns: "ns.example."}}
}

type parseCase struct {
	wire []byte
	want outcome
}

func parseCases() (query []byte, cases map[string]parseCase) {
	q := new(dns.Msg).SetQuestion(external, dns.TypeA)
	q.Id = 7
	with := func(change func(*dns.Msg)) []byte {
		m := answer(q)
		change(m)
		return pack(m)
	}
	rdata := func(rrtype uint16, hex string) []byte {
		return with(func(m *dns.Msg) {
			header := dns.RR_Header{Name: external, Rrtype: rrtype, Class: dns.ClassINET}
			m.Answer[0] = &dns.RFC3597{Hdr: header, Rdata: hex}
		})
	}
	query = pack(q)
	good := pack(answer(q))
	return query, map[string]parseCase{
		"answer":               {good, positive},
		"upper case":           {with(func(m *dns.Msg) { m.Question[0].Name = "EXAMPLE.com." }), positive},
		"NODATA":               {with(func(m *dns.Msg) { m.Answer = nil }), negative},
		"only a CNAME":         {rdata(dns.TypeCNAME, "016100"), negative},
		"referral":             {with(asReferral), referral},
		"NODATA with NS, AA":   {with(func(m *dns.Msg) { asReferral(m); m.Authoritative = true }), negative},
		"NODATA with NS, RA":   {with(func(m *dns.Msg) { asReferral(m); m.RecursionAvailable = true }), negative},
		"bare REFUSED":         {with(func(m *dns.Msg) { m.Rcode = dns.RcodeRefused })[:12], errorResponse},
		"TC within a record":   {with(func(m *dns.Msg) { m.Truncated = true })[:len(good)-2], truncated},
		"empty":                {nil, mismatched},
		"echoed query":         {query, mismatched},
		"wrong ID":             {with(func(m *dns.Msg) { m.Id++ }), mismatched},
		"wrong opcode":         {with(func(m *dns.Msg) { m.Opcode = dns.OpcodeNotify }), mismatched},
		"wrong name":           {with(func(m *dns.Msg) { m.Question[0].Name = "example.org." }), mismatched},
		"wrong type":           {with(func(m *dns.Msg) { m.Question[0].Qtype ^= 0x20 }), mismatched},
		"wrong class":          {with(func(m *dns.Msg) { m.Question[0].Qclass = dns.ClassCHAOS }), mismatched},
		"no question":          {with(func(m *dns.Msg) { m.Question = nil }), mismatched},
		"two questions":        {with(func(m *dns.Msg) { m.Question = append(m.Question, m.Question[0]) }), mismatched},
		"bare NXDOMAIN":        {with(func(m *dns.Msg) { m.Rcode = dns.RcodeNameError })[:12], mismatched},
		"ends within a record": {good[:len(good)-1], mismatched},
		"ends before a record": {good[:len(query)], mismatched},
		"empty RDATA":          {rdata(dns.TypeA, ""), mismatched},
		"pointer loop":         {rdata(dns.TypeCNAME, "c034"), mismatched},
	}
}

func TestParse(t *testing.T) {
	query, cases := parseCases()
	for name, tt := range cases {
		if got, _ := parse(tt.wire, query); got != tt.want {
			t.Errorf("%s: got outcome %d, want %d", name, got, tt.want)
		}
	}
}

func FuzzParse(f *testing.F) {
	query, cases := parseCases()
	for _, tt := range cases {
		f.Add(tt.wire)
	}
	f.Fuzz(func(t *testing.T, wire []byte) {
		got, m := parse(wire, query)
		if got != positive && got != negative {
			return
		}
		q := m.Question[0]
		if m.Id != 7 || !m.Response || m.Truncated || !strings.EqualFold(q.Name, external) || q.Qtype != dns.TypeA || q.Qclass != dns.ClassINET {
			t.Errorf("accepted:\n%v", m)
		}
	})
}
