package iptables

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"

	rtnetlink "github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Holder is one of the addresses that an interface of this machine has. NodeLocal
// DNSCache makes such an interface, and leaves it when it is killed.
type Holder struct {
	Addr      netip.Addr
	Interface string
	// Served: a process listens there. It lives, and its address is left alone.
	Served bool
}

// ipvsInterface has all ClusterIPs where kube-proxy uses IPVS, which takes the
// packets that are delivered there.
const ipvsInterface = "kube-ipvs0"

// holders returns which of the addresses this machine has itself.
func holders(addrs []netip.Addr) []Holder {
	var out []Holder
	for _, a := range addrs {
		// Without FIBMatch the answer is always "lo" (Linux 4.13).
		routes, err := rtnetlink.RouteGetWithOptions(a.AsSlice(), &rtnetlink.RouteGetOptions{FIBMatch: true})
		if err != nil || len(routes) == 0 || routes[0].Type != unix.RTN_LOCAL {
			continue // an error: no way there
		}
		link, err := net.InterfaceByIndex(routes[0].LinkIndex)
		if err == nil && link.Name != ipvsInterface {
			out = append(out, Holder{Addr: a, Interface: link.Name, Served: served(a)})
		}
	}
	return out
}

// served reports whether a process has a UDP socket on port 53 of the address
// itself.
func served(a netip.Addr) bool {
	file, local := "/proc/thread-self/net/udp", ""
	if a.Is6() {
		file += "6"
	}
	for word := a.AsSlice(); len(word) > 0; word = word[4:] {
		local += fmt.Sprintf("%08X", binary.NativeEndian.Uint32(word))
	}
	sockets, err := os.ReadFile(file)
	return err == nil && strings.Contains(string(sockets), ": "+local+":0035 ") // the first column: the second is whom a socket asks
}
