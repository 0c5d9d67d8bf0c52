//go:build linux

package main

import (
	"context"
	"fmt"
	"net"
)

// measureConnections measures what dnsguard adds to the first packet of a flow that is not DNS. The
// kernel builds a conntrack event for each, even if the guard's socket filter then discards it.
func measureConnections(ctx context.Context, o options) (string, error) {
	setups := []busySetup{
		{title: "no cache", variant: noCache, pods: 1},
		{title: "no cache again (A/A)", variant: noCache, pods: 1},
		{title: "dnsguard", variant: dnsguard, pods: 1},
	}
	var nodes []*node
	for _, s := range setups {
		n, err := newBusyNode(ctx, o, s)
		if err != nil {
			return "", err
		}
		defer n.close()
		if s.variant == dnsguard {
			err = startDaemon(ctx, n)
		} else {
			// Once one namespace has a subscriber, the kernel builds events in all of them.
			err = n.Node.Sysctl("net.netfilter.nf_conntrack_events", "0")
		}
		if err != nil {
			return "", err
		}
		nodes = append(nodes, n.node)
	}

	// Each datagram has a new destination port, so there must be fewer than 64,000. The gateway drops them.
	const (
		rounds  = 150
		repeats = 100
	)
	destination := &net.UDPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1024}
	costs, err := takeTurns(ctx, nodes, rounds, repeats, func(ctx context.Context, n *node, t *trial) error {
		conn, err := n.pods[0].ListenPacket(ctx, "udp4", "0.0.0.0:0")
		if err != nil {
			return err
		}
		t.sockets = append(t.sockets, conn)
		t.cache = n.cache
		t.run = func() error {
			destination.Port++
			_, err := conn.WriteTo(nil, destination)
			return err
		}
		return nil
	})
	if err != nil {
		return "", err
	}

	columns := [][]string{{"first packet of a flow", "CPU (µs)", "More than without a cache (µs)"}}
	for i, s := range setups {
		total := pairedMedian(costs, i, func(c, _ cost) float64 { return c.cpu })
		added := pairedMedian(costs, i, func(c, base cost) float64 { return c.cpu - base.cpu })
		columns = append(columns, []string{s.title, fmt.Sprintf("%.1f", total/1000), fmt.Sprintf("%.1f", added/1000)})
	}
	return markdownTable(columns), nil
}
