//go:build linux

package testbed

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	sideNet4 = "172.31.0.0/24"
	sideNet6 = "fd00:172:31::/64"

	hostPeer    = "host-peer" // the unused end of the host device
	vxlanPort   = 4789        // RFC 7348, section 5
	underlayMTU = 1550        // the pods' MTU and the headers of VXLAN over IPv4
)

// dataplaneNode is the node or the gateway. The slices have an element for each family, IPv4 first.
type dataplaneNode struct {
	*Namespace
	link      string       // leads to the other node
	addresses []netip.Addr // on link
	pods      []netip.Prefix
}

// routers returns the node's addresses in its pod networks.
func (n dataplaneNode) routers() []netip.Addr { return hosts(n.pods, gatewayHost) }

// connectNodes adds the interfaces and routes of a dataplane.
func (tb *Testbed) connectNodes(c DataplaneConfig) (local, remote dataplaneNode, err error) {
	nets := tb.networks(nodeNet4, nodeNet6)
	local = dataplaneNode{
		Namespace: tb.Node.Namespace,
		link:      uplink,
		addresses: hosts(nets, nodeHost),
		pods:      tb.networks(podNet4, podNet6),
	}
	remote = dataplaneNode{
		Namespace: tb.Gateway,
		link:      downlink,
		addresses: hosts(nets, gatewayHost),
		pods:      tb.networks(remoteNet4, remoteNet6),
	}

	err = errors.Join(tb.enableRouting(), local.addHostDevice(c.Interface), remote.addHostDevice(c.Interface))
	if err != nil {
		return local, remote, err
	}
	switch c.Transport {
	case VXLAN:
		err = errors.Join(local.addTunnel(c.Interface, remote), remote.addTunnel(c.Interface, local))
	case SideLink:
		err = addSideLink(&local, &remote, tb.networks(sideNet4, sideNet6))
	}
	return local, remote, errors.Join(err, local.addProxyRoutes(c.Interface))
}

// addHostDevice adds the interface through which the node hands packets to the dataplane.
func (n dataplaneNode) addHostDevice(name string) error {
	if err := addVeth(n.Namespace, name, 0, n.Namespace, hostPeer); err != nil {
		return err
	}
	if err := n.configure(hostPeer, netlink.LinkSetUp); err != nil {
		return err
	}
	err := n.configure(name, func(link netlink.Link) error {
		err := errors.Join(netlink.LinkSetARPOff(link), netlink.LinkSetUp(link))
		for _, addr := range n.routers() {
			err = errors.Join(err, addAddress(link, single(addr)))
		}
		return err
	})
	if err != nil {
		return err
	}
	return n.awaitLink(name, n.routers()...)
}

// addTunnel adds the VXLAN device, and routes the other node's pods to the host device. The source
// address is in the pod network, so that replies use the tunnel too.
func (n dataplaneNode) addTunnel(hostDevice string, other dataplaneNode) error {
	err := n.configure(n.link, func(link netlink.Link) error {
		tunnel := &netlink.Vxlan{LinkAttrs: netlink.NewLinkAttrs(), FlowBased: true, Port: vxlanPort}
		tunnel.Name = TunnelInterface
		if err := netlink.LinkAdd(tunnel); errors.Is(err, unix.EOPNOTSUPP) {
			return fmt.Errorf("%w: %w", ErrNoDataplane, err)
		} else if err != nil {
			return fmt.Errorf("add %s: %w", TunnelInterface, err)
		}
		return errors.Join(netlink.LinkSetMTU(link, underlayMTU), netlink.LinkSetUp(tunnel))
	})
	if err != nil {
		return err
	}
	return n.configure(hostDevice, func(link netlink.Link) (err error) {
		for i, pods := range other.pods {
			route := &netlink.Route{LinkIndex: link.Attrs().Index, Dst: ipNet(pods), Src: n.routers()[i].AsSlice()}
			err = errors.Join(err, netlink.RouteReplace(route))
		}
		return err
	})
}

// addSideLink connects the nodes by another veth pair, and routes their pods over it.
func addSideLink(local, remote *dataplaneNode, nets []netip.Prefix) error {
	local.link = SideInterface
	local.addresses = hosts(nets, nodeHost)
	remote.link = SideInterface
	remote.addresses = hosts(nets, gatewayHost)
	if err := addVeth(local.Namespace, local.link, 0, remote.Namespace, remote.link); err != nil {
		return err
	}
	connect := func(n, other *dataplaneNode) error {
		return n.configure(n.link, func(link netlink.Link) error {
			err := netlink.LinkSetUp(link)
			for i, addr := range n.addresses {
				route := &netlink.Route{
					LinkIndex: link.Attrs().Index,
					Dst:       ipNet(other.pods[i]),
					Gw:        other.addresses[i].AsSlice(),
				}
				prefix := netip.PrefixFrom(addr, nets[i].Bits())
				err = errors.Join(err, addAddress(link, ipNet(prefix)), netlink.RouteReplace(route))
			}
			return err
		})
	}
	if err := errors.Join(connect(local, remote), connect(remote, local)); err != nil {
		return err
	}
	return errors.Join(
		local.awaitLink(local.link, local.addresses...),
		remote.awaitLink(remote.link, remote.addresses...),
	)
}

// addProxyRoutes delivers packets for the DNS proxy locally, and sends the proxy's own to the host
// device, whatever their destination.
func (n dataplaneNode) addProxyRoutes(hostDevice string) error {
	return errors.Join(
		n.routeMark(tcMarkMARK_TO_PROXY, "lo", unix.RTN_LOCAL),
		n.routeMark(tcMarkMARK_FROM_PROXY, hostDevice, unix.RTN_UNICAST),
	)
}

// routeMark gives packets with a mark their own default route, in a table with the mark's number.
func (n dataplaneNode) routeMark(mark tcMark, device string, routeType int) error {
	return n.configure(device, func(link netlink.Link) (err error) {
		for _, addr := range n.addresses {
			route := &netlink.Route{
				LinkIndex: link.Attrs().Index,
				Dst:       defaultRoute(addr),
				Table:     int(mark),
				Type:      routeType,
			}
			if routeType == unix.RTN_LOCAL {
				route.Scope = netlink.SCOPE_HOST
			}
			rule := netlink.NewRule()
			rule.Mark = uint32(mark)
			rule.Table = route.Table
			rule.Family = unix.AF_INET6
			if addr.Is4() {
				rule.Family = unix.AF_INET
			}
			err = errors.Join(err, netlink.RouteAdd(route), netlink.RuleAdd(rule))
		}
		return err
	})
}
