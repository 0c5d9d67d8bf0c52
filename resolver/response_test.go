package resolver

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// TestEchoRules checks which parts of a query a response echoes, for a miss and for a
// hit.
func TestEchoRules(t *testing.T) {
	edns := func(change func(*dns.OPT)) func(*dns.Msg) {
		return func(m *dns.Msg) {
			m.SetEdns0(4096, false)
			change(m.IsEdns0())
		}
	}
	tests := map[string]struct {
		query func(*dns.Msg)
		raw   func([]byte) []byte
		tcp   bool
		check func(t *testing.T, q, a *dns.Msg)
	}{
		"case, ID and RD are echoed": {
			query: func(m *dns.Msg) { m.Id, m.Question[0].Name = 0xbeef, "eXaMpLe.CoM." },
			check: func(t *testing.T, q, a *dns.Msg) {
				if a.Id != q.Id || a.Question[0] != q.Question[0] || a.Answer[0].Header().Name != "eXaMpLe.CoM." {
					t.Errorf("got %v", a)
				}
				if !a.Response || !a.RecursionDesired || !a.RecursionAvailable {
					t.Errorf("QR, RD or RA is missing: %v", a)
				}
			},
		},
		"RD not set": {
			query: func(m *dns.Msg) { m.RecursionDesired = false },
			check: func(t *testing.T, _, a *dns.Msg) {
				if a.RecursionDesired || !a.RecursionAvailable || len(a.Answer) != 1 {
					t.Errorf("got %v", a)
				}
			},
		},
		"CD comes back": {
			query: func(m *dns.Msg) { m.CheckingDisabled = true },
			check: func(t *testing.T, _, a *dns.Msg) {
				if !a.CheckingDisabled {
					t.Errorf("got %v", a)
				}
			},
		},
		"no OPT without OPT": {
			query: func(*dns.Msg) {},
			check: func(t *testing.T, _, a *dns.Msg) {
				if a.IsEdns0() != nil {
					t.Errorf("got %v", a)
				}
			},
		},
		"a client cookie and other options are not echoed": {
			query: edns(func(o *dns.OPT) {
				o.SetDo()
				o.Option = append(o.Option, &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: "0102030405060708"},
					&dns.EDNS0_LOCAL{Code: 65001, Data: []byte("x")}, &dns.EDNS0_PADDING{Padding: make([]byte, 16)})
			}),
			check: func(t *testing.T, _, a *dns.Msg) {
				o := a.IsEdns0()
				if o == nil || o.UDPSize() != dnswire.UDPSize || !o.Do() || len(o.Option) != 0 || o.Version() != 0 {
					t.Errorf("got %v", a)
				}
			},
		},
		"a server cookie is echoed": {
			query: edns(func(o *dns.OPT) {
				o.Option = append(o.Option, &dns.EDNS0_PADDING{Padding: make([]byte, 3)},
					&dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: strings.Repeat("0123456789abcdef", 3)})
			}),
			check: func(t *testing.T, q, a *dns.Msg) {
				if o := a.IsEdns0(); o == nil || len(o.Option) != 1 || o.Option[0].String() != q.IsEdns0().Option[1].String() {
					t.Errorf("got %v", a)
				}
			},
		},
		"a client subnet of 33 bits": {
			query: edns(func(o *dns.OPT) {
				o.Option = append(o.Option, &dns.EDNS0_LOCAL{Code: dns.EDNS0SUBNET, Data: []byte{0, 1, 33, 0, 192, 0, 2, 1}})
			}),
			check: wantRcode(dns.RcodeFormatError),
		},
		"keepalive over TCP": {
			tcp: true,
			query: edns(func(o *dns.OPT) {
				o.Option = append(o.Option, &dns.EDNS0_TCP_KEEPALIVE{Code: dns.EDNS0TCPKEEPALIVE})
			}),
			check: func(t *testing.T, _, a *dns.Msg) {
				o := a.IsEdns0()
				if o == nil || len(o.Option) != 1 || o.Option[0].(*dns.EDNS0_TCP_KEEPALIVE).Timeout != 100 {
					t.Errorf("got %v, want a keepalive of 100 x 100 ms", a)
				}
			},
		},
		"no keepalive over UDP": {
			query: edns(func(o *dns.OPT) {
				o.Option = append(o.Option, &dns.EDNS0_TCP_KEEPALIVE{Code: dns.EDNS0TCPKEEPALIVE})
			}),
			check: func(t *testing.T, _, a *dns.Msg) {
				if o := a.IsEdns0(); o == nil || len(o.Option) != 0 {
					t.Errorf("got %v", a)
				}
			},
		},
		"version 1": {
			query: edns(func(o *dns.OPT) { o.SetVersion(1) }),
			check: wantRcode(dns.RcodeBadVers),
		},
		"a cookie of 7 bytes": {
			query: edns(func(o *dns.OPT) {
				o.Option = append(o.Option, &dns.EDNS0_LOCAL{Code: dns.EDNS0COOKIE, Data: make([]byte, 7)})
			}),
			check: wantRcode(dns.RcodeFormatError),
		},
		"two OPT records": {
			query: func(m *dns.Msg) { m.SetEdns0(512, false); m.SetEdns0(512, false) },
			check: wantRcode(dns.RcodeFormatError),
		},
		"no question":           {query: func(m *dns.Msg) { m.Question = nil }, check: wantRcode(dns.RcodeFormatError)},
		"two questions":         {query: func(m *dns.Msg) { m.Question = append(m.Question, m.Question[0]) }, check: wantRcode(dns.RcodeFormatError)},
		"opcode NOTIFY":         {query: func(m *dns.Msg) { m.Opcode = dns.OpcodeNotify }, check: wantRcode(dns.RcodeNotImplemented)},
		"opcode UPDATE":         {query: func(m *dns.Msg) { m.Opcode = dns.OpcodeUpdate }, check: wantRcode(dns.RcodeNotImplemented)},
		"zone transfer":         {query: func(m *dns.Msg) { m.Question[0].Qtype = dns.TypeAXFR }, check: wantRcode(dns.RcodeNotImplemented)},
		"class HESIOD":          {query: func(m *dns.Msg) { m.Question[0].Qclass = dns.ClassHESIOD }, check: wantRcode(dns.RcodeSuccess)},
		"cut in the name":       {raw: func(b []byte) []byte { return b[:15] }, query: func(*dns.Msg) {}, check: wantRcode(dns.RcodeFormatError)},
		"an answer":             {query: func(m *dns.Msg) { m.Response = true }, check: nil},
		"shorter than a header": {raw: func(b []byte) []byte { return b[:11] }, query: func(*dns.Msg) {}, check: nil},
		"bytes after the query": {raw: func(b []byte) []byte { return append(b, "trailing"...) }, query: func(*dns.Msg) {}, check: wantRcode(dns.RcodeSuccess)},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeForwarder{answer: addressOf(t, 60)}
				r := newTestResolver(t, f)
				transport := UDP
				if tt.tcp {
					transport = TCP
				}
				c := newClient(t, r, "10.0.0.1", transport)
				q := new(dns.Msg)
				q.SetQuestion("example.com.", dns.TypeA)
				tt.query(q)
				b, err := q.Pack()
				if err != nil {
					t.Fatal(err)
				}
				if tt.raw != nil {
					b = tt.raw(b)
				}
				for range 2 {
					pending := c.send(b)
					synctest.Wait()
					if tt.check == nil {
						if pending || len(c.answers) > 0 {
							t.Error("answered, want no response")
						}
						continue
					}
					a := <-c.answers
					if a.Id != q.Id {
						t.Errorf("id %d, want %d", a.Id, q.Id)
					}
					tt.check(t, q, a)
				}
			})
		})
	}
}

