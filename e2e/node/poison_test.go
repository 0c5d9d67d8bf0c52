//go:build linux && system

package node

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestCachePoisoning has a pod answer dnsguard's upstream query from a DNS pod's address. The test
// gives it the source port and ID, and holds the real response back, so that luck plays no part.
// A right first guess must poison the cache, and any later one must not.
func TestCachePoisoning(t *testing.T) {
	t.Parallel()
	const external, cluster = "v4only.example.com.", "web.prod.svc.cluster.local."
	forEachFamily(t, func(t *testing.T, f family) {
		for title, tt := range map[string]struct {
			name         string
			wrongGuesses uint16
		}{
			"external name, first guess":  {external, 0},
			"external name, second guess": {external, 1},
			"cluster name, first guess":   {cluster, 0},
			"cluster name, second guess":  {cluster, 1},
		} {
			t.Run(title, func(t *testing.T) {
				name := tt.name
				n := newNode(t)
				endpoint, attacker := n.dns[0], n.addPod("evil/attacker")
				n.setEndpoints(endpoint)
				must(t, n.Node.Sysctl("net.ipv4.conf.all.rp_filter", "2"))
				if f.clusterIP.Addr().Is6() { // make the forwarder use IPv6
					nft(t, endpoint.Namespace, "table ip v6only { chain input { type filter hook input priority 0; policy drop; }; }")
				}
				server, settings := f.clusterIP, intercepting(n)
				d := n.start("a", settings...)
				defer d.stop()
				await(t, "a first answer", func() bool { return n.query(n.pod.Namespace, "udp", server, "api.example.com.") == nil })
				spoofer := bindForeign(t, attacker, netip.AddrPortFrom(f.addr(endpoint.Pod), 53))
				nextQuery := sniffQueries(t, endpoint.Pod, f.addr(endpoint.Pod))

				must(t, endpoint.Server.SetFaults(testbed.Faults{Unresponsive: true}))
				var lookup sync.WaitGroup
				defer lookup.Wait()
				lookup.Go(func() { _ = n.query(n.pod.Namespace, "udp", server, name) })
				query, from := nextQuery(name)
				retry, retryFrom := nextQuery(name)
				evil := net.IP{198, 51, 100, 66}
				guess := func(id uint16, to net.Addr) {
					m := new(dns.Msg).SetReply(query)
					m.Id, m.Answer = id, []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 30}, A: evil}}
					wire, err := m.Pack()
					must(t, err)
					_, err = spoofer.WriteTo(wire, to)
					must(t, err)
				}
				guess(query.Id+tt.wrongGuesses, from)
				if tt.wrongGuesses > 0 { // the query's other ports give no further guess either
					guess(query.Id, from)
					await(t, "the mismatch", func() bool { return d.metric("dnsguard_upstream_mismatched_responses_total") > 0 })
					guess(retry.Id, retryFrom)
				} else {
					lookup.Wait() // or a retransmission could get the real response first
				}
				must(t, endpoint.Server.SetFaults(testbed.Faults{}))
				lookup.Wait()

				got := n.reply("udp", server, name, dns.TypeA)
				if len(got.Answer) != 1 || got.Answer[0].(*dns.A).A.Equal(evil) != (tt.wrongGuesses == 0) {
					t.Errorf("the victim got %v", got.Answer)
				}
			})
		}
	})
}

// bindForeign binds a UDP socket in the pod to another host's address, as CAP_NET_RAW permits.
func bindForeign(t *testing.T, pod *testbed.Pod, addr netip.AddrPort) (conn net.PacketConn) {
	t.Helper()
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		controlErr := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_TRANSPARENT, 1) })
		return errors.Join(controlErr, err)
	}}
	must(t, pod.Do(func() (err error) {
		conn, err = config.ListenPacket(context.Background(), "udp", addr.String())
		return err
	}))
	t.Cleanup(func() { conn.Close() })
	return conn
}

// sniffQueries returns a function that waits for the pod to receive a UDP query for a name.
func sniffQueries(t *testing.T, pod *testbed.Pod, addr netip.Addr) func(name string) (*dns.Msg, *net.UDPAddr) {
	t.Helper()
	var conn *net.IPConn
	must(t, pod.Do(func() (err error) {
		conn, err = net.ListenIP("ip:udp", &net.IPAddr{IP: addr.AsSlice()})
		return err
	}))
	t.Cleanup(func() { conn.Close() })
	return func(name string) (*dns.Msg, *net.UDPAddr) {
		must(t, conn.SetReadDeadline(time.Now().Add(eventually)))
		for buf := make([]byte, 1500); ; {
			size, from, err := conn.ReadFromIP(buf)
			must(t, err)
			const udpHeader = 8
			if m := new(dns.Msg); m.Unpack(buf[udpHeader:size]) == nil && len(m.Question) == 1 && m.Question[0].Name == name {
				return m, &net.UDPAddr{IP: from.IP, Port: int(binary.BigEndian.Uint16(buf))}
			}
		}
	}
}
