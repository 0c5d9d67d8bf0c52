package main

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
)

// Addresses inside the namespaces.
const (
	serverAddr  = "10.99.0.1"
	clientAddr  = "10.99.0.2"
	kubeDNSAddr = "10.98.0.2"  // the endpoint of kube-dns
	clusterIP   = "10.96.0.10" // of kube-dns
)

// network is a server and a client namespace joined by a veth pair, without rules or
// conntrack. A third namespace holds kube-dns, which answers the datapath's access
// probes.
type network struct {
	server, client, kubeDNS *testbed.Namespace
}

func newNetwork() (_ *network, err error) {
	n := &network{}
	defer func() {
		if err != nil {
			_ = n.close()
		}
	}()
	for _, ns := range []struct {
		to    **testbed.Namespace
		label string
	}{{&n.server, "server"}, {&n.client, "client"}, {&n.kubeDNS, "kubedns"}} {
		if *ns.to, err = testbed.NewNamespace(ns.label); err != nil {
			return nil, err
		}
	}
	if err := n.join(n.client, "client0", clientAddr, serverAddr); err != nil {
		return nil, err
	}
	if err := n.join(n.kubeDNS, "kubedns0", kubeDNSAddr, "10.98.0.1"); err != nil {
		return nil, err
	}
	return n, n.server.Do(func() error {
		// dnsguard's health checks need a route to the ClusterIP before DNAT applies.
		if err := netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP(kubeDNSAddr)}); err != nil {
			return fmt.Errorf("add the default route: %w", err)
		}
		return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0)
	})
}

// addKubeProxy installs kube-proxy's rules for clusterIP and returns a function that
// removes them. The other servers are measured without rules.
func (n *network) addKubeProxy() (end func() error, err error) {
	s, err := testbed.NewProxy(n.server).AddService("dns", netip.MustParseAddrPort(clusterIP+":53"))
	if err == nil {
		err = s.SetEndpoints(netip.MustParseAddrPort(kubeDNSAddr + ":53"))
	}
	return func() error {
		return n.server.Do(func() error {
			c, err := nftables.New()
			if err != nil {
				return err
			}
			c.FlushRuleset()
			return c.Flush()
		})
	}, err
}

// join links a namespace with the server's, which forwards for it.
func (n *network) join(ns *testbed.Namespace, link, addr, serverEnd string) error {
	var peer netns.NsHandle
	err := ns.Do(func() (err error) { peer, err = netns.Get(); return err })
	if err != nil {
		return fmt.Errorf("open a namespace: %w", err)
	}
	defer func() { _ = peer.Close() }()

	serverLink := "to-" + link
	err = n.server.Do(func() error {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = serverLink
		veth := &netlink.Veth{LinkAttrs: attrs, PeerName: link, PeerNamespace: netlink.NsFd(int(peer))}
		if err := netlink.LinkAdd(veth); err != nil {
			return fmt.Errorf("join the namespaces: %w", err)
		}
		return configure(serverLink, serverEnd)
	})
	if err != nil {
		return err
	}
	err = ns.Do(func() error {
		if err := configure(link, addr); err != nil {
			return err
		}
		return netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP(serverEnd)})
	})
	if err != nil {
		return fmt.Errorf("configure %s: %w", link, err)
	}
	return n.server.Do(func() error { return awaitCarrier(serverLink) })
}

func configure(name, addr string) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return fmt.Errorf("find link %s: %w", name, err)
	}
	subnet := &net.IPNet{IP: net.ParseIP(addr), Mask: net.CIDRMask(24, 32)}
	if err := netlink.AddrAdd(link, &netlink.Addr{IPNet: subnet}); err != nil {
		return fmt.Errorf("add address %s to %s: %w", addr, name, err)
	}
	if err := netlink.LinkSetUp(link); err != nil {
		return fmt.Errorf("bring %s up: %w", name, err)
	}
	return nil
}

// awaitCarrier waits until the interface is operational.
func awaitCarrier(name string) error {
	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		link, err := netlink.LinkByName(name)
		if err != nil {
			return fmt.Errorf("find link %s: %w", name, err)
		}
		if link.Attrs().OperState == netlink.OperUp {
			return nil
		}
	}
	return fmt.Errorf("link %s has no carrier", name)
}

func (n *network) close() error {
	var errs []error
	for _, ns := range []*testbed.Namespace{n.server, n.client, n.kubeDNS} {
		if ns != nil {
			errs = append(errs, ns.Close())
		}
	}
	return errors.Join(errs...)
}