func wantRcode(rcode int) func(*testing.T, *dns.Msg, *dns.Msg) {
	return func(t *testing.T, q, a *dns.Msg) {
		if a.Rcode != rcode || a.Opcode != q.Opcode {
			t.Errorf("got %v, want rcode %s", a, dns.RcodeToString[rcode])
		}
	}
}

// AD is returned only to clients that set AD or DO (RFC 6840 sections 5.7 and 5.8).
func TestAuthenticatedData(t *testing.T) {
	r := newTestResolver(t, &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
		m.AuthenticatedData = strings.HasPrefix(m.Question[0].Name, "signed.")
		return addressOf(t, 60)(ctx, m)
	}})
	c := newClient(t, r, "10.0.0.1", UDP)
	for _, name := range []string{"signed.example.com.", "unsigned.example.com."} {
		for _, client := range []struct{ ad, do bool }{{}, {ad: true}, {do: true}, {ad: true, do: true}} {
			q := new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(1232, client.do)
			q.AuthenticatedData = client.ad
			for _, from := range []string{"upstream", "cache"} {
				a := c.exchange(q)
				want := name[0] == 's' && (client.ad || client.do)
				if a.AuthenticatedData != want || len(a.Answer) != 1 {
					t.Errorf("%s, AD %v, DO %v, from the %s: AD is %v, want %v", name, client.ad, client.do, from, a.AuthenticatedData, want)
				}
			}
		}
	}
}

