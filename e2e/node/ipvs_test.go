//go:build linux && system

package node

import (
	"encoding/binary"
	"errors"
	"net/netip"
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
	if err != nil {
		t.Skipf("this kernel has no IPVS; scripts/kernels.sh runs the test on others: %v", err)
	}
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
	for _, p := range n.clientPaths() { // the control
		p.expect(t, clusterIP4, cachedName, "192.0.2.1")
		p.expect(t, clusterIP6, cachedName, "192.0.2.1")
	}
	d := n.start("a", intercepting(n)...)
	n.expectServed("running", everyPath)
	if line := d.logged("kube-ipvs0"); line != "" {
		t.Errorf("kube-ipvs0 was taken for NodeLocal's interface: %s", line)
	}
	d.stop()
	n.expectServed("stopped", noPath)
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
	const newService, newDestination = 1, 5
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
	ip, port, zero := service.Addr(), binary.BigEndian.AppendUint16(nil, 53), nl.Uint32Attr(0)
	virtual := [][]byte{
		nl.Uint16Attr(uint16(nl.GetIPFamily(ip.AsSlice()))), nl.Uint16Attr(protocol), ip.AsSlice(), port,
		nil, nl.ZeroTerminated("rr"), make([]byte, 8), zero, nl.Uint32Attr(uint32(ip.BitLen())),
	}
	err := send(newService, virtual)
	for _, e := range endpoints {
		if e.Addr().Is4() == ip.Is4() {
			err = errors.Join(err, send(newDestination, virtual, [][]byte{e.Addr().AsSlice(), port, zero, nl.Uint32Attr(1), zero, zero}))
		}
	}
	return err
}
