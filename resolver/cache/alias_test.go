package cache

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// checkAlias checks that an aliased reply is a CNAME and a prefix of the ordinary reply, with TC if
// answers are missing. It returns how many records are missing.
func checkAlias(t *testing.T, m *dns.Msg, given string, limit int) (missing int) {
	t.Helper()
	m.Question[0].Name = dns.CanonicalName(m.Question[0].Name)
	e, query, q := packResponse(t, m, nil)
	if e.Kind() == Miss {
		return 0
	}
	want := unpack(t, e.AppendReply(nil, query, q, ReplyOptions{}))
	cname := &dns.CNAME{
		Hdr:    dns.RR_Header{Name: given, Rrtype: dns.TypeCNAME, Class: q.Class, Ttl: 5},
		Target: want.Question[0].Name,
	}
	want.Answer = append([]dns.RR{cname}, want.Answer...)

	_, query, q = packResponse(t, new(dns.Msg).SetQuestion(given, q.Type), nil)
	wire := e.AppendReply([]byte{0}, query, q, ReplyOptions{Limit: limit, Alias: true, AliasTTL: 5 * time.Second})[1:]
	got := unpack(t, wire)
	sent := slices.Concat(got.Answer, got.Ns, got.Extra)
	all := slices.Concat(want.Answer, want.Ns, want.Extra)
	lacksTC := len(got.Answer) != len(want.Answer) && !got.Truncated
	if len(wire) > limit || got.Authoritative || got.Rcode != want.Rcode || lacksTC ||
		fmt.Sprint(sent) != fmt.Sprint(all[:len(sent)]) {
		t.Fatalf("limit %d: got %d bytes:\n%v\nwant:\n%v", limit, len(wire), got, want)
	}
	return len(all) - len(sent)
}

func FuzzAlias(f *testing.F) {
	for i := range 50 {
		f.Add([]byte{byte(i)})
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		g := newGenerator(data)
		m := g.answer()
		checkAlias(t, m, "db.", dnswire.MinUDPSize+4*g.n(256))
		if missing := checkAlias(t, m, "db.", dnswire.MaxMsgLen); missing > 0 && m.Len() < maxPointer/2 {
			t.Errorf("%d records are missing", missing)
		}
	})
}

func TestAliasLimits(t *testing.T) {
	long := strings.Repeat(strings.Repeat("a", 61)+".", 4)
	if missing := checkAlias(t, new(dns.Msg).SetQuestion(long+"b.", dns.TypeA), long, dnswire.MinUDPSize); missing != 1 {
		t.Errorf("a CNAME that does not fit: %d records are missing, want 1", missing)
	}

	m := new(dns.Msg).SetQuestion("mail.example.", dns.TypeMX)
	for i := range 1000 {
		host := fmt.Sprintf("host%d.example.", i)
		m.Answer = append(m.Answer, &dns.MX{Hdr: dns.RR_Header{Name: "mail.example.", Rrtype: dns.TypeMX, Class: dns.ClassINET}, Mx: host})
		m.Extra = append(m.Extra, &dns.A{Hdr: dns.RR_Header{Name: host, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: []byte{192, 0, 2, 1}})
	}
	if missing := checkAlias(t, m, long, dnswire.MaxMsgLen); missing != len(m.Extra) {
		t.Errorf("names that move beyond maxPointer: %d records are missing, want the additional section", missing)
	}
}
