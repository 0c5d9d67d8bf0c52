//go:build linux

package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Testbed is a node with its pods and its gateway. Its methods are not safe for
// concurrent use, but those of its components are.
type Testbed struct {
	Node    *Node
	Gateway *Namespace
	// DNS is the kube-dns Service, at 10.96.0.10:53 and [fd00:10:96::a]:53. It starts
	// without endpoints.
	DNS *Service
	// IPv6 reports whether the testbed is dual-stack, which depends on the kernel.
	IPv6 bool
	// API is the fake API server. It starts without objects.
	API *APIServer

	routing   bool // the gateway routes between the node and remote pods
	pods      []*Pod
	dns       []*DNSPod
	captures  []*Capture
	dataplane *Dataplane // nil unless one has been started
}

// Node is the namespace of a Kubernetes node: it routes between its pods, and
// everything else to the gateway.
type Node struct {
	*Namespace
	IP4, IP6 netip.Addr // IP6 is the zero Addr without IPv6
	Proxy    *Proxy
}

// NodeName is the Kubernetes name of the node.
const NodeName = "node1"

// The two ends of the veth pair between node and gateway.
const (
	uplink   = "eth0"
	downlink = "node0"
)

// New creates a testbed without pods. The caller must close it.
func New() (tb *Testbed, err error) {
	tb = &Testbed{IPv6: hasIPv6(), API: newAPIServer()}
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("create the testbed: %w", err), tb.Close())
			tb = nil
		}
	}()

	tb.Gateway, err = NewNamespace("gateway")
	if err != nil {
		return tb, err
	}
	ns, err := NewNamespace("node")
	if err != nil {
		return tb, err
	}
	tb.Node = &Node{Namespace: ns, Proxy: NewProxy(ns)}
	tb.Node.IP4, tb.Node.IP6 = tb.addresses(nodeNet4, nodeNet6, nodeHost)
	frontends := []netip.AddrPort{netip.AddrPortFrom(netip.MustParseAddr(dnsVIP4), dnsPort)}
	if tb.IPv6 {
		frontends = append(frontends, netip.AddrPortFrom(netip.MustParseAddr(dnsVIP6), dnsPort))
	}
	if err := tb.connectGateway(); err != nil {
		return tb, err
	}
	tb.DNS, err = tb.Node.Proxy.AddService("kube-dns", frontends...)
	return tb, err
}

// networks parses the IPv4 prefix and, on a dual-stack testbed, the IPv6 prefix.
func (tb *Testbed) networks(v4, v6 string) []netip.Prefix {
	nets := []netip.Prefix{netip.MustParsePrefix(v4)}
	if tb.IPv6 {
		nets = append(nets, netip.MustParsePrefix(v6))
	}
	return nets
}

// addresses returns the addresses with a host number in the two networks; the
// second is the zero Addr without IPv6.
func (tb *Testbed) addresses(v4, v6 string, number byte) (ip4, ip6 netip.Addr) {
	both := hosts(tb.networks(v4, v6), number)
	if len(both) > 1 {
		ip6 = both[1]
	}
	return both[0], ip6
}

// connectGateway makes the gateway the node's default route. The gateway drops all
// packets without an ICMP error: forwarding is off, which suffices for IPv4, and IPv6
// needs a blackhole route. Queries to a removed pod therefore time out.
func (tb *Testbed) connectGateway() error {
	if err := addVeth(tb.Node.Namespace, uplink, 0, tb.Gateway, downlink); err != nil {
		return err
	}
	if err := tb.Gateway.configure(downlink, tb.setUpDownlink); err != nil {
		return err
	}
	if err := tb.Node.configure(uplink, tb.setUpUplink); err != nil {
		return err
	}

	nets := tb.networks(nodeNet4, nodeNet6)
	if err := tb.Node.awaitLink(uplink, hosts(nets, nodeHost)...); err != nil {
		return err
	}
	return tb.Gateway.awaitLink(downlink, hosts(nets, gatewayHost)...)
}

// setUpDownlink gives the gateway its addresses and blackhole routes.
func (tb *Testbed) setUpDownlink(link netlink.Link) error {
	if err := netlink.LinkSetUp(link); err != nil {
		return fmt.Errorf("bring up: %w", err)
	}
	for _, n := range tb.networks(nodeNet4, nodeNet6) {
		prefix := netip.PrefixFrom(host(n, gatewayHost), n.Bits())
		if err := addAddress(link, ipNet(prefix)); err != nil {
			return err
		}
		blackhole := &netlink.Route{Dst: defaultRoute(n.Addr()), Type: unix.RTN_BLACKHOLE}
		if err := netlink.RouteAdd(blackhole); err != nil {
			return fmt.Errorf("add blackhole route: %w", err)
		}
	}
	return nil
}

