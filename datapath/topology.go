//go:build linux

package datapath

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	mdnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// topology is an immutable snapshot of the node's interfaces.
type topology struct {
	pods     map[int]podVeth // by ifindex
	macs     map[programMac]uint8
	ovsPorts map[uint32]uint8       // the pods' veths that are ports of Open vSwitch
	entries  map[int]entryInterface // by ifindex, without the DNS pods' veths
}

type podVeth struct {
	name        string
	master      int
	netns, peer int  // the ID of the peer's namespace, and its index there
	netkit      bool // instead of a veth
}

func listInterfaces() (all []netlink.Link, err error) {
	const attempts = 10 // a dump is interrupted if an interface changes meanwhile
	for range attempts {
		all, err = netlink.LinkList()
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	return all, nil
}

func readTopology() (*topology, error) {
	all, err := listInterfaces()
	if err != nil {
		return nil, err
	}
	// Documentation addresses (RFC 5737, RFC 3849) select the default routes.
	uplink4 := nextHop(netip.MustParseAddr("192.0.2.1"))
	uplink6 := nextHop(netip.MustParseAddr("2001:db8::1"))
	return newTopology(all, uplink4, uplink6), nil
}

// newTopology takes every veth with a peer in another network namespace for a pod's, except for
// the uplinks of a node that is itself a container.
func newTopology(all []netlink.Link, uplinks ...int) *topology {
	t := &topology{
		pods:     map[int]podVeth{},
		macs:     map[programMac]uint8{},
		ovsPorts: map[uint32]uint8{},
		entries:  map[int]entryInterface{},
	}
	var ovs []int
	for _, iface := range all {
		a := iface.Attrs()
		isPair := iface.Type() == "veth" || iface.Type() == "netkit"
		peerInOtherNetns := a.NetNsID >= 0
		switch {
		case isPair && peerInOtherNetns && !slices.Contains(uplinks, a.Index):
			t.pods[a.Index] = podVeth{
				name:   a.Name,
				master: a.MasterIndex,
				netns:  a.NetNsID,
				peer:   a.ParentIndex,
				netkit: iface.Type() == "netkit",
			}
		case iface.Type() == "openvswitch":
			ovs = append(ovs, a.Index)
		case isEntry(iface, uplinks):
			t.entries[a.Index] = entryInterface{name: a.Name, ethernet: a.EncapType == "ether"}
		}
		if len(a.HardwareAddr) == 6 {
			t.macs[programMac{Bytes: [6]byte(a.HardwareAddr)}] = 1
		}
	}
	for ifindex, pod := range t.pods {
		if slices.Contains(ovs, pod.master) {
			t.ovsPorts[kernelIndex(ifindex)] = 1
		}
	}
	return t
}

// nextHop returns the interface through which the node routes addr, or 0 if there is no route.
func nextHop(addr netip.Addr) (ifindex int) {
	routes, err := netlink.RouteGet(addr.AsSlice())
	if err != nil || len(routes) == 0 {
		return 0
	}
	return routes[0].LinkIndex
}

// directRoute returns the interface on which addr is a neighbour of the node, or 0.
func directRoute(h *netlink.Handle, addr netip.Addr) int {
	// Without FIBMatch the kernel also selects a source address, for which IPv6 visits every veth.
	routes, err := h.RouteGetWithOptions(addr.AsSlice(), &netlink.RouteGetOptions{FIBMatch: true})
	if err != nil || len(routes) == 0 {
		return 0
	}
	if r := routes[0]; r.Type == unix.RTN_UNICAST && r.Gw == nil && r.Via == nil {
		return r.LinkIndex
	}
	return 0
}

// peerAddrs returns the global addresses on the pod's end of a veth, or none if it is gone.
func (t *topology) peerAddrs(ifindex int) (addrs []netip.Addr) {
	// The kernel ignores IFA_TARGET_NETNSID (Linux 4.20) without strict checking.
	conn, err := mdnetlink.Dial(unix.NETLINK_ROUTE, &mdnetlink.Config{Strict: true})
	if err != nil {
		return nil
	}
	defer func() { _ = conn.Close() }()

	pod := t.pods[ifindex]
	request := nl.NewIfAddrmsg(unix.AF_UNSPEC)
	request.Index = kernelIndex(pod.peer)
	target := nl.NewRtAttr(unix.IFA_TARGET_NETNSID, nl.Uint32Attr(kernelIndex(pod.netns)))
	replies, _ := conn.Execute(mdnetlink.Message{
		Header: mdnetlink.Header{Type: unix.RTM_GETADDR, Flags: mdnetlink.Request | mdnetlink.Dump},
		Data:   slices.Concat(request.Serialize(), target.Serialize()),
	})
	for _, m := range replies {
		if addr := localAddr(m); addr.IsGlobalUnicast() {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// localAddr returns the interface's address in an RTM_NEWADDR message, or the zero address.
func localAddr(m mdnetlink.Message) netip.Addr {
	attrs, _ := nl.ParseRouteAttr(m.Data[min(unix.SizeofIfAddrmsg, len(m.Data)):])
	var addr netip.Addr
	for _, a := range attrs {
		// If both are present, IFA_ADDRESS may be the other end of a point-to-point link.
		if a.Attr.Type == unix.IFA_LOCAL || (a.Attr.Type == unix.IFA_ADDRESS && !addr.IsValid()) {
			addr, _ = netip.AddrFromSlice(a.Value)
		}
	}
	return addr
}
