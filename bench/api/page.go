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

// The assumptions of the extrapolation. docs/guide/large-clusters.md states them.
const (
	fleet         = 5000
	seriesPerNode = 300               // the budget for the default configuration
	watchLifetime = 450 * time.Second // client-go renews a watch after 5 to 10 minutes
	lookupRate    = 20                // per second, on the typical node of bench/node

	rolloutCores   = 4                // of the API servers, which a rollout may use
	batchPeriod    = 10 * time.Second // the DaemonSet's minReadySeconds and one readiness probe period
	defaultPercent = 10               // the DaemonSet's maxUnavailable
)

const (
	mb  = 1e6
	gb  = 1e9
	mib = 1 << 20
	gib = 1 << 30
)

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
	rows := regexp.MustCompile(`(?s)` + header + `.*Upstream queries` + cells + `.*Probes` + cells)
	m := rows.FindStringSubmatch(table)
	if m == nil {
		return dnsLoad{}, fmt.Errorf("%s lacks the upstream queries and probes of ttl30: run make bench-node",
			nodeResultsPath)
	}
	rate := func(digits string) float64 {
		perThousand, _ := strconv.ParseFloat(digits, 64) // matched above
		return perThousand / 1000 * lookupRate
	}
	return dnsLoad{uncached: rate(m[1]), cached: rate(m[2]), probes: rate(m[4])}, nil
}

// startCPU returns the API server's CPU time for a start, with or without gzip, whichever is
// longer. So the advice for rollouts also holds before Kubernetes 1.37.
func (m modeResult) startCPU() time.Duration { return max(m.start.cpu, m.plainStart.cpu) }

// maxUnavailable returns the largest batch of pods whose starts stay within rolloutCores.
func (m modeResult) maxUnavailable() float64 {
	return max(1, math.Floor(rolloutCores*batchPeriod.Seconds()/m.startCPU().Seconds()))
}

// sections returns the generated parts of the page, by the name in their marker.
func sections(r results, dns dnsLoad, source string) map[string]string {
	return map[string]string{
		"node":       nodeTable(r) + "\n\n" + source,
		"api":        apiSection(r),
		"rollout":    rolloutTable(r),
		"coredns":    coreDNSTable(dns),
		"prometheus": prometheusSection(),
	}
}

// modeTable is a Markdown table with a column for each intercept.mode.
type modeTable struct {
	results results
	text    string
}

func newModeTable(r results, title string) *modeTable {
	return &modeTable{results: r, text: "| " + title + " | `cluster-ip` | `observe` |\n|---|---:|---:|"}
}

func (t *modeTable) add(label string, value func(modeResult) float64) {
	t.text += tableRow(label, value(t.results.caching), value(t.results.observing))
}

func tableRow(label string, left, right float64) string {
	return fmt.Sprintf("\n| %s | %s | %s |", label, figure(left), figure(right))
}

func nodeTable(r results) string {
	t := newModeTable(r, "One node, measured")
	t.add("dnsguard's unreclaimable memory, with an empty cache (MiB)", func(m modeResult) float64 {
		return m.memory / mib
	})
	t.add("Its peak resident set, with the executable (MiB)", func(m modeResult) float64 {
		return m.peakResident / mib
	})
	t.add("Watches", func(m modeResult) float64 { return m.watches })
	t.add("A start of dnsguard: data read (MB)", func(m modeResult) float64 { return m.start.bytes / mb })
	t.add("The same without gzip, as before Kubernetes 1.37", func(m modeResult) float64 {
		return m.plainStart.bytes / mb
	})
	t.add("A start of dnsguard: API server CPU (s)", func(m modeResult) float64 { return m.start.cpu.Seconds() })
	t.add("The same without gzip", func(m modeResult) float64 { return m.plainStart.cpu.Seconds() })
	t.add("A restart of the API server: data read (MB)", func(m modeResult) float64 { return m.restart.bytes / mb })
	t.add("A restart of the API server: its CPU (s)", func(m modeResult) float64 { return m.restart.cpu.Seconds() })
	return t.text
}

func apiSection(r results) string {
	t := newModeTable(r, "5,000 nodes, extrapolated")
	t.add("Watches", func(m modeResult) float64 { return m.watches * fleet })
	t.add("Requests per second, to renew them", func(m modeResult) float64 {
		return m.watches * fleet / watchLifetime.Seconds()
	})
	t.add("After a restart: data sent (GB)", func(m modeResult) float64 { return m.restart.bytes * fleet / gb })
	t.add("After a restart: average cores, to serve all lists in 60 s", func(m modeResult) float64 {
		return m.restart.cpu.Seconds() * fleet / recovery.Seconds()
	})
	const memory = "A caching node's connection and idle watches take %s MiB of the API server's memory, " +
		"or %s GiB for 5,000 nodes."
	return t.text + "\n\n" + fmt.Sprintf(memory, figure(r.apiMemory/mib), figure(r.apiMemory*fleet/gib))
}

func rolloutTable(r results) string {
	t := newModeTable(r, "5,000 nodes, extrapolated")
	t.add("API server cores at the default of 10%", func(m modeResult) float64 {
		return fleet * defaultPercent / 100 * m.startCPU().Seconds() / batchPeriod.Seconds()
	})
	t.add("**`maxUnavailable` for 4 cores**", modeResult.maxUnavailable)
	t.add("Shortest rollout with it (minutes)", func(m modeResult) float64 {
		return math.Ceil(fleet/m.maxUnavailable()) * batchPeriod.Minutes()
	})
	return t.text
}

func coreDNSTable(dns dnsLoad) string {
	row := func(label string, rate float64) string { return tableRow(label, rate, rate*fleet) }
	return "| Queries per second to CoreDNS | one node | 5,000 nodes, extrapolated |\n|---|---:|---:|" +
		row("Without dnsguard, or switched off", dns.uncached) +
		row("With dnsguard: misses and prefetches", dns.cached-dns.probes) +
		row("With dnsguard: probes", dns.probes)
}

func prometheusSection() string {
	const text = "A node with 30 workloads exports at most %d series by default, " +
		"so 5,000 such nodes export at most %s million.\nEach further workload adds 4."
	return fmt.Sprintf(text, seriesPerNode, figure(seriesPerNode*fleet/1e6))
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
