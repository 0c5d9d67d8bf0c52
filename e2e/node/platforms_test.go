//go:build linux && system

package node

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// vethOf returns the name of the node's end of a pod's veth.
func vethOf(p *testbed.Pod) string { return fmt.Sprintf("veth%d", p.IP4.As4()[3]) }

// runIP runs ip(8) on the node.
func (n *node) runIP(format string, args ...any) {
	n.t.Helper()
	n.run("ip", strings.Fields(fmt.Sprintf(format, args...))...)
}

func linkAttrs(t *testing.T, ns *testbed.Namespace, name string) *netlink.LinkAttrs {
	t.Helper()
	var l netlink.Link
	must(t, ns.Do(func() (err error) { l, err = netlink.LinkByName(name); return err }))
	return l.Attrs()
}

// declareLocal makes the API show that DNS pods run on this node.
func (n *node) declareLocal(pods ...*testbed.DNSPod) {
	n.update(func(c *cluster) {
		for _, d := range pods {
			c.setEndpoint(d, "{ready: true}, nodeName: "+testbed.NodeName)
			c.pods = append(c.pods, clusterPod{name: d.Name, namespace: "kube-system", pod: d.Pod})
		}
	})
}

// queryEach queries each server for cachedName, over UDP and over TCP in each round. It returns how
// many queries were answered, and how many reached kube-dns.
func (n *node) queryEach(pod *testbed.Pod, servers []netip.AddrPort, rounds int) (answered, forwarded int) {
	before := n.upstreamQueries()
	for range rounds {
		for _, server := range servers {
			for _, network := range []string{"udp", "tcp"} {
				if n.query(pod.Namespace, network, server, cachedName) == nil {
					answered++
				}
			}
		}
	}
	return answered, n.upstreamQueries() - before
}

// awaitCached waits until the pod is served from the cache, at every address and over both transports.
func (n *node) awaitCached(pod *testbed.Pod) {
	n.t.Helper()
	await(n.t, pod.Name+" to be served from the cache", func() bool {
		answered, forwarded := n.queryEach(pod, n.servers(), 1)
		return answered == 2*len(n.servers()) && forwarded == 0
	})
}

// routeThroughGateway replaces the node's routes to its pods with one through a gateway, which
// delivers to their veths.
func (n *node) routeThroughGateway() {
	n.t.Helper()
	n.runIP("link add join0 up type veth peer join1")
	n.runIP("link set join1 up")
	var rules strings.Builder
	for _, p := range n.cluster.pods {
		for family, addr := range map[string]netip.Addr{"ip": p.pod.IP4, "ip6": p.pod.IP6} {
			if !addr.IsValid() {
				continue
			}
			gateway := map[string]string{"ip": "100.64.0.1", "ip6": "fe80::1"}[family]
			n.runIP("neighbour replace %s lladdr 0a:58:00:00:00:01 dev join0", gateway)
			n.runIP("route replace %v via %s dev join0 onlink", addr, gateway)
			fmt.Fprintf(&rules, "%s daddr %v ether daddr set %v fwd to %s\n", family, addr, linkAttrs(n.t, p.pod.Namespace, "eth0").HardwareAddr, vethOf(p.pod))
		}
	}
	nft(n.t, n.Node.Namespace, "table netdev gateway { chain in { type filter hook ingress device join1 priority 0\n"+rules.String()+"}; }")
}

// TestPodsBehindGateway checks a node whose routes to its pods, including CoreDNS, do not lead to
// their veths. Kube-OVN has a logical router in between, and EKS with security groups the VPC.
func TestPodsBehindGateway(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		n.declareLocal(n.dns...)
		n.routeThroughGateway()
		if guarded {
			defer n.start("a", intercepting(n)...).stop()
			n.awaitCached(n.pod)
		}
		servers := append(testbed.Endpoints(n.dns...), clusterIP4)
		if n.IPv6 {
			servers = append(servers, clusterIP6)
		}
		if answered, _ := n.queryEach(n.pod, servers, 2); answered != 4*len(servers) {
			t.Errorf("%d of %d queries were answered", answered, 4*len(servers))
		}
		for _, libc := range []testbed.Libc{testbed.Glibc, testbed.Musl} {
			for _, from := range []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace} {
				if got := n.getaddrinfo(libc, from, clusterIP4, "cart"); got != "10.96.7.5" {
					t.Errorf("%s in %v: cart = %q", libc, from, got)
				}
			}
		}
	})
}
