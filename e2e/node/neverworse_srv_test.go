//go:build linux && system

package node

import (
	"fmt"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// srvShape is what a client can use of a response. The records themselves are in no fixed order.
type srvShape struct {
	Truncated          bool
	Targets, Addresses int
}

// querySRV asks over UDP, without EDNS if buffer is 0.
func (n *node) querySRV(from *testbed.Namespace, name string, buffer uint16) srvShape {
	n.t.Helper()
	m := new(dns.Msg).SetQuestion(name, dns.TypeSRV)
	if buffer > 0 {
		m.SetEdns0(buffer, false)
	}
	wire, err := m.Pack()
	must(n.t, err)
	wire, err = testbed.Exchange(n.t.Context(), from, "udp", clusterIP4, wire)
	must(n.t, err)
	must(n.t, m.Unpack(wire))
	shape := srvShape{Truncated: m.Truncated, Targets: len(m.Answer)}
	for _, rr := range m.Extra {
		if _, ok := rr.(*dns.A); ok {
			shape.Addresses++
		}
	}
	return shape
}

// A client that reads the targets' addresses from the additional section needs TC if any is
// missing.
func TestSRVAnswersOfEverySize(t *testing.T) {
	t.Parallel()
	const maxPods = 100
	n := newCoreDNSNode(t, testbed.KubeadmCorefile, func(c *cluster) {
		for size := 1; size <= maxPods; size++ {
			hosts := map[string]string{}
			for i := range size {
				hosts[fmt.Sprintf("pod-%02d", i)] = fmt.Sprintf("10.200.%d.%d", size, 1+i)
			}
			c.services[fmt.Sprintf("default/set%03d", size)] = testbed.ServiceSpec{Hosts: hosts}
		}
	})
	control := n.addPod("default/control", `annotations: {dnsguard.io/intercept: "false"}`)
	d := n.startCache()
	n.awaitCut(serviceName("org"))
	n.expectUncached(control)

	// The daemon answers the host, and the pod's first query. The kernel answers later ones if they
	// are small.
	clients := []*testbed.Namespace{n.Node.Namespace, n.pod.Namespace, n.pod.Namespace}
	for size := 1; size <= maxPods; size++ {
		name := "_http._tcp." + serviceName(fmt.Sprintf("set%03d", size))
		for _, buffer := range []uint16{0, 1232, 4096} {
			want := n.querySRV(control.Namespace, name, buffer)
			if !want.Truncated && (want.Targets != size || want.Addresses != size) {
				t.Fatalf("%d pods, buffer %d: CoreDNS sent %+v", size, buffer, want)
			}
			for _, from := range clients {
				if got := n.querySRV(from, name, buffer); got != want {
					t.Errorf("%d pods, buffer %d, from %v: got %+v, CoreDNS sends %+v", size, buffer, from, got, want)
				}
			}
		}
	}
	if d.metric("dnsguard_responses_total", `source="kernel"`) == 0 {
		t.Error("the kernel answered no query")
	}
}
