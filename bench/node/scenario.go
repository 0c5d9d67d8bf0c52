//go:build linux

package main

import (
	"fmt"
	"slices"
	"time"
)

// scenario is a workload and the conditions under which it runs.
type scenario struct {
	name, title string
	numPods     int
	cluster     cluster
	workload    workload          // nil for no lookups
	ttl         int               // of cluster names, in seconds
	delay       time.Duration     // of the external resolver
	fault       fault             // nil for none
	prelude     fault             // is injected in full between the warm-up and the measurement; nil for none
	stopsCache  bool              // the fault interrupts interception
	saturated   bool              // after the warm-up, the cache shares a core with a busy loop
	sidecars    bool              // clients are pods that query only A records, over UDP
	musl        bool              // clients use musl instead of glibc
	paired      pairedMeasurement // nil for none
	extra       []variant         // beyond the four that scenarios usually compare
	omitted     []variant         // of those four
	pace        pace
	round       round
	rows        []row
}

// pace scales the warm-up and the duration.
type pace int

const (
	usual        pace = iota // 30 s and 60 s by default, which span two TTLs
	incident                 // 90 s, so that idle pods have made lookups, and 40 s
	longIncident             // 90 s and 60 s, which outlasts peerHang
	busy                     // 5 s and 20 s: 25,000 lookups at 1,000 a second
	periodic                 // 5 s and 30 s: whole periods of the mesh workload, and one TTL
	halved                   // 15 s and 30 s
	instant                  // there is only a paired measurement
)

func (p pace) scale(o options) (warmup, duration time.Duration) {
	switch p {
	case incident:
		return o.warmup * 3, o.duration * 2 / 3
	case longIncident:
		return o.warmup * 3, o.duration
	case busy:
		return o.warmup / 6, o.duration / 3
	case periodic:
		return o.warmup / 6, o.duration / 2
	case halved:
		return o.warmup / 2, o.duration / 2
	case instant:
		return 0, 0
	}
	return o.warmup, o.duration
}

// round says what runs at the same time, which keeps a whole run short.
type round int

const (
	alone      round = iota // one node at a time
	separate                // all variants and seeds of one scenario
	nearlyIdle              // those of several scenarios; on a busier host, wake-ups would cost less
	waiting                 // several scenarios that depend on timeouts rather than the CPU, one seed at a time
	restarting              // like waiting; two CPUs cannot run the nodes of both at once
)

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

func (s scenario) hasFault() bool { return s.fault != nil || s.prelude != nil }

// reports returns whether the scenario's table has any of the rows.
func (s scenario) reports(rows ...row) bool {
	return slices.ContainsFunc(rows, func(want row) bool {
		return slices.ContainsFunc(s.rows, func(r row) bool { return r.label == want.label })
	})
}

func (s scenario) variants() []variant {
	all := append([]variant{noCache, nodeLocal, unbound, dnsguard}, s.extra...)
	return slices.DeleteFunc(all, func(v variant) bool { return slices.Contains(s.omitted, v) })
}

// variantSlots returns the length of a slice that is indexed by the scenario's variants.
func (s scenario) variantSlots() int { return int(slices.Max(s.variants())) + 1 }

func newIncident(name, title string, f fault) scenario {
	return scenario{
		name:     name,
		title:    title,
		fault:    f,
		extra:    []variant{tunedNodeLocal},
		pace:     incident,
		round:    waiting,
		numPods:  usualPods,
		workload: poisson(10, plainCluster.popular),
		ttl:      30,
		delay:    externalDelay,
		rows:     []row{bad, badShare, failed, novel, badNovel, p50, p99},
	}
}

// incidents returns the scenarios in which one component fails.
func incidents() []scenario {
	outage := newIncident("outage", "All CoreDNS pods are down", crashPods)
	outage.extra = append(outage.extra, directDNSGuard)
	killed := newIncident("killed", "The cache crashes, and restarts after 1 s", killCache)
	killed.stopsCache = true
	hung := newIncident("hung", "The cache hangs until kubelet restarts it", hangCache)
	hung.stopsCache = true
	hung.pace = longIncident
	hung.round = restarting
	return []scenario{
		newIncident("lossy", "5% packet loss", losePackets(5)),
		newIncident("dead", "Each of two CoreDNS pods is dead in turn", silencePodsInTurn),
		outage,
		killed,
		hung,
	}
}

// outages returns the incidents in which pods restart.
func outages() []scenario {
	newPods := newIncident("new-pods", "All CoreDNS pods are down, and every pod has started since", nil)
	newPods.prelude = replacePodsInOutage
	newPods.extra = append(newPods.extra, directDNSGuard)
	const title = "CoreDNS restarts while the API server is down"
	glibc := newIncident("unsynced", title, restartUnsynced)
	musl := newIncident("unsynced-musl", title+", and clients use musl", restartUnsynced)
	musl.musl = true

	all := []scenario{newPods, glibc, musl}
	for i := range all {
		all[i].round = restarting
	}
	return all
}

