package iptables

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// node is what the rules depend on besides the Config.
type node struct {
	holders []Holder
	uplinks []uplink
	noFib   bool // the kernel lacks CONFIG_NFT_FIB_INET
	noOwner bool // the kernel lacks NFT_TABLE_F_OWNER
}

// Holder is an interface that has a nameserver address. NodeLocal DNSCache creates
// one, and leaves it behind if it is killed.
type Holder struct {
	Addr      netip.Addr
	Interface string
	// Listening means that a process has bound port 53 of Addr. The rules then leave
	// queries for Addr to that process.
	Listening bool
}

func (n node) holder(a netip.Addr) (Holder, bool) {
	for _, h := range n.holders {
		if h.Addr == a {
			return h, true
		}
	}
	return Holder{}, false
}

// uplink is an interface with a default route.
type uplink struct {
	name   string
	bridge bool // pods may be attached to it as well
}

// LocalInterface returns the interface that has address a, if any. It ignores
// kube-ipvs0: kube-proxy assigns every ClusterIP to it, but IPVS forwards the packets.
func LocalInterface(a netip.Addr) (name string, ok bool) {
	// Without FIBMatch, the interface of a local route is always lo.
	routes, err := netlink.RouteGetWithOptions(a.AsSlice(), &netlink.RouteGetOptions{FIBMatch: true})
	if err != nil || len(routes) == 0 || routes[0].Type != unix.RTN_LOCAL {
		return "", false
	}
	link, err := netlink.LinkByIndex(routes[0].LinkIndex)
	if err != nil || link.Attrs().Name == "kube-ipvs0" {
		return "", false
	}
	return link.Attrs().Name, true
}

func findHolders(addrs []netip.Addr) (holders []Holder) {
	for _, a := range addrs {
		if name, ok := LocalInterface(a); ok {
			holders = append(holders, Holder{Addr: a, Interface: name, Listening: listening(a)})
		}
	}
	return holders
}

// listening reports whether a UDP socket is bound to port 53 of exactly this address.
func listening(a netip.Addr) bool {
	file, local := "/proc/thread-self/net/udp", ""
	if a.Is6() {
		file += "6"
	}
	for word := range slices.Chunk(a.AsSlice(), 4) {
		local += fmt.Sprintf("%08X", binary.NativeEndian.Uint32(word))
	}
	sockets, err := os.ReadFile(file)
	// The local address follows the row number and its colon.
	return err == nil && strings.Contains(string(sockets), ": "+local+":0035 ")
}

// findUplinks looks up the routes to two documentation addresses (RFC 5737, RFC 3849).
func findUplinks() (uplinks []uplink) {
	for _, to := range []string{"192.0.2.1", "2001:db8::1"} {
		routes, err := netlink.RouteGet(netip.MustParseAddr(to).AsSlice())
		if err != nil || len(routes) == 0 || routes[0].Type != unix.RTN_UNICAST {
			continue
		}
		link, err := netlink.LinkByIndex(routes[0].LinkIndex)
		if err != nil {
			continue
		}
		uplinks = append(uplinks, uplink{link.Attrs().Name, link.Type() == "bridge" || link.Type() == "openvswitch"})
	}
	return slices.Compact(uplinks)
}
