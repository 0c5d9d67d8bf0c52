package upstream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
)

func TestExchangeWithServers(t *testing.T) {
	type servers = []handler
	noEDNS := func(code int, h handler) handler { return when((*received).hasEDNS, rcode(code), h) }
	needsLargeUDP := when((*received).isLarge, healthy, truncate)
	refer := modified(asReferral)
	bare := modified(func(m *dns.Msg) { m.Rcode, m.Question, m.Answer = dns.RcodeRefused, nil, nil })
	for _, tt := range []struct {
		name     string
		protocol Protocol
		servers  servers
		want     string // result, duration, and the transport and server of each transmission
	}{
		{"answer", Auto, servers{healthy, healthy}, "NOERROR 1ms udp0"},
		{"NXDOMAIN", Auto, servers{nxdomain, healthy}, "NXDOMAIN 1ms udp0"},
		{"TCP only", TCPOnly, servers{healthy}, "NOERROR 1ms tcp0"},
		{"slow", Auto, servers{delayed(900*ms, healthy)}, "NOERROR 901ms udp0"},
		{"one packet lost", Auto, servers{script(drop, healthy)}, "NOERROR 1.001s udp0 udp0"},
		{"name times out", Auto, servers{script(drop)}, "timeout 5s udp0 udp0 udp0"},
		{"UDP blocked", Auto, servers{byTransport(drop, healthy)}, "NOERROR 2.201s udp0 udp0 tcp0"},
		{"first server dead", Auto, servers{drop, healthy}, "NOERROR 1.001s udp0 udp1"},

		{"truncated", Auto, servers{byTransport(truncate, healthy)}, "NOERROR 2ms udp0 tcp0"},
		{"truncated by the second server", Auto, servers{refused, byTransport(truncate, healthy)}, "NOERROR 3ms udp0 udp1 tcp1"},
		{"truncated, UDP only", UDPOnly, servers{needsLargeUDP}, "NOERROR 2ms udp0 udp0"},
		{"truncated, TCP closed", Auto, servers{byTransport(needsLargeUDP, reject)}, "NOERROR 2ms udp0 tcp0 tcp0 tcp0 udp0"},
		{"truncated, TCP dropped", Auto, servers{byTransport(needsLargeUDP, drop)}, "NOERROR 202ms udp0 tcp0 udp0"},
		{"truncated, TCP fails", Auto, servers{byTransport(needsLargeUDP, servfail)}, "NOERROR 4ms udp0 tcp0 tcp0 udp0"},
		{"truncated, fragments dropped", Auto, servers{byTransport(when((*received).isLarge, drop, truncate), drop)}, "NOERROR+TC 401ms udp0 tcp0 udp0"},
		{"always truncated", Auto, servers{truncate}, "NOERROR+TC 5ms udp0 tcp0 tcp0 tcp0 udp0"},

		{"mismatch", Auto, servers{byTransport(wrongID, healthy)}, "NOERROR 2ms udp0 tcp0"},
		{"mismatch, UDP only", UDPOnly, servers{script(wrongID, healthy)}, "NOERROR 2ms udp0 udp0"},
		{"only mismatches", Auto, servers{wrongID}, "network 4ms udp0 tcp0 tcp0 tcp0"},

		{"rejected once", Auto, servers{script(reject, healthy)}, "NOERROR 1ms udp0 udp0"},
		{"rejected after the last retry", Auto, servers{script(delayed(3100*ms, reject), drop, delayed(300*ms, healthy))}, "NOERROR 3.301s udp0 udp0 udp0"},
		{"closed port", Auto, servers{reject}, "network 0s udp0 udp0 tcp0"},
		{"closed port, next server", Auto, servers{reject, nxdomain}, "NXDOMAIN 1ms udp0 udp0 tcp0 udp1"},

		{"SERVFAIL", Auto, servers{servfail}, "SERVFAIL 2ms udp0 udp0"},
		{"SERVFAIL, next server", Auto, servers{servfail, healthy}, "NOERROR 2ms udp0 udp1"},
		{"first error wins", Auto, servers{servfail, refused}, "SERVFAIL 3ms udp0 udp1 udp1"},
		{"error without question", Auto, servers{bare}, "REFUSED 2ms udp0 udp0"},
		{"referral", Auto, servers{refer}, "referral 1ms udp0"},
		{"referral, next server", Auto, servers{refer, healthy}, "NOERROR 2ms udp0 udp1"},

		{"FORMERR for EDNS", Auto, servers{noEDNS(dns.RcodeFormatError, healthy)}, "NOERROR 2ms udp0 udp0"},
		{"NOTIMP for EDNS", Auto, servers{noEDNS(dns.RcodeNotImplemented, healthy)}, "NOERROR 2ms udp0 udp0"},
		{"BADVERS", Auto, servers{noEDNS(dns.RcodeBadVers, healthy)}, "NOERROR 2ms udp0 udp0"},
		{"FORMERR either way", Auto, servers{rcode(dns.RcodeFormatError)}, "FORMERR 2ms udp0 udp0"},

		// An internal resolver, followed by a public one that does not know the name.
		{"internal is slow", Auto, servers{delayed(1100*ms, healthy), nxdomain}, "NOERROR 1.101s udp0 udp1"},
		{"internal is slow without EDNS", Auto, servers{noEDNS(dns.RcodeFormatError, delayed(1100*ms, healthy)), nxdomain}, "NOERROR 1.102s udp0 udp0 udp1"},
		{"internal fails", Auto, servers{servfail, nxdomain}, "SERVFAIL 2ms udp0 udp1"},
		{"internal drops the name", Auto, servers{script(drop), nxdomain}, "timeout 5s udp0 udp1 udp0 udp0"},
		{"internal lacks TCP", Auto, servers{byTransport(truncate, reject), nxdomain}, "NOERROR+TC 2ms udp0 tcp0 tcp0 tcp0 udp0"},
		{"internal refuses", Auto, servers{refused, nxdomain}, "NXDOMAIN 2ms udp0 udp1"},
		{"internal is dead", Auto, servers{drop, nxdomain}, "NXDOMAIN 2.6s udp0 udp1 udp0 tcp0"},
	} {
		bubble(t, tt.name, func(t *testing.T) {
			if got := newServers(t, tt.protocol, tt.servers...).trace(query(external)); got != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

func TestExchangeWithService(t *testing.T) {
	alias := query(inCluster)
	alias.External = true
	for _, tt := range []struct {
		name     string
		query    Query
		endpoint handler
		want     string
	}{
		{"cluster name", query(inCluster), healthy, "NOERROR 1ms tcp0"},
		{"external name", query(external), healthy, "NOERROR 1ms udp0"},
		{"ExternalName Service", alias, healthy, "NOERROR 1ms udp0"},
		{"reverse zone", query("1.0.96.10.in-addr.arpa"), healthy, "NOERROR 1ms udp0"},
		{"connection stalls", query(inCluster), script(drop, healthy), "NOERROR 51ms tcp0 udp0"},
		{"second endpoint is dead too", query(inCluster), script(drop, drop, healthy), "NOERROR 101ms tcp0 udp0 udp0"},
		{"connection closed", query(inCluster), script(reject, healthy), "NOERROR 1ms tcp0 udp0"},
		{"rejected after a retry", query(external), script(delayed(300*ms, reject), delayed(150*ms, healthy)), "NOERROR 351ms udp0 udp0"},
		{"slow name is not hedged", query(external), script(delayed(190*ms, healthy)), "NOERROR 191ms udp0"},
		{"slow name is retransmitted early", query(external), script(delayed(900*ms, healthy)), "NOERROR 901ms udp0 udp0"},
		{"slow name gets 5 s", query(external), script(delayed(4900*ms, healthy)), "NOERROR 4.901s udp0 udp0 udp0 udp0"},
		{"SERVFAIL", query(inCluster), script(servfail, servfail, healthy), "NOERROR 3ms tcp0 udp0 udp0"},
		{"slow SERVFAIL", query(external), script(delayed(2600*ms, servfail)), "SERVFAIL 2.601s udp0 udp0 udp0"},
		{"retry is unanswered", query(external), script(servfail, drop), "SERVFAIL 3.001s udp0 udp0 udp0 udp0"},
		{"NXDOMAIN after SERVFAIL", query(external), script(servfail, nxdomain), "NXDOMAIN 2ms udp0 udp0"},
		{"REFUSED", query(external), script(refused), "REFUSED 2ms udp0 udp0"},
		{"blocked", query(external), script(blocks), "REFUSED 1ms udp0"},
		{"retransmission is refused", query(external), script(delayed(1500*ms, healthy), refused), "NOERROR 1.501s udp0 udp0 udp0"},
		{"delegation", query(external), script(modified(asReferral)), "NOERROR 1ms udp0"},
		{"truncated", query(external), script(truncate, healthy), "NOERROR 3ms udp0 tcp0"},
		{"truncated, then slow", query(external), script(truncate, byTransport(drop, delayed(900*ms, healthy))), "NOERROR 903ms udp0 tcp0 udp0 udp0"},
		{"lost twice", query(external), script(drop, drop, healthy), "NOERROR 1.001s udp0 udp0 udp0"},
		{"SERVFAIL after 100 ms", query(external), script(delayed(100*ms, servfail)), "SERVFAIL 404ms udp0 udp0 udp0 udp0"},
		{"SERVFAIL, then a slow answer", query(external), script(servfail, delayed(900*ms, healthy)), "NOERROR 902ms udp0 udp0 udp0"},

		{"TCP client", query(tcpClients), healthy, "NOERROR 2ms tcp0"},
		{"TCP client, slow name", query(tcpClients), script(delayed(900*ms, healthy)), "NOERROR 902ms tcp0"},
		{"TCP client, only TCP works", query(tcpClients), script(byTransport(drop, healthy)), "NOERROR 2ms tcp0"},
	} {
		bubble(t, tt.name, func(t *testing.T) {
			n := newService(t, healthy).warm()
			n.set(tt.endpoint)
			if got := n.trace(tt.query); got != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
			if time.Sleep(time.Minute); n.everUnhealthy() {
				t.Error("one name made a path unhealthy")
			}
		})
	}
}

// warm opens the pipelined connection and samples the round-trip times.
func (n *fakeNet) warm() *fakeNet {
	n.expect(external, "NOERROR", ms)
	time.Sleep(time.Second)
	n.drain()
	return n
}

// trace describes an exchange, and checks that no two of its transmissions share a socket.
func (n *fakeNet) trace(q Query) string {
	result, took := n.resolve(q)
	parts, used := []string{result, took.String()}, map[*flow]bool{}
	queries, _ := n.drain()
	for _, r := range queries {
		parts = append(parts, fmt.Sprint(r.flow.network, r.flow.server.Addr().As4()[3]))
		if used[r.flow] {
			n.t.Errorf("transmission %d reused a socket", len(parts)-2)
		}
		used[r.flow] = true
	}
	return strings.Join(parts, " ")
}

// After a wrong guess, even a spoofed response with the right ID is ignored, on any socket of the query.
func TestMismatchEndsUDP(t *testing.T) {
	spoof := modified(func(m *dns.Msg) { m.Answer[0].(*dns.A).A = net.IP{198, 51, 100, 66} })
	for name, udp := range map[string]handler{
		"same socket":    func(r *received) { wrongID(r); spoof(r) },
		"earlier socket": script(delayed(1010*ms, spoof), wrongID),
	} {
		bubble(t, name, func(t *testing.T) {
			n := newServers(t, Auto, byTransport(udp, delayed(100*ms, healthy)))
			n.expect(external, "NOERROR", 1200*ms)
			if s := n.Stats(); s.Paths[UDP].Mismatched != 1 || s.Fallbacks != 1 {
				t.Errorf("got %d mismatches and %d fallbacks, want 1 of each", s.Paths[UDP].Mismatched, s.Fallbacks)
			}
		})
	}
}

func TestEDNSFallbackIsPerQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newServers(t, Auto, script(rcode(dns.RcodeFormatError), healthy))
		n.load(external, 2, time.Second)
		if q, _ := n.drain(); len(q) != 3 || q[1].hasEDNS() || !q[2].hasEDNS() {
			t.Errorf("got %v, want only the second of three queries without EDNS", q)
		}
	})
}

func TestCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newServers(t, Auto, drop)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(100*ms, cancel)
		start := time.Now()
		for range 2 {
			if _, err := n.Exchange(ctx, query(external)); !errors.Is(err, context.Canceled) || time.Since(start) != 100*ms {
				t.Errorf("got %v after %v, want cancellation after 100ms", err, time.Since(start))
			}
		}
		if q, _ := n.drain(); len(q) != 1 {
			t.Errorf("sent %d queries, want 1", len(q))
		}
	})
}

func TestExchangeSurvivesClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		n.set(delayed(20*ms, healthy))
		time.AfterFunc(10*ms, n.Close)
		n.expect(inCluster, "NOERROR", 21*ms)
		n.expect(inCluster, "NOERROR", 21*ms)
	})
}

// FuzzExchange gives each transmission an arbitrary fate. The exchange must end in time, return
// nothing invalid and leak nothing.
func FuzzExchange(f *testing.F) {
	f.Add([]byte{1, 2, 3, 4, 5, 6, 7, 0}, true)
	f.Add([]byte{0x46, 0x18, 9, 0x77, 2, 10}, false)
	fates := []handler{
		healthy, drop, reject, servfail, refused, nxdomain, truncate, wrongID, rcode(dns.RcodeFormatError), modified(asReferral),
		func(r *received) { _, _ = r.flow.peer.Write([]byte{0, 100, 1}) }, // an incomplete frame
	}
	f.Fuzz(func(t *testing.T, plan []byte, service bool) {
		synctest.Test(t, func(t *testing.T) {
			var steps []handler
			for _, b := range plan {
				steps = append(steps, delayed(time.Duration(b>>4)*150*ms, fates[int(b&15)%len(fates)]))
			}
			h := script(append(steps, drop)...)
			n := newServers(t, Auto, h, h)
			if service {
				n = newService(t, h, drop)
			}
			for _, name := range []string{external, inCluster} {
				if _, took := n.resolve(query(name)); took > defaultTimeout {
					t.Errorf("took %v", took)
				}
			}
		})
	})
}

