//go:build linux && system

// Guarantee: with the configuration in SECURITY.md, a pod that forges responses cannot change a
// cluster name.

package node

import (
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestClusterDomainOverTCP has a pod answer every UDP query that dnsguard sends for a Service. The
// pod is told each port and ID, and CoreDNS's own response is dropped, so the attack succeeds if
// there is any such query.
func TestClusterDomainOverTCP(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile(filepath.Join(root, "SECURITY.md"))
	must(t, err)
	withPreset := regexp.MustCompile("(?s)```yaml\n(upstreams:.*?)\n```").FindStringSubmatch(string(page))[1]
	withoutPreset := withPreset[:strings.LastIndex(withPreset, "\n")]

	const victim, trueAddr = "db.pay.svc.cluster.local.", "10.96.7.6"
	for name, tt := range map[string]struct {
		upstreams  string
		tcpBlocked bool
		want       string
	}{
		"default":             {upstreams: directRoot, want: forgedAddr},
		"TCP":                 {upstreams: withoutPreset, want: trueAddr},
		"TCP with the preset": {upstreams: withPreset, want: trueAddr},
		"TCP is blocked":      {upstreams: withPreset, tcpBlocked: true, want: trueAddr}, // from the watch of the Services
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newDirectNode(t, eksCorefile(t))
			attacker := n.addPod("evil/attacker")
			must(t, n.Node.Sysctl("net.ipv4.conf.all.rp_filter", "2"))
			n.startCache(tt.upstreams)
			n.awaitIntercepted(n.pod, clusterIP4)
			n.awaitServiceWatch()
			if tt.upstreams == withPreset {
				n.expectDirect(n.pod.Namespace, clusterIP4, "direct")
			}

			var forged atomic.Int64
			for _, d := range n.dns {
				n.forgeResponses(attacker, d.Pod, victim, &forged)
				// The first four bytes of the question's name.
				nft(t, d.Namespace, "table inet attack { chain out { type filter hook output priority 0; udp sport 53 @th,160,32 0x02646203 drop; }; }")
				if tt.tcpBlocked {
					nft(t, d.Namespace, "add rule inet attack out tcp sport 53 drop")
				}
			}

			for range 3 { // the later answers are cached, or come after a failure
				m := n.reply("udp", clusterIP4, victim, dns.TypeA)
				if len(m.Answer) != 1 || m.Answer[0].(*dns.A).A.String() != tt.want {
					t.Errorf("the victim got %v, want %s", m.Answer, tt.want)
				}
			}
			if got := forged.Load(); (got > 0) != (tt.want == forgedAddr) {
				t.Errorf("the attacker had %d queries to answer", got)
			}
		})
	}
}

const forgedAddr = "198.51.100.66"

// forgeResponses makes attacker answer, in each IP family, the node's UDP queries for name that
// reach server.
func (n *node) forgeResponses(attacker, server *testbed.Pod, name string, count *atomic.Int64) {
	t := n.t
	t.Helper()
	for _, addr := range []netip.Addr{server.IP4, server.IP6} {
		if !addr.IsValid() {
			continue
		}
		spoofer := bindForeign(t, attacker, netip.AddrPortFrom(addr, 53))
		var sniffer *net.IPConn
		must(t, server.Do(func() (err error) {
			sniffer, err = net.ListenIP("ip:udp", &net.IPAddr{IP: addr.AsSlice()})
			return err
		}))

		var forging sync.WaitGroup
		t.Cleanup(func() {
			sniffer.Close()
			forging.Wait()
		})
		forging.Go(func() {
			const udpHeader = 8
			for buf := make([]byte, 1500); ; {
				size, from, err := sniffer.ReadFromIP(buf)
				if err != nil {
					return
				}
				query := new(dns.Msg)
				reinjected := from.IP.Equal(n.pod.IP4.AsSlice()) // as exposed as without dnsguard, and never cached
				if query.Unpack(buf[udpHeader:size]) != nil || query.Question[0].Name != name || reinjected {
					continue
				}
				count.Add(1)
				m := new(dns.Msg).SetReply(query)
				m.Answer = []dns.RR{&dns.A{
					Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 30},
					A:   net.ParseIP(forgedAddr),
				}}
				wire, _ := m.Pack() // the control case fails if this or the write does
				_, _ = spoofer.WriteTo(wire, &net.UDPAddr{IP: from.IP, Port: int(binary.BigEndian.Uint16(buf))})
			}
		})
	}
}