// setUpUplink makes the node a router, and gives it its addresses and default routes.
func (tb *Testbed) setUpUplink(link netlink.Link) error {
	if err := tb.enableForwarding(); err != nil {
		return err
	}
	if err := netlink.LinkSetUp(link); err != nil {
		return fmt.Errorf("bring up: %w", err)
	}
	for _, n := range tb.networks(nodeNet4, nodeNet6) {
		prefix := netip.PrefixFrom(host(n, nodeHost), n.Bits())
		if err := addAddress(link, ipNet(prefix)); err != nil {
			return err
		}
		via := host(n, gatewayHost)
		if err := addRoute(link, defaultRoute(via), via.AsSlice()); err != nil {
			return err
		}
	}
	return nil
}

// enableForwarding makes the calling thread's namespace a router.
func (tb *Testbed) enableForwarding() error {
	err := writeSysctl("net.ipv4.conf.all.forwarding", "1")
	if err == nil && tb.IPv6 {
		err = writeSysctl("net.ipv6.conf.all.forwarding", "1")
	}
	return err
}

// AddAddress adds an address to the node's loopback interface. Pods reach it through
// their default route.
func (n *Node) AddAddress(addr netip.Addr) error {
	return n.configure("lo", func(link netlink.Link) error {
		if err := addAddress(link, single(addr)); err != nil {
			return err
		}
		return awaitLocal(addr)
	})
}

// AddPod connects a new pod to the node.
func (tb *Testbed) AddPod(name string) (*Pod, error) {
	return tb.addPod(name, tb.Node.Namespace, podNet4, podNet6)
}

func (tb *Testbed) addPod(name string, node *Namespace, net4, net6 string) (*Pod, error) {
	number := firstPod + len(tb.pods)
	if number > lastPod {
		return nil, fmt.Errorf("add pod %s: the pod network is full", name)
	}
	p, err := newPod(tb, name, podPort{node: node, net4: net4, net6: net6, number: byte(number)})
	if err != nil {
		return nil, fmt.Errorf("add pod %s: %w", name, err)
	}
	tb.pods = append(tb.pods, p)
	return tb.joinDataplane(p)
}

// joinDataplane connects a new pod to the dataplane, if there is one.
func (tb *Testbed) joinDataplane(p *Pod) (*Pod, error) {
	if tb.dataplane != nil {
		if err := tb.dataplane.addPod(p); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// ReplacePod deletes a pod and gives its addresses to a new one, with a new veth.
func (tb *Testbed) ReplacePod(old *Pod, name string) (*Pod, error) {
	if err := errors.Join(old.Unplug(), old.Close()); err != nil {
		return nil, fmt.Errorf("delete pod %s: %w", old.Name, err)
	}
	p, err := newPod(tb, name, old.port)
	if err != nil {
		return nil, fmt.Errorf("add pod %s: %w", name, err)
	}
	tb.pods[old.port.number-firstPod] = p
	return tb.joinDataplane(p)
}

// ReplacePodOnIfindex is like [Testbed.ReplacePod], but the new veth also gets the old one's index.
func (tb *Testbed) ReplacePodOnIfindex(old *Pod, name string) (*Pod, error) {
	err := old.port.node.configure(old.veth, func(link netlink.Link) error {
		old.port.ifindex = link.Attrs().Index
		return nil
	})
	if err != nil {
		return nil, err
	}
	return tb.ReplacePod(old, name)
}

// AddDNS adds a pod with a fake DNS server for the zones. The pod receives Service
// traffic once it is passed to [Service.SetEndpoints].
func (tb *Testbed) AddDNS(ctx context.Context, name string, zones ...*Zone) (*DNSPod, error) {
	p, err := tb.AddPod(name)
	if err != nil {
		return nil, err
	}
	return tb.serveDNS(ctx, p, zones)
}

func (tb *Testbed) serveDNS(ctx context.Context, p *Pod, zones []*Zone) (*DNSPod, error) {
	s, err := NewDNSServer(ctx, p.Namespace, zones, p.Endpoints()...)
	if err != nil {
		return nil, fmt.Errorf("serve in pod %s: %w", p.Name, err)
	}
	d := &DNSPod{Pod: p, Server: s}
	tb.dns = append(tb.dns, d)
	return d, nil
}

// Close stops all processes and servers and releases the namespaces. Callers must close
// the sockets that they opened themselves.
func (tb *Testbed) Close() error {
	var errs []error
	if tb.dataplane != nil {
		errs = append(errs, tb.dataplane.close())
		tb.dataplane = nil
	}
	for _, d := range tb.dns {
		errs = append(errs, d.Crash())
	}
	for _, c := range tb.captures {
		c.close()
	}
	for _, p := range tb.pods {
		errs = append(errs, p.Close())
	}
	if tb.Node != nil {
		errs = append(errs, tb.Node.Close())
	}
	if tb.Gateway != nil {
		errs = append(errs, tb.Gateway.Close())
	}
	tb.API.close()
	return errors.Join(errs...)
}
