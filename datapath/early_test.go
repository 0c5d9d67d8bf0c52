//go:build linux

package datapath

import (
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/miekg/dns"
)

// Whoever answers a query that was reinjected early, kube-dns gets it once and it is counted once.
func TestReinjectEarly(t *testing.T) {
	onNode(t, []layout{routed, bridged, withoutTCX}, func(t *testing.T, n *node) {
		n.start()
		// The test answers for kube-dns, so that it decides which response is first.
		kubeDNS := n.addPod(4)
		must(t, n.service.SetEndpoints(kubeDNS.endpoints()...))
		for _, f := range families {
			server, err := kubeDNS.ListenPacket(t.Context(), "udp", port53(f.host(4)).String())
			must(t, err, server.SetDeadline(time.Now().Add(timeout)))
			defer server.Close()
			conn, err := n.client.Dial(t.Context(), "udp", port53(f.service).String())
			must(t, err, conn.SetDeadline(time.Now().Add(timeout)))
			defer conn.Close()
			client, id := &dns.Conn{Conn: conn}, uint16(0)

			// begin returns the packet, and a function that sends kube-dns's response to the
			// client.
			begin := func() (*Packet, func()) {
				query := newQuery()
				id++
				query.Id = id
				must(t, client.WriteMsg(query))
				p := receive(t, n.delivered)
				n.ReinjectEarly(p)
				n.ReinjectEarly(p)
				buf := make([]byte, dns.MinMsgSize)
				_, from, err := server.ReadFrom(buf)
				if got := uint16(buf[1]); err != nil || got != id {
					t.Fatalf("%s: kube-dns got query %d, want %d: %v", f.name, got, id, err)
				}
				return p, func() {
					_, err := server.WriteTo(pack(t, new(dns.Msg).SetRcode(query, fromDNSPod)), from)
					must(t, err)
				}
			}
			expect := func(rcode int) {
				t.Helper()
				if m, err := client.ReadMsg(); err != nil || m.Rcode != rcode {
					t.Fatalf("%s, query %d: got %v, %v; want rcode %d", f.name, id, m, err, rcode)
				}
			}
			reply := func(p *Packet, wantFirst bool) {
				t.Helper()
				if first := n.Reply(p, pack(t, addresses(t, 1))); first != wantFirst {
					t.Errorf("%s, query %d: Reply = %v", f.name, id, first)
				}
				if wantFirst {
					expect(fromDatapath)
				}
			}

			p, _ := begin() // nobody answers, so from now on a query is outstanding
			n.Reinject(p, ReasonUpstream)

			p, respond := begin()
			reply(p, true)
			respond()

			p, respond = begin()
			before := n.Answered(p)
			respond()
			if expect(fromDNSPod); before || !n.Answered(p) {
				t.Errorf("%s: Answered = %v before kube-dns's response, and %v after it", f.name, before, n.Answered(p))
			}
			reply(p, false)

			p, respond = begin()
			respond()
			expect(fromDNSPod)
			n.Reinject(p, ReasonUpstream)

			p, respond = begin()
			n.Reinject(p, ReasonUpstream)
			respond()
			expect(fromDNSPod)

			p, _ = begin() // shows that the last query was not sent again
			reply(p, true)

			want := Counters{Bypassed: 4, BypassResponses: [16]uint64{fromDNSPod: 3}}
			got := n.Counters()[p.Key]
			if diff := cmp.Diff(want, got, cmpopts.IgnoreFields(Counters{}, "BypassLatency", "Loss")); diff != "" || got.BypassLatency.Count() < 2 {
				t.Errorf("%s: %d queries were timed; counters (-want +got):\n%s", f.name, got.BypassLatency.Count(), diff)
			}
		}
		if got, want := n.Stats().BypassedBy, ([NumReasons]uint64{ReasonEarly: 12}); got != want {
			t.Errorf("reasons: %v, want %v", got, want)
		}
	})
}

