//go:build linux && system && vm

package node

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestListenerIPVS replaces the DNAT rules with what kube-proxy sets up in IPVS mode. The ClusterIP
// is then a local address, and the source address of host clients.
func TestListenerIPVS(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	ipvs, err := ipvsFamily()
	must(t, err)
	nft(t, n.Node.Namespace, `delete table ip kube-proxy; delete table ip6 kube-proxy
		table inet kube-ipvs { chain postrouting {
			type nat hook postrouting priority 100
			oif != lo ip saddr 10.96.0.10 th dport 53 masquerade
			oif != lo ip6 saddr fd00:10:96::a th dport 53 masquerade
		}; }`)
	must(t, n.Node.Sysctl("net.ipv4.vs.conntrack", "1"))
	must(t, n.Node.Do(func() error {
		link := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "kube-ipvs0"}}
		err := netlink.LinkAdd(link)
		for _, ip := range []netip.AddrPort{clusterIP4, clusterIP6} {
			err = errors.Join(err, netlink.AddrAdd(link, &netlink.Addr{IPNet: netlink.NewIPNet(ip.Addr().AsSlice()), Flags: unix.IFA_F_NODAD}),
				addVirtualServer(ipvs, unix.IPPROTO_UDP, ip, testbed.Endpoints(n.dns...)),
				addVirtualServer(ipvs, unix.IPPROTO_TCP, ip, testbed.Endpoints(n.dns...)))
		}
		return err
	}))
	must(t, n.Node.AwaitAddresses(clusterIP4.Addr(), clusterIP6.Addr()))
	for _, p := range n.clientPaths() { // the control
		p.expect(t, clusterIP4, cachedName, "192.0.2.1")
		p.expect(t, clusterIP6, cachedName, "192.0.2.1")
	}
	d := n.start("a", intercepting(n)...)
	n.awaitServed("running", everyPath)
	if line := d.logged("kube-ipvs0"); line != "" {
		t.Errorf("kube-ipvs0 was taken for NodeLocal's interface: %s", line)
	}
	d.stop()
	n.awaitServed("stopped", noPath)
}

// ipvsFamily returns the generic netlink family of IPVS.
func ipvsFamily() (uint16, error) {
	f, err := netlink.GenlFamilyGet("IPVS")
	if err != nil {
		return 0, err
	}
	return f.ID, nil
}

// addVirtualServer adds a round-robin service in NAT mode. The attributes are in the order of
// IPVS_SVC_ATTR_* and IPVS_DEST_ATTR_* in linux/ip_vs.h.
func addVirtualServer(family, protocol uint16, service netip.AddrPort, endpoints []netip.AddrPort) error {
	const (
		newService     = 1 // IPVS_CMD_NEW_SERVICE
		newDestination = 5 // IPVS_CMD_NEW_DEST
	)
	send := func(command uint8, groups ...[][]byte) error {
		request := nl.NewNetlinkRequest(int(family), unix.NLM_F_ACK)
		request.AddRawData([]byte{command, 1, 0, 0})
		for i, values := range groups {
			group := nl.NewRtAttr(unix.NLA_F_NESTED|(i+1), nil)
			for j, value := range values {
				if value != nil {
					group.AddRtAttr(j+1, value)
				}
			}
			request.AddRawData(group.Serialize())
		}
		_, err := request.Execute(unix.NETLINK_GENERIC, 0)
		return err
	}
	ip := service.Addr()
	port := binary.BigEndian.AppendUint16(nil, 53)
	zero := nl.Uint32Attr(0)
	virtual := [][]byte{
		nl.Uint16Attr(uint16(nl.GetIPFamily(ip.AsSlice()))),
		nl.Uint16Attr(protocol),
		ip.AsSlice(),
		port,
		nil,                                // firewall mark
		nl.ZeroTerminated("rr"),            // scheduler
		make([]byte, 8),                    // flags
		zero,                               // timeout
		nl.Uint32Attr(uint32(ip.BitLen())), // netmask
	}
	err := send(newService, virtual)
	for _, e := range endpoints {
		if e.Addr().Is4() == ip.Is4() {
			weight := nl.Uint32Attr(1)
			destination := [][]byte{e.Addr().AsSlice(), port, zero, weight, zero, zero}
			err = errors.Join(err, send(newDestination, virtual, destination))
		}
	}
	return err
}

