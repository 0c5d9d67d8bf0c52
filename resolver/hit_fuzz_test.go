package resolver

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/miekg/dns"
)

// FuzzHitEqualsMiss checks that any upstream response reaches the client in the same form from
// the upstream and from the cache.
func FuzzHitEqualsMiss(f *testing.F) {
	add := func(change func(m *dns.Msg), flags uint8) {
		m := new(dns.Msg).SetReply(new(dns.Msg).SetQuestion("www.Example.com.", dns.TypeA))
		m.Compress = true
		change(m)
		b, err := m.Pack()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b, flags)
	}
	for flags := range uint8(32) {
		add(func(m *dns.Msg) {
			m.Answer = []dns.RR{rr(f, "www.example.com. 60 IN CNAME a.example.com."), rr(f, "a.example.com. 30 IN A 192.0.2.1")}
		}, flags)
		add(func(m *dns.Msg) {
			for i := range 120 { // more than fits a datagram
				m.Answer = append(m.Answer, rr(f, "www.example.com. 60 IN A 192.0.2.%d", i))
			}
		}, flags)
	}
	add(func(m *dns.Msg) {
		m.Rcode, m.Ns = dns.RcodeNameError, []dns.RR{rr(f, "example.com. 60 IN SOA ns.example.com. h.example.com. 1 2 3 4 5")}
	}, 3)
	add(func(m *dns.Msg) { m.Answer = []dns.RR{rr(f, "www.example.com. 0 IN A 192.0.2.1")} }, 1)
	add(func(m *dns.Msg) { m.SetEdns0(1232, true); m.AuthenticatedData = true }, 1)
	add(func(m *dns.Msg) { m.Rcode = dns.RcodeServerFailure }, 1)
	add(func(m *dns.Msg) { m.Answer = []dns.RR{rr(f, `www.example.com. 60 IN TXT "x"`)} }, 1)
	f.Fuzz(func(t *testing.T, wire []byte, flags uint8) {
		resp := new(dns.Msg)
		if resp.Unpack(wire) != nil || len(resp.Question) != 1 || resp.Truncated {
			t.Skip("the forwarder rejects this response")
		}
		q := &dns.Msg{Question: resp.Question}
		if flags&1 != 0 {
			q.SetEdns0(512<<(flags>>1&3), flags&8 != 0)
		}
		synctest.Test(t, func(t *testing.T) {
			r := newTestResolver(t, &fakeForwarder{answer: func(_ context.Context, m *dns.Msg) error { return m.Unpack(wire) }})
			c := newClient(t, r, "10.0.0.1", Transport(flags>>4&1))
			if miss, hit := c.exchange(q), c.exchange(q); miss.String() != hit.String() {
				t.Errorf("response %x\nmiss: %v\nhit: %v", wire, miss, hit)
			}
		})
	})
}