// earlyTest plays a client that keeps its socket, kube-dns and the Handler. The Handler's responses
// have the flag RA, and those of kube-dns do not.
type earlyTest struct {
	*node
	name    string
	conn    *dns.Conn
	kubeDNS net.PacketConn
}

// ask sends a query, and returns it as the Handler gets it.
func (e earlyTest) ask(query *dns.Msg) *Packet {
	must(e.t, e.conn.WriteMsg(query))
	return receive(e.t, e.delivered)
}

// askEarly is like ask, and also reinjects the query early.
func (e earlyTest) askEarly(query *dns.Msg) *Packet {
	p := e.ask(query)
	e.ReinjectEarly(p)
	e.awaitQuery()
	return p
}

// awaitQuery waits until kube-dns gets a query.
func (e earlyTest) awaitQuery() {
	_, _, err := e.kubeDNS.ReadFrom(make([]byte, dns.MinMsgSize))
	must(e.t, err)
}

// respond sends a response from kube-dns, and returns it.
func (e earlyTest) respond(m *dns.Msg) *dns.Msg {
	_, err := e.kubeDNS.WriteTo(pack(e.t, m), e.conn.LocalAddr())
	must(e.t, err)
	return m
}

// reply sends a response from the Handler, and returns it.
func (e earlyTest) reply(p *Packet, m *dns.Msg) *dns.Msg {
	m = m.Copy()
	m.RecursionAvailable = true
	e.Reply(p, pack(e.t, m))
	return m
}

// expect checks the next datagram that the client gets.
func (e earlyTest) expect(want *dns.Msg) {
	e.t.Helper()
	got, err := e.conn.ReadMsg()
	if err != nil || got.String() != want.String() {
		e.t.Fatalf("%s: got %v, %v; want %v", e.name, got, err, want)
	}
}

// expectNoMore checks that an unrelated datagram is the next to arrive.
func (e earlyTest) expectNoMore() {
	e.t.Helper()
	e.expect(e.respond(responseTo(new(dns.Msg).SetQuestion("end.", dns.TypeA))))
}

func responseTo(query *dns.Msg) *dns.Msg { return new(dns.Msg).SetReply(query) }

// afterFirst returns a test in which each side in turn responds first, with the given header.
func afterFirst(header dns.MsgHdr, wantSecond bool) func(earlyTest, *dns.Msg) {
	return func(e earlyTest, query *dns.Msg) {
		first := responseTo(query)
		first.Rcode = header.Rcode
		first.Truncated = header.Truncated

		e.expect(e.reply(e.askEarly(query), first))
		second := e.respond(responseTo(query))
		if wantSecond {
			e.expect(second)
		}
		e.expectNoMore()

		p := e.askEarly(query)
		e.expect(e.respond(first))
		second = e.reply(p, responseTo(query))
		if wantSecond {
			e.expect(second)
		}
	}
}