// TestOVN runs on a node whose pods, including the DNS pods, are ports of OVN. Their gateway is a
// logical router, whose MAC address no interface of the node has.
func TestOVN(t *testing.T) {
	n := newNode(t)
	denied := n.addPod("default/denied")
	n.declareLocal(n.dns...)
	n.startOVN()
	n.moveToOVN()
	n.run("ovn-nbctl", "--wait=hv", "acl-add", "pods", "from-lport", "1000",
		fmt.Sprintf("inport == %q && (udp.dst == 53 || tcp.dst == 53)", denied.HostLink()), "drop")

	clusterIPs := []netip.AddrPort{clusterIP4, clusterIP6}
	for _, server := range clusterIPs {
		for _, p := range n.clientPaths() {
			await(t, fmt.Sprintf("OVN to connect %v to %v", p, server), func() bool { return n.answers(p.ns, p.network, server, cachedName) })
		}
	}
	check := func(phase string, wantForwarded int) {
		answered, forwarded := n.queryEach(n.pod, clusterIPs, 6)
		t.Logf("%s: %d of 24 answered, %d by kube-dns", phase, answered, forwarded)
		if answered != 24 || forwarded != wantForwarded {
			t.Errorf("%s: want all answered, %d by kube-dns", phase, wantForwarded)
		}
		if answered, _ := n.queryEach(denied, clusterIPs, 1); answered > 0 {
			t.Errorf("%s: the denied pod got %d of 4 answers", phase, answered)
		}
	}
	check("control", 24)

	d := n.startCache(shortHeartbeat)
	n.awaitCached(n.pod)
	check("dnsguard", 0)

	must(t, d.proc.Suspend())
	await(t, "dnsguard to fail open", func() bool {
		answered, forwarded := n.queryEach(n.pod, n.servers(), 1)
		return answered == 8 && forwarded == 8
	})
	d.signal(syscall.SIGCONT)
}

// startOVN runs Open vSwitch and OVN's databases and controllers on the node.
func (n *node) startOVN() {
	for _, key := range []string{"OVS_RUNDIR", "OVN_RUNDIR"} {
		n.t.Setenv(key, n.dir)
	}
	log := new(logBuffer)
	n.t.Cleanup(func() {
		if n.t.Failed() {
			n.t.Logf("log of OVN:\n%s", log)
		}
	})
	start := func(program string, args ...string) *testbed.Process {
		p, err := n.Node.Start(testbed.Command{Path: program, Args: append(args, "-vconsole:warn"), Stderr: log})
		must(n.t, err)
		return p
	}
	schemas := map[string]string{"db": "openvswitch/vswitch", "ovnnb_db": "ovn/ovn-nb", "ovnsb_db": "ovn/ovn-sb"}
	for name, schema := range schemas {
		db := filepath.Join(n.dir, name)
		n.run("ovsdb-tool", "create", db, "/usr/share/"+schema+".ovsschema")
		start("ovsdb-server", db, "--remote=punix:"+db+".sock")
		await(n.t, "the database "+name, func() bool {
			_, err := os.Stat(db + ".sock")
			return err == nil
		})
	}
	n.t.Setenv("OVS_CTL_TIMEOUT", "60")
	n.run("ovs-vsctl", "--no-wait", "init", "--", "set", "Open_vSwitch", ".",
		"external_ids:system-id="+testbed.NodeName,
		"external_ids:ovn-remote=unix:"+filepath.Join(n.dir, "ovnsb_db.sock"),
		"external_ids:ovn-encap-type=geneve", "external_ids:ovn-encap-ip="+listen4.Addr().String())
	// As ovs-ctl does. The first packet of every flow waits for this process, and so does each
	// probe.
	must(n.t, unix.Setpriority(unix.PRIO_PROCESS, start("ovs-vswitchd").Pid(), -10))
	n.run("ovs-vsctl", "add-br", "br-int", "--", "set-fail-mode", "br-int", "secure")
	start("ovn-northd")
	start("ovn-controller")
}

