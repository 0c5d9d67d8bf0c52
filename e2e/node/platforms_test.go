package node

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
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

// TestCalicoEBPF imitates Calico's eBPF dataplane, which delivers replies with bpf_redirect_peer,
// past the veth's egress hook.
func TestCalicoEBPF(t *testing.T) {
	t.Parallel()
	testenv.RequireKernel(t, 6, 6) // the imitation uses tcx
	n := newNode(t)
	n.runIP("link add bpfin.cali type veth peer bpfout.cali")
	mac := linkAttrs(t, n.pod.Namespace, "eth0").HardwareAddr
	n.runIP("link add detour0 up type veth peer detour1 address %v", mac)
	n.runIP("link set detour1 up")
	n.runIP("neigh add %v lladdr %v dev detour0", n.pod.IP4, mac)
	n.runIP("route add %v dev detour0 table 100", n.pod.IP4)
	for _, d := range n.dns {
		n.runIP("rule add iif %s lookup 100", vethOf(d.Pod))
	}
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, License: "MIT", Instructions: asm.Instructions{
		asm.Mov.Imm(asm.R1, int32(linkAttrs(t, n.Node.Namespace, vethOf(n.pod)).Index)),
		asm.Mov.Imm(asm.R2, 0), asm.FnRedirectPeer.Call(), asm.Return(),
	}})
	must(t, err)
	defer program.Close()
	options := link.TCXOptions{Program: program, Interface: linkAttrs(t, n.Node.Namespace, "detour1").Index, Attach: ebpf.AttachTCXIngress}
	var attached link.Link
	must(t, n.Node.Do(func() (err error) { attached, err = link.AttachTCX(options); return err }))
	defer attached.Close()
	await(t, "the control", func() bool { return n.query(n.pod.Namespace, "udp", clusterIP4, cachedName) == nil })

	others := n.attachedPrograms()
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	const queries = 20
	before := n.upstreamQueries()
	for range queries {
		must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
	}
	if got, programs := n.upstreamQueries()-before, n.attachedPrograms(); got != queries || programs != others {
		t.Errorf("%d of %d queries reached kube-dns, and dnsguard attached %d programs", got, queries, programs-others)
	}
	d.awaitDiagnosis(exitOK, "dnsguard is not intercepting queries on this node: dnsguard does not cache under Calico's eBPF dataplane")
}