func TestOneAnswer(t *testing.T) {
	tests := map[string]func(e earlyTest, query *dns.Msg){
		"NOERROR":   afterFirst(dns.MsgHdr{}, false),
		"NXDOMAIN":  afterFirst(dns.MsgHdr{Rcode: dns.RcodeNameError}, false),
		"SERVFAIL":  afterFirst(dns.MsgHdr{Rcode: dns.RcodeServerFailure}, true),
		"REFUSED":   afterFirst(dns.MsgHdr{Rcode: dns.RcodeRefused}, true),
		"truncated": afterFirst(dns.MsgHdr{Truncated: true}, true),
		"longest name": func(e earlyTest, query *dns.Msg) {
			query.Question[0].Name = strings.Repeat("A.", 127)
			afterFirst(dns.MsgHdr{}, false)(e, query)
		},
		"simultaneous responses": func(e earlyTest, query *dns.Msg) {
			for range 200 {
				p := e.askEarly(query)
				var wg sync.WaitGroup
				wg.Go(func() { e.reply(p, responseTo(query)) })
				e.respond(responseTo(query))
				wg.Wait()
				_, err := e.conn.ReadMsg()
				must(e.t, err)
				e.expectNoMore()
			}
		},
		"repeated query is bypassed": func(e earlyTest, query *dns.Msg) {
			e.expect(e.reply(e.askEarly(query), responseTo(query)))
			e.Reinject(e.ask(query), ReasonOverload)
			e.awaitQuery()
			e.expect(e.respond(responseTo(query)))
		},
		"repeated query is reinjected early": func(e earlyTest, query *dns.Msg) {
			e.expect(e.reply(e.askEarly(query), responseTo(query)))
			p := e.askEarly(query)
			e.expect(e.respond(responseTo(query)))
			e.reply(p, responseTo(query))
		},
		"repeated query is answered at once": func(e earlyTest, query *dns.Msg) {
			p := e.askEarly(query)
			e.expect(e.respond(responseTo(query)))
			e.expect(e.reply(e.ask(query), responseTo(query)))
			e.reply(p, responseTo(query))
		},
		"identical queries overlap": func(e earlyTest, query *dns.Msg) {
			first := e.askEarly(query)
			second := e.askEarly(query)
			e.expect(e.reply(first, responseTo(query)))
			e.expect(e.reply(second, responseTo(query)))
		},
		"two questions share an ID": func(e earlyTest, a *dns.Msg) {
			aaaa := a.Copy()
			aaaa.Question[0].Qtype = dns.TypeAAAA
			first := e.askEarly(a)
			second := e.askEarly(aaaa)
			e.expect(e.respond(responseTo(a)))
			e.expect(e.reply(second, responseTo(aaaa)))
			e.reply(first, responseTo(a))
			e.respond(responseTo(aaaa))
		},
		"reply cannot be sent": func(e earlyTest, query *dns.Msg) {
			e.Reply(e.askEarly(query), make([]byte, maxPayload+1))
			e.expect(e.respond(responseTo(query)))
		},
		"state is reused": func(e earlyTest, query *dns.Msg) {
			p := e.askEarly(query)
			e.early.serial.Add(uint64(len(e.early.states) - 1))
			later := new(dns.Msg).SetQuestion("later.", dns.TypeA)
			e.expect(e.reply(e.askEarly(later), responseTo(later)))
			e.respond(responseTo(later))
			e.expect(e.respond(responseTo(query)))
			e.expect(e.reply(p, responseTo(query)))
		},
	}
	onNode(t, []layout{routed}, func(t *testing.T, n *node) {
		n.start()
		kubeDNS := n.addPod(4)
		must(t, n.service.SetEndpoints(kubeDNS.endpoints()...))
		for _, f := range families {
			server, err := kubeDNS.ListenPacket(t.Context(), "udp", port53(f.host(4)).String())
			must(t, err)
			defer server.Close()
			// A port outside the ephemeral range has no conntrack entry for the previous endpoint.
			conn := n.client.dialFrom(netip.AddrPortFrom(f.host(n.client.host), 5300), port53(f.service))
			defer conn.Close()
			for name, test := range tests {
				deadline := time.Now().Add(timeout)
				must(t, server.SetDeadline(deadline), conn.SetDeadline(deadline))
				e := earlyTest{node: n, name: f.name + ", " + name, conn: &dns.Conn{Conn: conn}, kubeDNS: server}
				test(e, new(dns.Msg).SetQuestion(testName, dns.TypeA))
				e.expectNoMore()
			}
		}
	})
}

func (p *pod) dialFrom(source, server netip.AddrPort) (conn net.Conn) {
	must(p.t, p.Do(func() (err error) {
		conn, err = net.DialUDP("udp", net.UDPAddrFromAddrPort(source), net.UDPAddrFromAddrPort(server))
		return err
	}))
	return conn
}
