//go:build linux && (system || long)

package node

import (
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// slowTCPResolver gives largeName 100 addresses, whose third byte is its generation. Like BIND and
// Unbound, it sends at most 1,232 bytes over UDP. TCP takes 400 ms longer.
type slowTCPResolver struct {
	otherNames dns.Handler
	generation atomic.Int32
}

const largeName = "pool.large.test."

func (s *slowTCPResolver) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	if query.Question[0].Name != largeName {
		s.otherNames.ServeDNS(w, query)
		return
	}
	m := new(dns.Msg).SetReply(query).SetEdns0(1232, false)
	m.RecursionAvailable = true
	header := dns.RR_Header{Name: largeName, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: uint32(shortTTL.Seconds())}
	generation := byte(s.generation.Load())
	for i := range byte(100) {
		m.Answer = append(m.Answer, &dns.A{Hdr: header, A: net.IP{10, 200, generation, i}})
	}
	if w.LocalAddr().Network() == "udp" {
		m.Truncate(1232)
	} else {
		time.Sleep(400 * time.Millisecond)
	}
	_ = w.WriteMsg(m) // the client may have disconnected
}

// lookUpGeneration asks for largeName as Prometheus's DNS discovery would: with a buffer of 4,096
// bytes, and over TCP after TC.
func (n *node) lookUpGeneration() byte {
	n.t.Helper()
	client := dns.Client{Timeout: answerTime}
	query := new(dns.Msg).SetQuestion(largeName, dns.TypeA).SetEdns0(4096, false)
	m, _, err := client.ExchangeWithConn(query, clientPath{n.pod.Namespace, "udp"}.dial(n.t, clusterIP4))
	must(n.t, err)
	if m.Truncated {
		m = n.reply("tcp", clusterIP4, largeName, dns.TypeA)
	}
	if len(m.Answer) != 100 {
		n.t.Fatalf("want 100 addresses:\n%v", m)
	}
	return m.Answer[0].(*dns.A).A[2]
}

// Only the client's own retry over TCP can refresh the name, so a stale answer must not prevent it.
func TestLargeAnswerChangesBehindSlowTCP(t *testing.T) {
	t.Parallel()
	for route, settings := range map[string][]string{"control": nil, "through CoreDNS": nil, "direct": {directRoot}} {
		t.Run(route, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNodeWithoutPods(t, testbed.KubeadmCorefile)
			resolver := &slowTCPResolver{otherNames: n.external.Server}
			pod := testenv.AddPod(t, n.Testbed, "resolver")
			serveDNS(t, pod.Namespace, pod.Endpoints()[0], resolver)
			n.setNameservers(pod.IP4)
			n.startCoreDNS()
			d := n.startIf(route != "control", settings...)
			d.prime(func() { n.lookUpGeneration() })

			// Other names give the retransmission timeout its usual value.
			for i := range 100 {
				n.reply("udp", clusterIP4, fmt.Sprint("n", i, ".uncached.example.com."), dns.TypeA)
			}
			resolver.generation.Store(1)

			// Each lookup waits for all TTLs to end. On a slow host, the stale timer can answer one.
			outdated := 0
			await(t, "the new addresses", func() bool {
				time.Sleep(shortTTL + 2*time.Second)
				current := n.lookUpGeneration() == 1
				if !current {
					outdated++
				}
				return current
			})
			if realTime && outdated > 0 {
				t.Errorf("%d lookups were outdated", outdated)
			}
		})
	}
}
