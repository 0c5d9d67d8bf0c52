//go:build linux

package testbed

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The IPv4 ranges are kubeadm's usual ones.
const (
	nodeNet4   = "172.30.0.0/24"
	nodeNet6   = "fd00:172:30::/64"
	podNet4    = "10.244.0.0/24"
	podNet6    = "fd00:10:244::/64"
	remoteNet4 = "10.244.1.0/24" // the pods of other nodes
	remoteNet6 = "fd00:10:244:1::/64"
	dnsVIP4    = "10.96.0.10"
	dnsVIP6    = "fd00:10:96::a"
)

// Host numbers in the networks above.
const (
	gatewayHost = 1 // the gateway's in the node network, the node's in the pod network
	nodeHost    = 2
	firstPod    = 2
	lastPod     = 254
)

// readyTimeout bounds the wait for a new interface or address, normally a few
// milliseconds.
const readyTimeout = time.Minute

// host returns the address with the given host number in a network.
func host(p netip.Prefix, number byte) netip.Addr {
	if p.Addr().Is4() {
		b := p.Addr().As4()
		b[3] = number
		return netip.AddrFrom4(b)
	}
	b := p.Addr().As16()
	b[15] = number
	return netip.AddrFrom16(b)
}

// hosts returns the address with the given host number in each network.
func hosts(networks []netip.Prefix, number byte) []netip.Addr {
	var addrs []netip.Addr
	for _, n := range networks {
		addrs = append(addrs, host(n, number))
	}
	return addrs
}

// ipNet converts a prefix for package netlink.
func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// single returns the /32 or /128 prefix of addr.
func single(addr netip.Addr) *net.IPNet { return ipNet(netip.PrefixFrom(addr, addr.BitLen())) }

// addVeth creates a veth pair between two namespaces.
func addVeth(a *Namespace, nameA string, indexA int, b *Namespace, nameB string) error {
	fd, err := b.fd()
	if err != nil {
		return err
	}
	return a.Do(func() error {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = nameA
		attrs.Index = indexA // the kernel chooses if it is 0
		veth := &netlink.Veth{LinkAttrs: attrs, PeerName: nameB, PeerNamespace: netlink.NsFd(fd)}
		if err := netlink.LinkAdd(veth); err != nil {
			return fmt.Errorf("add veth %s in %s to %s in %s: %w", nameA, a, nameB, b, err)
		}
		return nil
	})
}

// configure calls f inside the namespace with the named interface.
func (n *Namespace) configure(name string, f func(netlink.Link) error) error {
	return n.Do(func() error {
		link, err := netlink.LinkByName(name)
		if err != nil {
			return fmt.Errorf("find link %s in %s: %w", name, n, err)
		}
		if err := f(link); err != nil {
			return fmt.Errorf("configure link %s in %s: %w", name, n, err)
		}
		return nil
	})
}

// linkAttrs returns the attributes of the named interface.
func (n *Namespace) linkAttrs(name string) (attrs *netlink.LinkAttrs, err error) {
	err = n.configure(name, func(link netlink.Link) error {
		attrs = link.Attrs()
		return nil
	})
	return attrs, err
}

// addAddress adds an address to an interface, without duplicate address detection.
func addAddress(link netlink.Link, p *net.IPNet) error {
	a := &netlink.Addr{IPNet: p}
	if p.IP.To4() == nil {
		a.Flags = unix.IFA_F_NODAD
	}
	if err := netlink.AddrAdd(link, a); err != nil {
		return fmt.Errorf("add address %v: %w", p, err)
	}
	return nil
}

// addRoute adds a route; via may be nil for a link-scoped one.
func addRoute(link netlink.Link, dst *net.IPNet, via net.IP) error {
	r := &netlink.Route{LinkIndex: link.Attrs().Index, Dst: dst, Gw: via}
	if via == nil {
		r.Scope = netlink.SCOPE_LINK
	}
	if err := netlink.RouteAdd(r); err != nil {
		return fmt.Errorf("add route to %v: %w", dst, err)
	}
	return nil
}

// defaultRoute is the destination that matches every address of via's family.
func defaultRoute(via netip.Addr) *net.IPNet {
	return ipNet(netip.PrefixFrom(via, 0).Masked())
}

// AwaitAddresses waits until the namespace receives packets for addresses that were just assigned.
// The kernel adds an IPv6 address's local route asynchronously, even without duplicate address
// detection. AwaitAddresses returns an error if an address has no such route after a minute.
func (n *Namespace) AwaitAddresses(addrs ...netip.Addr) error {
	return n.Do(func() error { return awaitLocal(addrs...) })
}

// awaitLink waits until an interface and its addresses are usable.
func (n *Namespace) awaitLink(name string, addrs ...netip.Addr) error {
	return n.configure(name, func(link netlink.Link) error {
		if err := awaitCarrier(link); err != nil {
			return err
		}
		return awaitLocal(addrs...)
	})
}

// awaitCarrier waits until the interface is operational. The kernel activates its queue
// asynchronously and drops packets until then.
func awaitCarrier(link netlink.Link) error {
	return await("carrier", func() (bool, error) {
		l, err := netlink.LinkByIndex(link.Attrs().Index)
		if err != nil {
			return false, fmt.Errorf("read link state: %w", err)
		}
		return l.Attrs().OperState == netlink.OperUp, nil
	})
}

// awaitLocal waits for the local routes of the addresses. For IPv6 the kernel adds them
// from a work queue, and reports the address unreachable until then.
func awaitLocal(addrs ...netip.Addr) error {
	for _, addr := range addrs {
		err := await("local route to "+addr.String(), func() (bool, error) {
			routes, err := netlink.RouteGet(addr.AsSlice())
			if errors.Is(err, unix.ENETUNREACH) || errors.Is(err, unix.EHOSTUNREACH) {
				return false, nil
			}
			if err != nil {
				return false, fmt.Errorf("look up the route to %v: %w", addr, err)
			}
			return len(routes) == 1 && routes[0].Type == unix.RTN_LOCAL, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// await polls until ready returns true or an error.
func await(what string, ready func() (bool, error)) error {
	deadline := time.Now().Add(readyTimeout)
	for {
		ok, err := ready()
		if ok || err != nil {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("no %s after %v", what, readyTimeout)
		}
		time.Sleep(time.Millisecond)
	}
}