// onBusyCore returns a scenario with the workload of s, on a node where the cache gets only the CPU
// that it requests.
func onBusyCore(s scenario, name, title string, p pace) scenario {
	s.name = name
	s.title = title
	s.saturated = true
	s.extra = []variant{generousNodeLocal}
	s.pace = p
	s.round = alone
	s.rows = []row{succeeded, p50, p90, p99, failed, inKernel, bypassed}
	return s
}

// typical returns a typical node whose cluster names have the given TTL, in seconds.
func typical(ttl int, extra ...variant) scenario {
	return scenario{
		name:     fmt.Sprint("ttl", ttl),
		title:    fmt.Sprintf("A typical node, cluster names with a TTL of %d s", ttl),
		numPods:  usualPods,
		workload: poisson(20, plainCluster.popular),
		ttl:      ttl,
		delay:    externalDelay,
		extra:    extra,
		round:    separate,
		rows: []row{
			upstream, upstreamCluster, upstreamExternal, upstreamProbes, newEntries, heldEntries,
			p50, p90, p99, failed, inKernel, cacheCPU, totalCPU, coreDNSCPU, memory,
		},
	}
}

// typicalAlone returns the typical node of README.md. Its variants run one at a time, because among
// other nodes a lookup mostly waits for a CPU.
func typicalAlone() scenario {
	s := typical(30)
	s.name = typicalName
	s.title = "A typical node, alone on its host"
	s.omitted = []variant{unbound}
	s.round = alone
	return s
}

// scenarios returns the scenarios of the main report, in its order.
func scenarios() []scenario {
	cloud := typical(30, tunedNodeLocal, noCorefileDNSGuard)
	cloud.name = "cloud"
	cloud.title = "A cloud node, with a search domain and four TLDs"
	cloud.cluster = cloudCluster
	cloud.workload = poisson(20, cloudCluster.popular)

	mesh := scenario{
		name:     "mesh",
		title:    "A mesh node",
		numPods:  100,
		workload: refresh,
		ttl:      30,
		delay:    externalDelay,
		sidecars: true,
		extra:    []variant{tunedNodeLocal},
		pace:     periodic,
		round:    alone,
		rows:     []row{heldEntries, p50, p99, failed, inKernel, cacheLoad, totalLoad, memory},
	}

	return slices.Concat(incidents(), outages(), []scenario{
		typical(30, tunedNodeLocal, noCorefileDNSGuard),
		cloud,
		typical(5),
		{
			name:     "quiet",
			title:    "A quiet node",
			numPods:  usualPods,
			workload: poisson(2, plainCluster.popular),
			ttl:      30,
			delay:    externalDelay,
			round:    nearlyIdle,
			rows:     []row{upstream, upstreamProbes, p50, failed, cacheLoad, checkLoad, memory},
		},
		mesh,
		onBusyCore(typical(30), "saturated", "A typical node, with the cache on a busy core", halved),
		onBusyCore(mesh, "saturated-mesh", "A mesh node, with the cache on a busy core", periodic),
		{
			name:     "misses",
			title:    "New external names, 1,000 a second",
			numPods:  usualPods,
			workload: poisson(1000, unique),
			ttl:      30,
			sidecars: true,
			extra:    []variant{directDNSGuard},
			pace:     busy,
			round:    alone,
			rows: []row{
				upstream, newEntries, heldEntries, p50, failed, cacheCPU, neededRequest, coreDNSCPU, memory,
			},
		},
		{
			name:     "few-misses",
			title:    "New external names, 50 a second",
			numPods:  usualPods,
			workload: poisson(50, unique),
			ttl:      30,
			sidecars: true,
			extra:    []variant{directDNSGuard},
			pace:     busy,
			round:    alone,
			rows:     []row{upstream, p50, failed, cacheCPU, cacheLoad, checkLoad, coreDNSCPU},
		},
		{
			name:     "loss",
			title:    "New external names with 2% packet loss",
			numPods:  usualPods,
			workload: poisson(20, unique),
			ttl:      30,
			delay:    externalDelay,
			fault:    losePackets(2),
			sidecars: true,
			round:    waiting,
			rows:     []row{upstreamExternal, p50, p90, p99, failed},
		},
		{
			name:     "slow",
			title:    "New external names from a resolver that takes 600 ms",
			numPods:  usualPods,
			workload: poisson(20, unique),
			ttl:      30,
			delay:    600 * time.Millisecond,
			sidecars: true,
			round:    waiting,
			rows:     []row{upstreamExternal, upstreamProbes, p50, failed},
		},
		{
			name:     "idle",
			title:    "An idle node with 245 pods",
			numPods:  245,
			ttl:      30,
			sidecars: true,
			paired:   measurePackets,
			round:    nearlyIdle,
			rows: []row{
				cacheLoad, checkLoad, memory,
				packetCost, packetNoise, packetTotal, podPacket, loopbackPacket, throughput, smallThroughput,
			},
		},
		{
			name:     "hits",
			title:    "Cache hits from one client",
			numPods:  1,
			ttl:      30,
			sidecars: true,
			paired:   measureHits,
			pace:     instant,
			round:    separate,
			rows:     []row{hitRate, hitCPU, inKernel},
		},
	})
}
