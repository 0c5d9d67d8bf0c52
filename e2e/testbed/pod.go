//go:build linux

package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
)

// podLink is the name of the interface inside a pod.
const podLink = "eth0"

// dnsPort is the port of DNS, RFC 1035 section 4.2.
const dnsPort = 53

// Pod is a namespace connected to the node by a veth pair. As with most CNI plugins, it
// has a host address and a default route through a link-scoped gateway.
type Pod struct {
	*Namespace
	Name     string
	IP4, IP6 netip.Addr // IP6 is the zero Addr without IPv6

	tb   *Testbed
	port podPort
	veth string // the node's end
}

// podPort is a pod's place in the network.
type podPort struct {
	node       *Namespace // the gateway, for a remote pod
	net4, net6 string
	number     byte
	ifindex    int // of the node's end of the veth; 0 for a new one
}

func newPod(tb *Testbed, name string, port podPort) (p *Pod, err error) {
	p = &Pod{Name: name, tb: tb, port: port, veth: fmt.Sprintf("veth%d", port.number)}
	p.IP4, p.IP6 = tb.addresses(port.net4, port.net6, port.number)
	p.Namespace, err = NewNamespace(name)
	if err != nil {
		return nil, err
	}
	if err := p.connect(); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

// connect plugs the pod into the node.
func (p *Pod) connect() error {
	node := p.port.node
	if err := addVeth(node, p.veth, p.port.ifindex, p.Namespace, podLink); err != nil {
		return err
	}
	if err := node.configure(p.veth, p.setUpNodeEnd); err != nil {
		return err
	}
	if err := p.configure(podLink, p.setUpPodEnd); err != nil {
		return err
	}

	if err := p.awaitLink(podLink, p.addresses()...); err != nil {
		return err
	}
	return node.awaitLink(p.veth, hosts(p.networks(), gatewayHost)...)
}

// setUpNodeEnd gives the node's end of the veth the address of the pod's next hop, and a route to
// the pod.
func (p *Pod) setUpNodeEnd(link netlink.Link) error {
	if err := netlink.LinkSetUp(link); err != nil {
		return fmt.Errorf("bring up: %w", err)
	}
	for _, n := range p.networks() {
		if err := addAddress(link, single(host(n, gatewayHost))); err != nil {
			return err
		}
		if err := addRoute(link, single(host(n, p.port.number)), nil); err != nil {
			return err
		}
	}
	return nil
}

// setUpPodEnd gives the pod its addresses and default routes.
func (p *Pod) setUpPodEnd(link netlink.Link) error {
	if err := netlink.LinkSetUp(link); err != nil {
		return fmt.Errorf("bring up: %w", err)
	}
	for _, n := range p.networks() {
		via := host(n, gatewayHost)
		if err := addAddress(link, single(host(n, p.port.number))); err != nil {
			return err
		}
		if err := addRoute(link, single(via), nil); err != nil {
			return err
		}
		if err := addRoute(link, defaultRoute(via), via.AsSlice()); err != nil {
			return err
		}
	}
	return nil
}

// Unplug deletes the pod's veth and route, so that packets to it are dropped at the
// gateway. Processes in the pod keep running.
func (p *Pod) Unplug() error {
	return p.port.node.configure(p.veth, netlink.LinkDel)
}

// HostLink returns the name of the node's end of the pod's veth.
func (p *Pod) HostLink() string { return p.veth }

// LimitBandwidth queues what the node forwards from the pod in front of a link of 8 kbit/s,
// as the CNI plugin bandwidth does.
func (p *Pod) LimitBandwidth(ctx context.Context) error {
	ifb := "ifb-" + p.veth
	if _, err := p.port.node.Run(ctx, "", "ip", "link", "add", ifb, "up", "type", "ifb"); err != nil {
		return err
	}
	_, err := p.port.node.Run(ctx, fmt.Sprintf(`qdisc add dev %[1]s root tbf rate 8kbit burst 2k limit 16m
qdisc add dev %[2]s ingress
filter add dev %[2]s ingress protocol ip u32 match u32 0 0 action mirred egress redirect dev %[1]s
`, ifb, p.veth), "tc", "-batch", "-")
	return err
}

// addresses returns the pod's address in every family that it has.
func (p *Pod) addresses() []netip.Addr {
	return hosts(p.networks(), p.port.number)
}

// networks returns the pod's network in every family that it has.
func (p *Pod) networks() []netip.Prefix {
	return p.tb.networks(p.port.net4, p.port.net6)
}

// Endpoints returns the pod's port 53 in every family that it has.
func (p *Pod) Endpoints() []netip.AddrPort {
	eps := []netip.AddrPort{netip.AddrPortFrom(p.IP4, dnsPort)}
	if p.IP6.IsValid() {
		eps = append(eps, netip.AddrPortFrom(p.IP6, dnsPort))
	}
	return eps
}