// moveToOVN reconnects the pods in Kube-OVN's layout. A load balancer translates the ClusterIPs for
// pods, and kube-proxy does for the node.
//
//	pods ── switch "pods" ── router ── switch "join" ── ovn0 on the node
func (n *node) moveToOVN() {
	var commands []string
	nb := func(args ...string) { commands = slices.Concat(commands, []string{"--"}, args) }
	nb("lr-add", "router")
	addSwitch := func(name, mac, gateway4, gateway6 string) {
		nb("ls-add", name)
		nb("lrp-add", "router", "to-"+name, mac, gateway4, gateway6)
		nb("lsp-add", name, name+"-router")
		nb("set", "Logical_Switch_Port", name+"-router",
			"type=router", "addresses=router", "options:router-port=to-"+name)
	}
	addSwitch("pods", "0a:58:00:00:00:01", "10.244.0.1/24", "fd00:10:244::1/64")
	addSwitch("join", "0a:58:00:00:00:02", "100.64.0.1/24", "fd00:100:64::1/64")
	plug := func(name, kind string) {
		n.run("ovs-vsctl", "add-port", "br-int", name, "--", "set", "Interface", name, "type="+kind,
			"external_ids:iface-id="+name)
	}

	for _, p := range n.cluster.pods {
		veth := p.pod.HostLink()
		n.runIP("address flush dev %s", veth) // also deletes the IPv4 routes
		n.runIP("-6 route flush dev %s", veth)
		plug(veth, "system")
		addresses := fmt.Sprint(linkAttrs(n.t, p.pod.Namespace, "eth0").HardwareAddr, p.pod.IP4, p.pod.IP6)
		nb("lsp-add", "pods", veth)
		nb("lsp-set-addresses", veth, addresses)
		nb("lsp-set-port-security", veth, addresses)
	}

	plug("ovn0", "internal")
	n.runIP("link set ovn0 up")
	nb("lsp-add", "join", "ovn0")
	mac := linkAttrs(n.t, n.Node.Namespace, "ovn0").HardwareAddr
	nb("lsp-set-addresses", "ovn0", fmt.Sprintf("%v 100.64.0.2 fd00:100:64::2", mac))
	n.runIP("address add 100.64.0.2/24 dev ovn0")
	n.runIP("address add fd00:100:64::2/64 dev ovn0")
	n.runIP("route add 10.244.0.0/24 via 100.64.0.1")
	n.runIP("route add fd00:10:244::/64 via fd00:100:64::1")
	nb("lr-route-add", "router", "0.0.0.0/0", "100.64.0.2")
	nb("lr-route-add", "router", "::/0", "fd00:100:64::2")
	// Replies to what the node has translated must return through it.
	nft(n.t, n.Node.Namespace,
		"table inet ovn { chain out { type nat hook postrouting priority 100; oifname ovn0 masquerade; }; }")

	for _, protocol := range []string{"udp", "tcp"} {
		for i, vip := range []netip.AddrPort{clusterIP4, clusterIP6} {
			backends := fmt.Sprintf("%v,%v", n.dns[0].Endpoints()[i], n.dns[1].Endpoints()[i])
			nb("--may-exist", "lb-add", protocol, vip.String(), backends, protocol)
		}
		nb("ls-lb-add", "pods", protocol)
	}
	n.run("ovn-nbctl", commands...)
}
