//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
)

// measureConnections measures what a cache adds to the first packet of a flow that is not DNS.
// While the guard listens, the kernel builds a conntrack event for each, even if the guard's socket
// filter then discards it.
func measureConnections(ctx context.Context, o options) (string, error) {
	setups := []busySetup{
		{title: "no cache", variant: noCache, pods: 1},
		{title: "no cache again (A/A)", variant: noCache, pods: 1},
		{title: "NodeLocal", variant: nodeLocal, pods: 1},
		{title: "dnsguard", variant: dnsguard, pods: 1, config: "guard: {resync: 40s}\n"},
	}
	var nodes []*node
	for _, s := range setups {
		n, err := newBusyNode(ctx, o, s)
		if err != nil {
			return "", err
		}
		defer n.close()
		if err := n.prepareForConnections(ctx); err != nil {
			return "", err
		}
		nodes = append(nodes, n.node)
	}

	columns := [][]string{{"first packet of a flow"}}
	for _, s := range setups {
		columns = append(columns, []string{s.title})
	}
	// The guard listens after its start, and then rests.
	for _, phase := range []struct {
		listening bool
		suffix    string
		address   net.IP
	}{
		{listening: true, suffix: ", while the guard listens", address: net.IPv4(192, 0, 2, 1)},
		{listening: false, address: net.IPv4(192, 0, 2, 2)},
	} {
		costs, err := timeConnections(ctx, nodes, phase.address, phase.listening)
		if err != nil {
			return "", err
		}
		columns[0] = append(columns[0], "CPU (µs)"+phase.suffix, "More than without a cache (µs)"+phase.suffix)
		for i := range setups {
			total := pairedMedian(costs, i, func(c, _ cost) float64 { return c.cpu })
			added := pairedMedian(costs, i, func(c, base cost) float64 { return c.cpu - base.cpu })
			columns[1+i] = append(columns[1+i], fmt.Sprintf("%.1f", total/1000), fmt.Sprintf("%.1f", added/1000))
		}
	}
	return markdownTable(columns), nil
}

// prepareForConnections starts dnsguard, or gives the node what its variant adds to a packet's
// path.
func (n *busyNode) prepareForConnections(ctx context.Context) error {
	if n.variant == dnsguard {
		return startDaemon(ctx, n)
	}
	if n.variant == nodeLocal {
		if err := n.preparePeer(ctx); err != nil {
			return err
		}
	}
	// Once one namespace has a subscriber, the kernel builds events in all of them.
	return n.Node.Sysctl("net.netfilter.nf_conntrack_events", "0")
}

// timeConnections times new flows to address, which the gateway drops. The last node runs dnsguard,
// whose guard must be listening throughout, or else resting.
func timeConnections(ctx context.Context, nodes []*node, address net.IP, listening bool) ([][]cost, error) {
	guarded := nodes[len(nodes)-1]
	checkGuard := func() error {
		listens, err := guarded.Node.HasConntrackListener()
		if err == nil && listens != listening {
			err = fmt.Errorf("the guard listens: %v, want %v", listens, listening)
		}
		return err
	}
	limited, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err := guarded.cache.Await(limited, checkGuard); err != nil {
		return nil, err
	}

	// Each datagram has a new destination port, so there must be fewer than 64,000.
	const (
		rounds  = 140
		repeats = 100
	)
	destination := &net.UDPAddr{IP: address, Port: 1024}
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
	return costs, errors.Join(err, guarded.cache.Await(limited, checkGuard)) // a resting guard listens during sweeps
}