// Every address comes first about equally often, whether query IDs are random or
// sequential. CNAME records stay in front.
func TestRotation(t *testing.T) {
	const rounds = 200
	r := newTestResolver(t, &fakeForwarder{answer: func(_ context.Context, m *dns.Msg) error {
		n := int(m.Question[0].Name[0] - '0')
		m.Answer = append(m.Answer, rr(t, "%s 60 IN CNAME pods.example.com.", m.Question[0].Name))
		for i := range n {
			m.Answer = append(m.Answer, rr(t, "pods.example.com. 60 IN A 192.0.2.%d", i))
		}
		return nil
	}})
	c := newClient(t, r, "10.0.0.1", UDP)
	for _, n := range []int{1, 2, 3, 5, 8} {
		for _, step := range []uint16{0, 1, 2, 4, 10} { // 0: random
			t.Run(fmt.Sprintf("%d addresses, ids by %d", n, step), func(t *testing.T) {
				first := map[string]int{}
				for i := range uint16(rounds) {
					q := new(dns.Msg).SetQuestion(fmt.Sprintf("%d.example.com.", n), dns.TypeA)
					if step > 0 {
						q.Id = 7 + i*step
					}
					a := c.exchange(q)
					if _, ok := a.Answer[0].(*dns.CNAME); !ok || len(a.Answer) != 1+n {
						t.Fatalf("got %v", a)
					}
					all := map[string]bool{}
					for _, rr := range a.Answer[1:] {
						all[rr.(*dns.A).A.String()] = true
					}
					if len(all) != n {
						t.Fatalf("got %v", a)
					}
					first[a.Answer[1].(*dns.A).A.String()]++
				}
				if len(first) != n || slices.Min(slices.Collect(maps.Values(first))) < rounds/n/3 {
					t.Errorf("first in %d answers: %v", rounds, first)
				}
			})
		}
	}
}

// UDP responses are truncated to the client's EDNS size, or 512 bytes. They keep a
// partial RRset for clients without TCP (RFC 2181 section 9), unless DO is set.
func TestSizes(t *testing.T) {
	r := newTestResolver(t, &fakeForwarder{answer: func(_ context.Context, m *dns.Msg) error {
		var records int
		if _, err := fmt.Sscanf(m.Question[0].Name, "n%d.", &records); err != nil {
			return err
		}
		for i := range records {
			m.Answer = append(m.Answer, rr(t, "%s 60 IN A 10.%d.%d.1", m.Question[0].Name, i/256, i%256))
		}
		return nil
	}})
	for _, records := range []int{1, 20, 60, 240, 4092} { // 0.05, 0.4, 1, 4 and 65.5 KB
		for _, client := range []struct {
			size uint16
			do   bool
		}{{0, false}, {100, false}, {512, false}, {1232, false}, {4096, false}, {65535, false}, {1232, true}, {4096, true}} {
			for _, network := range []Transport{UDP, TCP} {
				t.Run(fmt.Sprintf("%d records, size %d, DO %v, %s", records, client.size, client.do, network), func(t *testing.T) {
					q := new(dns.Msg).SetQuestion(fmt.Sprintf("n%d.example.com.", records), dns.TypeA)
					whole := 12 + len(q.Question[0].Name) + 1 + 4 + 16*records
					if client.size > 0 {
						q.SetEdns0(client.size, client.do)
						whole += 11
					}
					c := newClient(t, r, "10.0.0.1", network)
					for range 2 {
						a := c.exchange(q)
						limit := min(max(512, int(client.size)), 65507)
						fits := network == TCP || whole <= limit
						want := records
						switch {
						case !fits && client.do:
							want = 0
						case !fits:
							want = records - (whole-limit+15)/16
						}
						if len(a.Answer) != want || a.Truncated == fits {
							t.Errorf("%d records, TC %v, want %d, %v", len(a.Answer), a.Truncated, want, !fits)
						}
						if a.Compress = true; fits && a.Len() != whole {
							t.Errorf("%d bytes, want %d", a.Len(), whole)
						}
					}
				})
			}
		}
	}
}

// FuzzDatagram checks that every message with a query header gets a response with its
// ID.
func FuzzDatagram(f *testing.F) {
	for _, m := range []*dns.Msg{newQuery("example.com.", dns.TypeA), newQuery("a.b.c.", dns.TypeANY), new(dns.Msg)} {
		b, err := m.Pack()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b, false)
		f.Add(b[:len(b)/2], true)
	}
	r := newTestResolver(f, &fakeForwarder{answer: addressOf(f, 60)})
	f.Fuzz(func(t *testing.T, b []byte, tcp bool) {
		c := newClient(t, r, "10.0.0.1", UDP)
		if tcp {
			c.Transport = TCP
		}
		if c.send(b) {
			<-c.answers
			return
		}
		select {
		case a := <-c.answers:
			if a.Id != binary.BigEndian.Uint16(b) || !a.Response {
				t.Errorf("query %x: answer %v", b, a)
			}
		default:
			if len(b) >= dnswire.HeaderLen && b[2]&0x80 == 0 {
				t.Errorf("query %x: no answer", b)
			}
		}
	})
}