// After a short pause CoreDNS admits the first attempt, and its max_concurrent refuses the hedge.
func TestRefusedHedge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy).warm()
		resumes := time.Now().Add(110 * ms)
		paused := func(h handler) handler { return func(r *received) { delayed(time.Until(resumes), h)(r) } }
		n.set(when((*received).isProbe, paused(healthy), script(paused(delayed(200*ms, healthy)), paused(refused))))
		n.expect(external, "NOERROR", 311*ms)
	})
}

// About one query in 100 uses up its flows on the dead endpoint, and then waits for a retransmission.
func TestErrorBesideADeadEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, healthy, healthy).warm()
		n.set(drop, script(servfail))
		slow := 0
		for range 50 {
			got, took := n.resolve(query(external))
			if got != "SERVFAIL" || took >= defaultTimeout {
				t.Errorf("got %s after %v, want SERVFAIL before the timeout", got, took)
			}
			if took > 1500*ms {
				slow++
			}
			time.Sleep(time.Minute)
		}
		if slow > 5 {
			t.Errorf("%d of 50 queries took over 1.5 s", slow)
		}
	})
}

// The caller can reinject the query, whereas TCP would time out.
func TestMismatchWithoutTCP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, byTransport(script(wrongID), drop))
		for _, p := range n.service.Paths {
			n.health.Suspect(p)
		}
		time.Sleep(2 * time.Second)
		n.expect(external, "network", ms)
	})
}

func TestManyTCPQueriesKeepTheirTransport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newService(t, script(byTransport(drop, delayed(100*ms, healthy))))
		if failed, slowest := n.load(tcpClients, 120, 0); failed > 0 || slowest > 500*ms {
			t.Errorf("%d of 120 queries failed, and the slowest took %v", failed, slowest)
		}
	})
}
