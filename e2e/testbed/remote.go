//go:build linux

package testbed

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// AddRemotePod adds a pod of another node. It is connected to the gateway, so the node
// reaches it through its uplink.
func (tb *Testbed) AddRemotePod(name string) (*Pod, error) {
	if err := tb.enableRouting(); err != nil {
		return nil, fmt.Errorf("add pod %s: %w", name, err)
	}
	return tb.addPod(name, tb.Gateway, remoteNet4, remoteNet6)
}

// AddRemoteDNS is like [Testbed.AddDNS] for a pod of another node.
func (tb *Testbed) AddRemoteDNS(ctx context.Context, name string, zones ...*Zone) (*DNSPod, error) {
	p, err := tb.AddRemotePod(name)
	if err != nil {
		return nil, err
	}
	return tb.serveDNS(ctx, p, zones)
}

// AddRemoteCoreDNS is like [Testbed.AddCoreDNS] for a pod of another node.
func (tb *Testbed) AddRemoteCoreDNS(
	ctx context.Context, name, exe, corefile string, resolvers ...netip.Addr,
) (*DNSPod, error) {
	p, err := tb.AddRemotePod(name)
	if err != nil {
		return nil, err
	}
	return tb.serveCoreDNS(ctx, p, exe, corefile, resolvers...)
}

// enableRouting makes the gateway a second node, unless it is one.
func (tb *Testbed) enableRouting() error {
	if tb.routing {
		return nil
	}
	err := tb.Gateway.configure(downlink, tb.routeToNode)
	tb.routing = err == nil
	return err
}

// routeToNode makes the gateway forward packets to the node's pods.
func (tb *Testbed) routeToNode(link netlink.Link) error {
	if err := tb.enableForwarding(); err != nil {
		return err
	}
	node := hosts(tb.networks(nodeNet4, nodeNet6), nodeHost)
	for i, pods := range tb.networks(podNet4, podNet6) {
		if err := addRoute(link, ipNet(pods), node[i].AsSlice()); err != nil {
			return err
		}
		// The node's packets to a removed pod would otherwise loop and cause an ICMP error.
		rule := netlink.NewRule()
		rule.IifName = downlink
		rule.Dst = ipNet(pods)
		rule.Type = unix.FR_ACT_BLACKHOLE
		if err := netlink.RuleAdd(rule); err != nil {
			return fmt.Errorf("add blackhole rule for %v: %w", pods, err)
		}
	}
	return nil
}
