//go:build linux

package datapath

import (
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

			// begin returns the packet, and a function that sends kube-dns's response to the client.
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
				expect(fromDatapath)
			}

			p, _ := begin() // nobody answers, so from now on a query is outstanding
			n.Reinject(p, ReasonUpstream)

			p, respond := begin()
			reply(p, true)
			respond()
			expect(fromDNSPod)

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
			if diff := cmp.Diff(want, got, cmpopts.IgnoreFields(Counters{}, "BypassLatency")); diff != "" || got.BypassLatency.Count() < 2 {
				t.Errorf("%s: %d queries were timed; counters (-want +got):\n%s", f.name, got.BypassLatency.Count(), diff)
			}
		}
		if got, want := n.Stats().BypassedBy, ([NumReasons]uint64{ReasonEarly: 12}); got != want {
			t.Errorf("reasons: %v, want %v", got, want)
		}
	})
}
