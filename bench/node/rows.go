//go:build linux

package main

import (
	"fmt"
	"math"
	"slices"
)

// row is a line of a table. Scripts rely on the labels.
type row struct {
	label  string
	digits int // after the decimal point
	value  func(r result) float64
}

//nolint:gochecknoglobals // constant
var (
	numLookups = row{
		label:  "Lookups",
		digits: 0,
		value:  func(r result) float64 { return float64(len(r.latencies)) },
	}
	upstream = row{
		label:  "**Upstream queries per 1,000 lookups**",
		digits: 0,
		value:  perLookup(1000, clusterQueries, externalQueries, probeQueries),
	}
	upstreamCluster = row{
		label:  "Cluster queries per 1,000 lookups",
		digits: 0,
		value:  perLookup(1000, clusterQueries),
	}
	upstreamExternal = row{
		label:  "External queries per 1,000 lookups",
		digits: 0,
		value:  perLookup(1000, externalQueries),
	}
	upstreamProbes = row{
		label:  "Probes per 1,000 lookups",
		digits: 0,
		value:  perLookup(1000, probeQueries),
	}
	newEntries = row{
		label:  "New conntrack entries per 1,000 lookups",
		digits: 0,
		value:  perLookup(1000, conntrackEntries),
	}
	heldEntries = row{
		label:  "Conntrack entries held",
		digits: 0,
		value:  func(r result) float64 { return float64(r.entries) },
	}
	p50    = percentile(50)
	p90    = percentile(90)
	p99    = percentile(99)
	failed = row{
		label:  "Failed lookups",
		digits: 0,
		value:  func(r result) float64 { return float64(r.failed) },
	}
	succeeded = row{
		label:  "**Scheduled lookups that succeeded (%)**",
		digits: 1,
		value:  func(r result) float64 { return 100 * float64(len(r.latencies)-r.failed) / float64(r.scheduled) },
	}
	bad = row{
		label:  "**Lookups that failed or took 5 s**",
		digits: 0,
		value:  func(r result) float64 { return float64(r.bad) },
	}
	badShare = row{
		label:  "The same, in %",
		digits: 1,
		value:  func(r result) float64 { return 100 * float64(r.bad) / float64(len(r.latencies)) },
	}
	novel = row{
		label:  "Lookups not seen in the warm-up",
		digits: 0,
		value:  func(r result) float64 { return float64(r.novel) },
	}
	badNovel = row{
		label:  "Of these, failed or took 5 s",
		digits: 0,
		value:  func(r result) float64 { return float64(r.badNovel) },
	}
	cacheCPU = row{
		label:  "CPU of the cache per lookup (µs)",
		digits: 0,
		value:  perLookup(1e-3, cacheNanoseconds),
	}
	totalCPU = row{
		label:  "CPU of cache and clients per lookup (µs)",
		digits: 0,
		value:  perLookup(1e-3, cacheNanoseconds, clientNanoseconds),
	}
	coreDNSCPU = row{
		label:  "CPU of CoreDNS per lookup (µs)",
		digits: 0,
		value:  perLookup(1e-3, coreDNSNanoseconds),
	}
	neededRequest = row{
		label:  "CPU request that covers this rate (millicores)",
		digits: 0,
		value:  func(r result) float64 { return 10 * percentOfCore(cacheNanoseconds)(r) },
	}
	cacheLoad = row{
		label:  "CPU of the cache (% of a core)",
		digits: 3,
		value:  percentOfCore(cacheNanoseconds),
	}
	checkLoad = row{
		label:  "Of which iptables checks",
		digits: 3,
		value:  percentOfCore(checkNanoseconds),
	}
	totalLoad = row{
		label:  "CPU of cache and clients (% of a core)",
		digits: 1,
		value:  percentOfCore(cacheNanoseconds, clientNanoseconds),
	}
	memory = row{
		label:  "Unreclaimable memory of the cache (MiB)",
		digits: 1,
		value:  func(r result) float64 { return float64(r.memory) / (1 << 20) },
	}
	hitRate = row{
		label:  "Hits per second, one client",
		digits: 0,
		value:  func(r result) float64 { return r.paired.hitRate },
	}
	hitCPU = row{
		label:  "CPU of cache and client per hit (µs)",
		digits: 1,
		value:  func(r result) float64 { return r.paired.hitCPU / 1000 },
	}
	inKernel = row{
		label:  "Queries answered in the kernel (%)",
		digits: 1,
		value:  shareOf(kernelResponses),
	}
	bypassed = row{
		label:  "Queries that bypassed the cache (%)",
		digits: 1,
		value:  shareOf(bypassResponses),
	}
)

