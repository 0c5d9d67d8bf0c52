//go:build linux && system

package node

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

const (
	clientCookie = "0102030405060708"
	serverCookie = "010000006700000011223344aabbccdd"
)

// serveEDNS issues server cookies, as BIND does, for names under cookie.test. Its A record is
// the client's subnet if there is one, and otherwise 192.0.2.1.
func serveEDNS(w dns.ResponseWriter, q *dns.Msg) {
	m, name, addr := new(dns.Msg).SetReply(q), q.Question[0].Name, net.IPv4(192, 0, 2, 1)
	m.RecursionAvailable = true
	if opt := q.IsEdns0(); opt != nil {
		out := m.SetEdns0(1232, false).IsEdns0()
		for _, option := range opt.Option {
			switch o := option.(type) {
			case *dns.EDNS0_COOKIE:
				if strings.HasSuffix(name, ".cookie.test.") {
					o.Cookie = o.Cookie[:len(clientCookie)] + serverCookie
					out.Option = append(out.Option, o)
				}
			case *dns.EDNS0_SUBNET:
				addr, o.SourceScope = o.Address, o.SourceNetmask
				out.Option = append(out.Option, o)
			}
		}
	}
	if q.Question[0].Qtype == dns.TypeA {
		m.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 300}, A: addr}}
	}
	_ = w.WriteMsg(m)
}

// TestEDNSOptions checks that cookies and client subnets work the same while dnsguard starts and
// crashes. CoreDNS passes both through in a block without the cache plugin. The options are
// checked directly because older versions of c-ares do not use cookies (design note 0021).
func TestEDNSOptions(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		server := netip.AddrPortFrom(n.external.IP4, 5300)
		serveDNS(t, n.external.Namespace, server, dns.HandlerFunc(serveEDNS))
		n.corefile += fmt.Sprintf("\ntest:53 {\n forward . %v\n}\n", server)
		n.dns = []*testbed.DNSPod{n.addCoreDNS("dns-c")}
		n.setEndpoints(n.dns...)

		check := func(name, want string, options ...dns.EDNS0) {
			t.Helper()
			conn, err := n.pod.Dial(t.Context(), "udp", f.clusterIP.String())
			must(t, err)
			defer conn.Close()
			q := new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(1232, false)
			q.IsEdns0().Option = options
			m, _, err := (&dns.Client{Timeout: eventually}).ExchangeWithConn(q, &dns.Conn{Conn: conn})
			if err != nil || len(m.Answer) != 1 || fmt.Sprint(m.Answer[0].(*dns.A).A, m.IsEdns0().Option) != want {
				t.Fatalf("%s with %v: got %v, %v; want %s", name, options, m, err, want)
			}
		}
		cares, clients := libcClientNamed(t, "c-ares"), map[string]*libcProcess{}
		for _, phase := range []struct{ name, newClient string }{{"before", "cookie"}, {"running", "plain"}, {"crashed", ""}, {"restarted", ""}} {
			var d *daemon
			if phase.name == "running" || phase.name == "restarted" {
				d = n.start("a", intercepting(n)...)
			}
			if phase.newClient != "" {
				p, err := cares.start(n.pod, testbed.ResolvConf(f.clusterIP.Addr(), "default"))
				must(t, err)
				t.Cleanup(func() { must(t, p.stop()) })
				clients[phase.newClient] = p
			}
			for i := range 30 {
				for zone, p := range clients {
					name := fmt.Sprintf("%s%d.%s.test.", phase.name, i, zone)
					if i%2 == 0 {
						check(name, "192.0.2.1 []")
						check(name, "192.0.2.1 []") // puts the answer in the kernel
					}
					if got, err := p.lookup(name); err != nil || strings.TrimSpace(got) != "192.0.2.1" {
						t.Fatalf("c-ares: %s = %q, %v", name, got, err)
					}
				}
			}
			cookie, plain := phase.name+".cookie.test.", phase.name+".plain.test."
			for range 3 {
				check(cookie, "192.0.2.1 ["+clientCookie+serverCookie+"]", &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: clientCookie + serverCookie})
				check(plain, "198.51.100.0 [198.51.100.0/24/24]", &dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, Address: net.IPv4(198, 51, 100, 0)})
				check(plain, "192.0.2.1 []", &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: clientCookie})
			}
			if d != nil {
				before := n.count(cookie, dns.TypeA)
				if check(cookie, "192.0.2.1 []"); n.count(cookie, dns.TypeA) != before {
					t.Errorf("%s: the answer to a query with a server cookie was not cached", phase.name)
				}
				d.kill()
			}
		}
	})
}
