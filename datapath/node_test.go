package datapath_test

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestNode serves clients on the node itself: with an endpoint in a pod of this node, and with one
// beyond the node's uplink. What happens to the daemon costs them no answer, not even one whose
// socket is connected all the time.
func TestNode(t *testing.T) {
	for _, clsact := range []bool{false, true} {
		for _, beyond := range []bool{false, true} {
			t.Run(fmt.Sprintf("clsact=%v,uplink=%v", clsact, beyond), func(t *testing.T) {
				l := testenv.New(t)
				pod := testenv.AddDNS(t, l, "dns")[0]
				ends, server := pod.Endpoints(), pod.Server
				if beyond {
					ends = []netip.AddrPort{netip.MustParseAddrPort("172.30.0.1:53"), netip.MustParseAddrPort("[fd00:172:30::1]:53")}
					var err error
					if server, err = testbed.NewDNSServer(t.Context(), l.Gateway, []*testbed.Zone{testbed.ClusterZone(), testbed.ExternalZone()}, ends...); err != nil {
						t.Fatal(err)
					}
					defer server.Close()
					if err := l.DNS.SetEndpoints(ends...); err != nil {
						t.Fatal(err)
					}
				}
				d := start(t, l, orders{Servers: servers(l), Clsact: clsact, Ends: []netip.Addr{ends[0].Addr(), ends[1].Addr()}})
				var clients []func(network string) error
				for _, s := range servers(l) {
					clients = append(clients, nodeClient(t, l, s))
				}
				ask := func(times int, network string) {
					t.Helper()
					for range times {
						for _, c := range clients {
							if err := c(network); err != nil {
								t.Error(err)
							}
						}
					}
				}
				d.await("the kernel answers", func(s state) bool {
					ask(5, "udp")
					return s.Positive > 50
				})
				asked := func() int {
					udp, tcp := server.Total()
					return udp + tcp
				}
				for last := -1; asked() != last; <-time.After(200 * time.Millisecond) { // what the daemon learns
					last = asked()
				}
				before := asked()
				ask(50, "udp")
				if n := asked() - before; n > 0 {
					t.Errorf("%d of 200 questions left the node", n)
				}
				// Probes of an endpoint, and our own questions, get there.
				for _, c := range []net.Conn{dial(t, l, ends[0], nil), dial(t, l, l.DNS.Addr(true), datapath.Own)} {
					before = asked()
					if err := askOver(c); err != nil || asked() == before {
						t.Errorf("%v was not asked: %v", c.RemoteAddr(), err)
					}
				}
				ask(1, "tcp")
				for _, signal := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGCONT, syscall.SIGKILL} {
					if err := d.Signal(signal); err != nil {
						t.Fatal(err)
					}
					for end := time.Now().Add(1500 * time.Millisecond); time.Now().Before(end); {
						ask(1, "udp")
					}
				}
				before = asked()
				ask(1, "udp")
				if n := asked() - before; n != 4 {
					t.Errorf("without a daemon %d of 4 questions have left the node", n)
				}
			})
		}
	}
}

// nodeClient returns a client on the node that asks over a new socket, and, over UDP, over one that it
// keeps.
func nodeClient(t *testing.T, l *testbed.Testbed, server netip.Addr) func(network string) error {
	t.Helper()
	to := netip.AddrPortFrom(server, 53)
	kept := dial(t, l, to, nil)
	return func(network string) error {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		m, err := testbed.Query(ctx, l.Node.Namespace, network, to, "www.example.com", dns.TypeA)
		if err != nil || len(m.Answer) == 0 {
			return fmt.Errorf("a new socket: %v: %w", m, err)
		}
		if network == "tcp" {
			return nil
		}
		return askOver(kept)
	}
}

// dial returns a UDP socket on the node.
func dial(t *testing.T, l *testbed.Testbed, to netip.AddrPort, control func(string, string, syscall.RawConn) error) (c net.Conn) {
	t.Helper()
	err := l.Node.Do(func() (err error) {
		c, err = (&net.Dialer{Control: control}).DialContext(t.Context(), "udp", to.String())
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func askOver(c net.Conn) error {
	query := new(dns.Msg).SetQuestion("www.example.com.", dns.TypeA)
	b, err := query.Pack()
	if err != nil {
		return err
	}
	if err := c.SetDeadline(time.Now().Add(2 * time.Second)); err != nil {
		return err
	}
	if _, err := c.Write(b); err != nil {
		return err
	}
	for b = make([]byte, 512); ; {
		n, err := c.Read(b)
		if err != nil {
			return fmt.Errorf("a socket that is kept: %w", err)
		}
		m := new(dns.Msg)
		if err := m.Unpack(b[:n]); err != nil {
			return err
		}
		if m.Id == query.Id {
			return nil
		}
	}
}
