package main

import (
	"fmt"
	"time"
)

// scenario is a workload and the conditions under which it runs.
type scenario struct {
	name, title string
	numPods     int
	workload    workload
	ttl         int           // of cluster names, in seconds
	delay       time.Duration // of the external resolver
	lossPercent int           // of DNS packets to and from the node, in each direction
	sidecars    bool          // clients are pods that query only A records, over UDP
	// heavy variants run one at a time, for a third of the usual warm-up and duration.
	heavy bool
	rows  []row
}

const (
	usualPods     = 30
	numHosts      = 2 // host-network clients
	externalDelay = 30 * time.Millisecond
)

func (s scenario) clients() int {
	if s.sidecars {
		return s.numPods
	}
	return s.numPods + numHosts
}

func scenarios() []scenario {
	typical := func(ttl int) scenario {
		return scenario{
			name: fmt.Sprint("ttl", ttl), title: fmt.Sprintf("A typical node, cluster names with a TTL of %d s", ttl),
			numPods: usualPods, workload: poisson(20, popular), ttl: ttl, delay: externalDelay,
			rows: []row{upstream, upstreamCluster, upstreamExternal, upstreamProbes, newEntries, heldEntries, p50, p90, p99, failed, cacheCPU, totalCPU, memory},
		}
	}
	return []scenario{
		typical(30), typical(5),
		{
			name: "quiet", title: "A quiet node",
			numPods: usualPods, workload: poisson(2, popular), ttl: 30, delay: externalDelay,
			rows: []row{upstream, upstreamProbes, p50, failed, cacheLoad, memory},
		},
		{
			name: "mesh", title: "A mesh node",
			numPods: 100, workload: refresh, ttl: 30, delay: externalDelay, sidecars: true, heavy: true,
			rows: []row{heldEntries, p50, p99, failed, cacheLoad, totalLoad, memory},
		},
		{
			name: "misses", title: "New external names",
			numPods: usualPods, workload: poisson(1000, unique), ttl: 30, sidecars: true, heavy: true,
			rows: []row{upstream, heldEntries, p50, failed, cacheCPU, memory},
		},
		{
			name: "loss", title: "New external names with 2% packet loss",
			numPods: usualPods, workload: poisson(20, unique), ttl: 30, delay: externalDelay, lossPercent: 2, sidecars: true,
			rows: []row{upstreamExternal, p50, p90, p99, failed},
		},
		{
			name: "slow", title: "New external names from a resolver that takes 600 ms",
			numPods: usualPods, workload: poisson(20, unique), ttl: 30, delay: 600 * time.Millisecond, sidecars: true,
			rows: []row{upstreamExternal, upstreamProbes, p50, failed},
		},
		{
			name: "idle", title: "An idle node with 245 pods",
			numPods: 245, workload: poisson(0, nil), ttl: 30, sidecars: true,
			rows: []row{cacheLoad, memory, podPacket, loopbackPacket},
		},
	}
}
