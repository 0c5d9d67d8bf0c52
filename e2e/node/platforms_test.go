package node

import (
	"fmt"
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
