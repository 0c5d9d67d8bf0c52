//go:build linux

package iptables

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/internal/util/probe"
)

const (
	// NodeLocalInterface is the default of NodeLocal DNSCache's flag -interfacename.
	NodeLocalInterface = "nodelocaldns"
	// probeTimeout bounds the wait for a hung NodeLocal DNSCache. The kernel refuses at once.
	probeTimeout = 250 * time.Millisecond
)

// node is what the rules depend on besides the Config.
type node struct {
	holders  []Holder
	uplinks  []uplink
	noFib    bool // the kernel lacks CONFIG_NFT_FIB_INET
	noSocket bool // the kernel lacks CONFIG_NFT_SOCKET
	noOwner  bool // the kernel lacks NFT_TABLE_F_OWNER
}

// Holder is an interface that has a nameserver address, such as that of NodeLocal DNSCache.
type Holder struct {
	Addr      netip.Addr
	Interface string
	// Abandoned means that the interface is NodeLocal DNSCache's and that Addr refuses
	// queries, as after it was killed. Otherwise the rules leave queries for Addr alone.
	Abandoned bool
}

func (n node) holder(a netip.Addr) (Holder, bool) {
	for _, h := range n.holders {
		if h.Addr == a {
			return h, true
		}
	}
	return Holder{}, false
}

// yields reports whether queries for a are left to another server on this node.
func (n node) yields(a netip.Addr) bool {
	h, held := n.holder(a)
	return held && !h.Abandoned
}

// uplink is an interface with a default route.
type uplink struct {
	name   string
	bridge bool // pods may be attached to it as well
}

// LocalInterface returns the interface that has address a, or "". It ignores those of
// service proxies. An error is transient.
func LocalInterface(a netip.Addr) (name string, err error) {
	link, err := routedTo(a, unix.RTN_LOCAL)
	// kube-proxy and kube-router assign every ClusterIP to these, but IPVS forwards the packets.
	if link == nil || slices.Contains([]string{"kube-ipvs0", "kube-dummy-if"}, link.Attrs().Name) {
		return "", err
	}
	return link.Attrs().Name, nil
}

// InterfaceAddrs returns the addresses of an interface, apart from IPv6 link-local ones, or nil if
// it does not exist. An error is transient.
func InterfaceAddrs(name string) (addrs []netip.Addr, err error) {
	link, err := netlink.LinkByName(name)
	if _, missing := errors.AsType[netlink.LinkNotFoundError](err); missing {
		return nil, nil
	}
	var list []netlink.Addr
	if err == nil {
		list, err = netlink.AddrList(link, netlink.FAMILY_ALL)
	}
	if err != nil {
		return nil, fmt.Errorf("list the addresses of %s: %w", name, err)
	}
	for _, entry := range list {
		a, _ := netip.AddrFromSlice(entry.IP)
		if a = a.Unmap(); a.Is4() || !a.IsLinkLocalUnicast() {
			addrs = append(addrs, a)
		}
	}
	return addrs, nil
}

// routedTo returns the interface of the route to a, or nil unless the route is of that kind.
func routedTo(a netip.Addr, kind int) (link netlink.Link, err error) {
	// Without FIBMatch, the interface of a local route is always lo.
	routes, err := netlink.RouteGetWithOptions(a.AsSlice(), &netlink.RouteGetOptions{FIBMatch: kind == unix.RTN_LOCAL})
	if err == nil && len(routes) > 0 && routes[0].Type == kind {
		link, err = netlink.LinkByIndex(routes[0].LinkIndex)
	}
	if probe.IsLocal(err) {
		return nil, fmt.Errorf("look up the route to %v: %w", a, err)
	}
	return link, nil // other errors mean that there is no route or interface
}

// refusesQueries probes port 53 of a local address. It returns true after a refusal, false
// after a response, and otherwise the previous result.
func refusesQueries(a netip.Addr, previous bool) bool {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	err := probe.Ping(ctx, dialerWith(priorityLocal), "udp", netip.AddrPortFrom(a, dnsPort))
	switch {
	case err == nil:
		return false
	case errors.Is(err, unix.ECONNREFUSED):
		return true
	default:
		return previous
	}
}

// findUplinks looks up the routes to two documentation addresses (RFC 5737, RFC 3849).
func findUplinks() (uplinks []uplink, err error) {
	for _, to := range []string{"192.0.2.1", "2001:db8::1"} {
		link, err := routedTo(netip.MustParseAddr(to), unix.RTN_UNICAST)
		if err != nil {
			return nil, err
		}
		if link != nil {
			bridge := link.Type() == "bridge" || link.Type() == "openvswitch"
			uplinks = append(uplinks, uplink{name: link.Attrs().Name, bridge: bridge})
		}
	}
	return slices.Compact(uplinks), nil
}
