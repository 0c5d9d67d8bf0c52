//go:build linux

package main

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// The assumptions of the extrapolation. docs/sizing.md states them.
const (
	fleet         = 5000
	seriesPerNode = 300               // the budget for the default configuration
	watchLifetime = 450 * time.Second // client-go renews a watch after 5 to 10 minutes
	lookupRate    = 20                // per second, on the typical node of bench/node

	rolloutCores   = 4                // of the API servers, which a rollout may use
	batchPeriod    = 10 * time.Second // the DaemonSet's minReadySeconds and one readiness probe period
	defaultPercent = 10               // the DaemonSet's maxUnavailable
)

const mb, gb, mib, gib = 1e6, 1e9, 1 << 20, 1 << 30

// dnsLoad is the queries per second that a typical node sends to CoreDNS.
type dnsLoad struct {
	uncached, cached float64
	probes           float64 // part of cached
}

// parseDNSLoad reads the scenario ttl30 from the report of bench/node.
func parseDNSLoad(report string) (dnsLoad, error) {
	const header = `\| no cache \| NodeLocal \| unbound \| dnsguard \|`
	const cells = ` per 1,000 lookups\** \| (\d+) \| \d+ \| \d+ \| (\d+) \|`
	_, table, _ := strings.Cut(report, "| `ttl30`")
	table, _, _ = strings.Cut(table, "\n\n")
	m := regexp.MustCompile(`(?s)` + header + `.*Upstream queries` + cells + `.*Probes` + cells).FindStringSubmatch(table)
	if m == nil {
		return dnsLoad{}, fmt.Errorf("%s lacks the upstream queries and probes of ttl30: run make bench-node", nodeResultsPath)
	}
	rate := func(digits string) float64 {
		perThousand, _ := strconv.ParseFloat(digits, 64) // matched above
		return perThousand / 1000 * lookupRate
	}
	return dnsLoad{uncached: rate(m[1]), cached: rate(m[2]), probes: rate(m[4])}, nil
}

// maxUnavailable returns the largest batch of pods whose starts stay within rolloutCores.
func maxUnavailable(start cost) float64 {
	return max(1, math.Floor(rolloutCores*batchPeriod.Seconds()/start.cpu.Seconds()))
}

// sections returns the generated parts of the page, by the name in their marker.
func sections(r results, dns dnsLoad, source string) map[string]string {
	row := func(label string, value func(modeResult) float64) string {
		return fmt.Sprintf("\n| %s | %s | %s |", label, figure(value(r.caching)), figure(value(r.observing)))
	}
	header := func(title string) string { return "| " + title + " | `cluster-ip` | `observe` |\n|---|---:|---:|" }
	coreDNS := func(label string, rate float64) string {
		return fmt.Sprintf("\n| %s | %s | %s |", label, figure(rate), figure(rate*fleet))
	}
	return map[string]string{
		"node": header("One node, measured") +
			row("dnsguard's unreclaimable memory, with an empty cache (MiB)", func(m modeResult) float64 { return m.memory / mib }) +
			row("Its peak resident set, with the executable (MiB)", func(m modeResult) float64 { return m.peakResident / mib }) +
			row("Watches", func(m modeResult) float64 { return m.watches }) +
			row("A start of dnsguard: data read (MB)", func(m modeResult) float64 { return m.start.bytes / mb }) +
			row("The same without gzip, as before Kubernetes 1.37", func(m modeResult) float64 { return m.plainStart.bytes / mb }) +
			row("A start of dnsguard: API server CPU (s)", func(m modeResult) float64 { return m.start.cpu.Seconds() }) +
			row("The same without gzip", func(m modeResult) float64 { return m.plainStart.cpu.Seconds() }) +
			row("A restart of the API server: data read (MB)", func(m modeResult) float64 { return m.restart.bytes / mb }) +
			row("A restart of the API server: its CPU (s)", func(m modeResult) float64 { return m.restart.cpu.Seconds() }) +
			"\n\n" + source,
		"api": header("5,000 nodes, extrapolated") +
			row("Watches", func(m modeResult) float64 { return m.watches * fleet }) +
			row("Requests per second, to renew them", func(m modeResult) float64 { return m.watches * fleet / watchLifetime.Seconds() }) +
			row("After a restart: data sent (GB)", func(m modeResult) float64 { return m.restart.bytes * fleet / gb }) +
			row("After a restart: average cores, to serve all lists in 60 s", func(m modeResult) float64 { return m.restart.cpu.Seconds() * fleet / recovery.Seconds() }) +
			fmt.Sprintf("\n\nA caching node's connection and idle watches take %s MiB of the API server's memory, or %s GiB for 5,000 nodes.",
				figure(r.apiMemory/mib), figure(r.apiMemory*fleet/gib)),
		"rollout": header("5,000 nodes, extrapolated") +
			row("API server cores at the default of 10%", func(m modeResult) float64 {
				return fleet * defaultPercent / 100 * m.start.cpu.Seconds() / batchPeriod.Seconds()
			}) +
			row("**`maxUnavailable` for 4 cores**", func(m modeResult) float64 { return maxUnavailable(m.start) }) +
			row("Shortest rollout with it (minutes)", func(m modeResult) float64 {
				return math.Ceil(fleet/maxUnavailable(m.start)) * batchPeriod.Minutes()
			}),
		"coredns": "| Queries per second to CoreDNS | one node | 5,000 nodes, extrapolated |\n|---|---:|---:|" +
			coreDNS("Without dnsguard, or switched off", dns.uncached) +
			coreDNS("With dnsguard: misses and prefetches", dns.cached-dns.probes) +
			coreDNS("With dnsguard: probes", dns.probes),
		"prometheus": fmt.Sprintf("A node with 30 workloads exports at most %d series by default, so 5,000 such nodes export at most %s million.\nEach further workload adds 4.",
			seriesPerNode, figure(seriesPerNode*fleet/1e6)),
	}
}

// figure formats v with two significant digits, which is all that the measurements support.
func figure(v float64) string {
	v, _ = strconv.ParseFloat(strconv.FormatFloat(v, 'e', 1, 64), 64)
	s := strconv.FormatFloat(v, 'f', -1, 64)
	for i := len(s) - 3; i > 0 && v >= 1000; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}