// The rows of measurePackets.
//
//nolint:gochecknoglobals // constant
var (
	packetCost = row{
		label:  "**CPU added per non-DNS packet (µs)**",
		digits: 2,
		value:  func(r result) float64 { return r.paired.podPacket.added / 1000 },
	}
	packetNoise = row{
		label:  "A/A: difference between identical nodes (µs)",
		digits: 2,
		value:  func(r result) float64 { return r.paired.podPacket.noise / 1000 },
	}
	packetTotal = row{
		label:  "CPU to send and receive that packet (µs)",
		digits: 2,
		value:  func(r result) float64 { return r.paired.podPacket.total / 1000 },
	}
	podPacket = row{
		label:  "Added to a non-DNS packet between pods (ns)",
		digits: 0,
		value:  func(r result) float64 { return r.paired.podPacket.added },
	}
	loopbackPacket = row{
		label:  "Added to a non-DNS packet on loopback (ns)",
		digits: 0,
		value:  func(r result) float64 { return r.paired.loopbackPacket.added },
	}
	throughput = row{
		label:  "TCP throughput between pods, relative to no cache",
		digits: 2,
		value:  func(r result) float64 { return r.paired.bulkWrite.speed },
	}
	smallThroughput = row{
		label:  "The same, in writes of 1,400 bytes",
		digits: 2,
		value:  func(r result) float64 { return r.paired.smallWrite.speed },
	}
)

func (r result) sum(counters []counter) (sum float64) {
	for _, c := range counters {
		sum += float64(r.counts[c])
	}
	return sum
}

func perLookup(scale float64, counters ...counter) func(r result) float64 {
	return func(r result) float64 { return scale * r.sum(counters) / float64(len(r.latencies)) }
}

func percentOfCore(counters ...counter) func(r result) float64 {
	return func(r result) float64 { return 100 * r.sum(counters) / float64(r.elapsed) }
}

// shareOf returns a counter as a percentage of dnsguard's responses.
func shareOf(c counter) func(r result) float64 {
	return func(r result) float64 { return 100 * float64(r.counts[c]) / float64(max(r.counts[responses], 1)) }
}

func percentile(p int) row {
	return row{
		label:  fmt.Sprintf("Lookup latency, p%d (ms)", p),
		digits: 2,
		value: func(r result) float64 {
			if len(r.latencies) == 0 {
				return math.NaN()
			}
			return 1000 * r.latencies[len(r.latencies)*p/100].Seconds()
		},
	}
}

// figures holds a scenario's values by row label, variant and seed.
type figures map[string][][]float64

// runResults holds the figures of a run by scenario name.
type runResults map[string]figures

// evaluate computes a scenario's rows from its results, which are indexed by seed and variant.
func evaluate(s scenario, bySeed [][]result) figures {
	f := figures{}
	for _, row := range append([]row{numLookups}, s.rows...) {
		values := make([][]float64, s.variantSlots())
		for _, results := range bySeed {
			for _, v := range s.variants() {
				values[v] = append(values[v], row.value(results[v]))
			}
		}
		f[row.label] = values
	}
	return f
}

// median returns the published value: the median over the seeds. It is NaN if f lacks the row or
// the variant.
func (f figures) median(r row, v variant) float64 {
	byVariant := f[r.label]
	if int(v) >= len(byVariant) || len(byVariant[v]) == 0 {
		return math.NaN()
	}
	return median(byVariant[v])
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}
