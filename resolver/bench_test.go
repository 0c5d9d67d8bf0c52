package resolver

import (
	"context"
	"fmt"
	"net"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// instantForwarder answers every query with one address, and records nothing.
type instantForwarder struct{ fakeForwarder }

func (*instantForwarder) Exchange(_ context.Context, q upstream.Query) (upstream.Response, error) {
	name := dnswire.NameString(q.Name)
	header := dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 3600}
	m := dns.Msg{
		MsgHdr:   dns.MsgHdr{Response: true},
		Question: []dns.Question{{Name: name, Qtype: q.Type, Qclass: q.Class}},
		Answer:   []dns.RR{&dns.A{Hdr: header, A: net.IPv4(192, 0, 2, 1)}},
	}
	wire, err := m.Pack()
	return upstream.Response{Wire: wire, Positive: true}, err
}

func BenchmarkResolve(b *testing.B) {
	r := newTestResolver(b, new(instantForwarder))
	responded := make(chan struct{}, 1)
	responder := ResponderFunc(func(Result) bool {
		responded <- struct{}{}
		return true
	})
	req := Request{
		Msg:   dnswire.AppendQuery(nil, 1, 0, []byte("\x0800000000\x07example\x00"), dns.TypeA, dns.ClassINET, nil),
		Defer: func() Responder { return responder },
	}
	buf := make([]byte, dnswire.UDPSize)
	resolve := func() {
		if r.Resolve(&req, buf).Action == Pending {
			<-responded
		}
	}

	b.Run("hit", func(b *testing.B) {
		b.ReportAllocs()
		resolve()
		for b.Loop() {
			resolve()
		}
	})

	firstLabel := req.Msg[dnswire.HeaderLen+1:]
	names := 0
	b.Run("miss", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			names++
			copy(firstLabel, fmt.Sprintf("%08x", names))
			resolve()
		}
	})
}
