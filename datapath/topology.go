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
	pods map[int]podVeth // by ifindex
	// switches maps each interface through which the node reaches bridged pods to the master of
	// their veths. A Linux bridge maps to itself, an Open vSwitch internal port to ovs-system.
	switches map[int]int
	macs     map[programMac]uint8
	ovsPorts map[uint32]uint8 // the pods' veths that are ports of Open vSwitch
}

type podVeth struct {
	name          string
	master, netns int // netns is the ID of the peer's namespace
}

func listInterfaces() (all []netlink.Link, err error) {
	for range 10 {
		if all, err = netlink.LinkList(); !errors.Is(err, netlink.ErrDumpInterrupted) {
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
	uplink4, _ := nextHop(netip.MustParseAddr("192.0.2.1"))
	uplink6, _ := nextHop(netip.MustParseAddr("2001:db8::1"))
	return newTopology(all, uplink4, uplink6), nil
}

// newTopology takes every veth with a peer in another network namespace for a pod's, except for
// the uplinks of a node that is itself a container.
func newTopology(all []netlink.Link, uplinks ...int) *topology {
	t := &topology{pods: map[int]podVeth{}, switches: map[int]int{}, macs: map[programMac]uint8{}, ovsPorts: map[uint32]uint8{}}
	var ovs []int
	for _, iface := range all {
		a := iface.Attrs()
		switch {
		case iface.Type() == "veth" && a.NetNsID >= 0 && !slices.Contains(uplinks, a.Index):
			t.pods[a.Index] = podVeth{a.Name, a.MasterIndex, a.NetNsID}
			if a.MasterIndex != 0 {
				t.switches[a.MasterIndex] = a.MasterIndex
			}
		case iface.Type() == "openvswitch":
			ovs = append(ovs, a.Index)
		}
		if len(a.HardwareAddr) == 6 {
			t.macs[programMac{Bytes: [6]byte(a.HardwareAddr)}] = 1
		}
	}
	if i := slices.IndexFunc(ovs, func(index int) bool { return t.switches[index] != 0 }); i >= 0 {
		for _, port := range ovs {
			t.switches[port] = ovs[i]
		}
	}
	for ifindex, pod := range t.pods {
		if slices.Contains(ovs, pod.master) {
			t.ovsPorts[kernelIndex(ifindex)] = 1
		}
	}
	return t
}

// nextHop returns the interface and the neighbour through which the node routes addr. The index
// is 0 if there is no route.
func nextHop(addr netip.Addr) (ifindex int, neighbour netip.Addr) {
	routes, err := netlink.RouteGet(addr.AsSlice())
	if err != nil || len(routes) == 0 {
		return 0, addr
	}
	if gateway, ok := netip.AddrFromSlice(routes[0].Gw); ok {
		addr = gateway.Unmap()
	}
	return routes[0].LinkIndex, addr
}

// locator finds the veths behind which addresses are. For bridged pods it reads the addresses
// configured in their namespaces, never the neighbour table or the FDB: a pod can falsify those
// with NET_RAW alone. It caches what it reads, so it is meant for one reconciliation.
type locator struct {
	*topology
	addrs map[int][]netip.Addr // by namespace ID
}

func (t *topology) locator() locator { return locator{t, map[int][]netip.Addr{}} }

// locate returns the veths that lead to addr, which are none if it is not a local pod's.
func (l locator) locate(addr netip.Addr) (veths []int) {
	via, neighbour := nextHop(addr)
	for ifindex := range l.pods {
		if l.leadsTo(ifindex, via, neighbour) {
			veths = append(veths, ifindex)
		}
	}
	return veths
}

// leadsTo reports whether a veth leads to the given next hop.
func (l locator) leadsTo(ifindex, via int, neighbour netip.Addr) bool {
	pod := l.pods[ifindex]
	if pod.master == 0 || pod.master != l.switches[via] {
		return ifindex == via
	}
	if _, ok := l.addrs[pod.netns]; !ok {
		l.addrs[pod.netns] = namespaceAddrs(pod.netns)
	}
	return slices.Contains(l.addrs[pod.netns], neighbour)
}

// namespaceAddrs returns the addresses in another network namespace, or none if it is gone.
func namespaceAddrs(netns int) (addrs []netip.Addr) {
	// The kernel ignores IFA_TARGET_NETNSID (Linux 4.20) without strict checking.
	conn, err := mdnetlink.Dial(unix.NETLINK_ROUTE, &mdnetlink.Config{Strict: true})
	if err != nil {
		return nil
	}
	defer func() { _ = conn.Close() }()
	target := nl.NewRtAttr(unix.IFA_TARGET_NETNSID, nl.Uint32Attr(kernelIndex(netns)))
	replies, _ := conn.Execute(mdnetlink.Message{
		Header: mdnetlink.Header{Type: unix.RTM_GETADDR, Flags: mdnetlink.Request | mdnetlink.Dump},
		Data:   slices.Concat(nl.NewIfAddrmsg(unix.AF_UNSPEC).Serialize(), target.Serialize()),
	})
	for _, m := range replies {
		attrs, _ := nl.ParseRouteAttr(m.Data[min(unix.SizeofIfAddrmsg, len(m.Data)):])
		for _, a := range attrs {
			if addr, ok := netip.AddrFromSlice(a.Value); ok && (a.Attr.Type == unix.IFA_ADDRESS || a.Attr.Type == unix.IFA_LOCAL) {
				addrs = append(addrs, addr)
			}
		}
	}
	return addrs
}
