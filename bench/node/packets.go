//go:build linux

package main

import (
	"context"
	"errors"
	"math"
	"net/netip"
	"slices"
	"sync"
)

const (
	// replicas is the number of nodes per variant. Two identical nodes can differ for as long as
	// they exist, which no number of rounds averages out.
	replicas = 4
	// packetRounds is the number of turns that each node takes. Below 600, results are mostly
	// noise.
	packetRounds = 640
)

// overhead compares the CPU time of an operation with that on nodes without a cache.
type overhead struct {
	total float64 // ns
	added float64 // ns
	noise float64 // ns between two halves of the same variant's nodes (an A/A comparison)
	speed float64 // operations per CPU second, as a ratio
}

// measurePackets measures what a cache's programs and rules cost traffic that is not DNS.
func measurePackets(ctx context.Context, originals []*node, results []result) error {
	nodes, err := startReplicas(ctx, originals)
	defer closeReplicas(nodes)
	if err != nil {
		return err
	}

	betweenPods := func(ctx context.Context, n *node, t *trial) error {
		return sendDatagram(ctx, t, n.pods[0].Namespace, n.pods[1].Namespace, n.pods[1].IP4)
	}
	onLoopback := func(ctx context.Context, n *node, t *trial) error {
		return sendDatagram(ctx, t, n.Node.Namespace, n.Node.Namespace, netip.MustParseAddr("127.0.0.1"))
	}
	// The numbers of repeats keep each turn below a millisecond.
	pod, podErr := measureOverhead(ctx, nodes, 40, betweenPods)
	loopback, loopbackErr := measureOverhead(ctx, nodes, 24, onLoopback)
	bulk, bulkErr := measureOverhead(ctx, nodes, 4, sendStream(128<<10))
	small, smallErr := measureOverhead(ctx, nodes, 12, sendStream(1400))
	if err := errors.Join(podErr, loopbackErr, bulkErr, smallErr); err != nil {
		return err
	}

	for v := range results {
		results[v].paired = pairedResult{
			podPacket:      pod[v],
			loopbackPacket: loopback[v],
			bulkWrite:      bulk[v],
			smallWrite:     small[v],
		}
	}
	for _, n := range nodes {
		if n.variant == dnsguard { // a daemon that has stopped intercepting would look cheap
			err = errors.Join(err, n.checkInterception(ctx))
		}
	}
	return err
}

// startReplicas returns nodes with two pods, ordered by variant. The caller closes them, even after
// an error.
func startReplicas(ctx context.Context, originals []*node) ([]*node, error) {
	nodes := make([]*node, replicas*len(originals))
	errs := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i := range nodes {
		wg.Go(func() {
			original := originals[i/replicas]
			s := original.scenario
			s.numPods = 2
			nodes[i], errs[i] = newNode(ctx, original.options, s, original.variant, original.seed)
			if errs[i] == nil { // a real node has no counterRules
				_, errs[i] = nft(ctx, nodes[i].Node.Namespace, "delete table inet bench")
			}
		})
	}
	wg.Wait()
	return nodes, errors.Join(errs...)
}

func closeReplicas(nodes []*node) {
	var wg sync.WaitGroup
	for _, n := range nodes {
		if n != nil {
			wg.Go(n.close)
		}
	}
	wg.Wait()
}

// measureOverhead times an operation on the nodes of startReplicas, and returns its overhead by
// variant.
func measureOverhead(ctx context.Context, nodes []*node, repeats int, prepare preparer) ([]overhead, error) {
	costs, err := takeTurns(ctx, nodes, packetRounds, repeats, func(ctx context.Context, n *node, t *trial) error {
		t.warmups = repeats / 4
		return prepare(ctx, n, t)
	})
	if err != nil {
		return nil, err
	}
	byVariant := slices.Collect(slices.Chunk(costs, replicas))
	overheads := make([]overhead, len(byVariant))
	for v, own := range byVariant {
		overheads[v] = overheadOf(own, byVariant[noCache])
	}
	return overheads, nil
}

// overheadOf compares costs that are indexed by replica and round. It takes ratios within each
// round, which do not change with the host's speed, and scales them to the median round.
func overheadOf(own, base [][]cost) overhead {
	var baseTimes, ratios, halves []float64
	half := len(own) / 2
	for round := range base[0] {
		baseTime := medianCPU(base, round)
		baseTimes = append(baseTimes, baseTime)
		ratios = append(ratios, medianCPU(own, round)/baseTime)
		halves = append(halves, medianCPU(own[:half], round)/medianCPU(own[half:], round))
	}
	total := median(ratios) * median(baseTimes)
	return overhead{
		total: total,
		added: total - median(baseTimes),
		noise: total * math.Abs(median(halves)-1),
		speed: 1 / median(ratios),
	}
}

// medianCPU returns the median CPU time of several nodes in one round.
func medianCPU(costs [][]cost, round int) float64 {
	times := make([]float64, len(costs))
	for i := range costs {
		times[i] = costs[i][round].cpu
	}
	return median(times)
}
