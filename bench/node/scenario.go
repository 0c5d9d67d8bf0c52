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
	fault       fault         // nil for none
	sidecars    bool          // clients are pods that query only A records, over UDP
	timePackets bool          // measure the cost of non-DNS packets
	round       round
	rows        []row
}

// round names the scenarios that run at the same time, which keeps a whole run short.
type round int

const (
	alone    round = iota // one variant at a time, for a third of the usual warm-up and duration
	incident              // three times the warm-up, so that idle pods have made lookups, and two thirds of the duration
	typicalLoad
	nearlyIdle
	waiting // for the network rather than the CPU
)

// scale returns the options for the round.
func (r round) scale(o options) options {
	switch r {
	case alone:
		o.warmup, o.duration = o.warmup/3, o.duration/3
	case incident:
		o.warmup, o.duration = o.warmup*3, o.duration*2/3
	}
	return o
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

// incidents returns the scenarios of the README's chart.
func incidents() []scenario {
	with := func(name, title string, f fault) scenario {
		return scenario{
			name: name, title: title, fault: f, round: incident,
			numPods: usualPods, workload: poisson(10, popular), ttl: 30, delay: externalDelay,
			rows: []row{bad, badShare, failed, novel, badNovel, p50, p99},
		}
	}
	return []scenario{
		with("lossy", "5% packet loss", losePackets(5)),
		with("dead", "One of two CoreDNS pods is dead", killPod),
		with("outage", "All CoreDNS pods are down", crashPods),
	}
}

func scenarios() []scenario {
	typical := func(ttl int) scenario {
		return scenario{
			name: fmt.Sprint("ttl", ttl), title: fmt.Sprintf("A typical node, cluster names with a TTL of %d s", ttl),
			numPods: usualPods, workload: poisson(20, popular), ttl: ttl, delay: externalDelay, round: typicalLoad,
			rows: []row{upstream, upstreamCluster, upstreamExternal, upstreamProbes, newEntries, heldEntries, p50, p90, p99, failed, cacheCPU, totalCPU, memory},
		}
	}
	return append(incidents(), []scenario{
		typical(30), typical(5),
		{
			name: "quiet", title: "A quiet node",
			numPods: usualPods, workload: poisson(2, popular), ttl: 30, delay: externalDelay, round: nearlyIdle,
			rows: []row{upstream, upstreamProbes, p50, failed, cacheLoad, memory},
		},
		{
			name: "mesh", title: "A mesh node",
			numPods: 100, workload: refresh, ttl: 30, delay: externalDelay, sidecars: true, round: alone,
			rows: []row{heldEntries, p50, p99, failed, cacheLoad, totalLoad, memory},
		},
		{
			name: "misses", title: "New external names",
			numPods: usualPods, workload: poisson(1000, unique), ttl: 30, sidecars: true, round: alone,
			rows: []row{upstream, heldEntries, p50, failed, cacheCPU, memory},
		},
		{
			name: "loss", title: "New external names with 2% packet loss",
			numPods: usualPods, workload: poisson(20, unique), ttl: 30, delay: externalDelay, fault: losePackets(2), sidecars: true, round: waiting,
			rows: []row{upstreamExternal, p50, p90, p99, failed},
		},
		{
			name: "slow", title: "New external names from a resolver that takes 600 ms",
			numPods: usualPods, workload: poisson(20, unique), ttl: 30, delay: 600 * time.Millisecond, sidecars: true, round: waiting,
			rows: []row{upstreamExternal, upstreamProbes, p50, failed},
		},
		{
			name: "idle", title: "An idle node with 245 pods",
			numPods: 245, workload: poisson(0, nil), ttl: 30, sidecars: true, round: nearlyIdle, timePackets: true,
			rows: []row{cacheLoad, memory, podPacket, loopbackPacket},
		},
	}...)
}
