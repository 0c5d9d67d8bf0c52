//go:build linux

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/dnsguard/dnsguard/e2e/testbed/page"
)

// figure is a line of a table in bench/README.md.
type figure struct {
	label, scenario string
	row             row
	digits          int
	first           variant                 // the first column that has a value
	best            func([]float64) float64 // nil if the line ranks nothing
}

// renderPages returns the new contents of the chart and both READMEs in the repository at root, by
// their path.
func renderPages(root string) (map[string]string, error) {
	results, err := readReports(root)
	if err != nil {
		return nil, err
	}
	pages := map[string]string{chartPath: chart(results)}
	for path, sections := range map[string]map[string]string{
		frontPath: frontSections(results),
		costsPath: costSections(results),
	} {
		old, err := os.ReadFile(filepath.Join(root, path))
		if err != nil {
			return nil, err
		}
		pages[path], err = page.Bench.Update(path, string(old), sections)
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(pages[path]) {
			if strings.Contains(line, "NaN") {
				return nil, fmt.Errorf("%s: the reports lack a figure; run make bench-node for it: %s", path, line)
			}
		}
	}
	return pages, nil
}

// frontSections returns the marked sections of README.md.
func frontSections(results runResults) map[string]string {
	return map[string]string{
		"chart": fmt.Sprintf(`<img src=%q width="100%%" alt=%q>`, chartPath, chartSummary(results)),
		"tuned": frontTuned(results),
		"costs": frontCosts(results),
	}
}

// frontTuned says why tuning NodeLocal is not enough, although the chart shows it level with
// dnsguard in most incidents.
func frontTuned(results runResults) string {
	const text = "A tuned NodeLocal still takes DNS down when it hangs, and needs more CPU. " +
		"In [the comparison](bench/results/node.md#a-mesh-node) with 100 simulated sidecars, " +
		"cache and clients take %.0f%% of a core with dnsguard, and %.0f%% with a tuned NodeLocal."
	mesh := results["mesh"]
	return fmt.Sprintf(text, mesh.median(totalLoad, dnsguard), mesh.median(totalLoad, tunedNodeLocal))
}

// frontCosts renders the table of dnsguard's main gains and costs. No time in it comes from nodes
// that ran at once. CoreDNS's CPU counts only where CoreDNS is busy: a typical node has two nearly
// idle pods to itself, which spend more on a query than a cluster's shared pods would.
func frontCosts(results runResults) string {
	sum := func(scenario string, rows ...row) func(variant) float64 {
		return func(v variant) (total float64) {
			for _, r := range rows {
				total += results[scenario].median(r, v)
			}
			return total
		}
	}
	saturated := func(v variant) float64 {
		if v == nodeLocal {
			v = generousNodeLocal
		}
		return results["saturated"].median(p90, v)
	}
	perPacket := func(v variant) float64 { return results["idle"].median(podPacket, v) / 1000 }
	perFlow := func(v variant) float64 { return results[connectionsHeading].median(listeningCost(), v) }
	perByte := func(v variant) float64 { return 100 * max(0, 1/results["idle"].median(throughput, v)-1) }

	var b strings.Builder
	fmt.Fprintf(&b, "| Lower is better | %v | %v | %v |\n|---|---:|---:|---:|", noCache, nodeLocal, dnsguard)
	line := func(label string, digits int, value func(variant) float64) {
		fmt.Fprintf(&b, "\n| %s |", label)
		for _, v := range []variant{noCache, nodeLocal, dnsguard} {
			fmt.Fprintf(&b, " %s |", withCommas(value(v), digits))
		}
	}
	line("Queries leaving a typical node, per 1,000 lookups", 0, sum(typicalName, upstream))
	line("The same on a quiet node", 0, sum("quiet", upstream))
	line("Median lookup, typical node (ms)", 1, sum(typicalName, p50))
	line("Median lookup, uncached external name (ms)", 1, sum("few-misses", p50))
	line("p90 lookup if the cache's core is saturated; both request 100m (ms)", 1, saturated)
	line("A typical node's CPU per lookup, without CoreDNS (µs)", 0, sum(typicalName, totalCPU))
	line("CPU of cache and CoreDNS per uncached external name, under load (µs)", 0, sum("misses", cacheCPU, coreDNSCPU))
	line("Extra CPU per non-DNS packet (µs)", 1, perPacket)
	line("Extra CPU per new connection, [mostly after DNS changes or faults]"+
		"(docs/reference/guard.md#resting) (µs)", 1, perFlow)
	line("Increase in CPU for bulk TCP within a node (%)", 0, perByte)
	line("Unreclaimable memory (MiB)", 0, sum(typicalName, memory))

	tuned := results["ttl30"].median(upstream, tunedNodeLocal)
	fmt.Fprintf(&b, "\n\nTuning lowers NodeLocal's first figure to %s.", withCommas(tuned, 0))
	return b.String()
}

// costSections returns the marked sections of bench/README.md.
func costSections(results runResults) map[string]string {
	lowest := slices.Min[[]float64]
	highest := slices.Max[[]float64]
	return map[string]string{
		"mesh": readmeTable(results, "100 sidecars, 1,000 lookups a second", []figure{
			{
				label:    "CPU of cache and clients (% of a core)",
				scenario: "mesh",
				row:      totalLoad,
				digits:   0,
				first:    noCache,
				best:     lowest,
			},
			{
				label:    "Median lookup (ms)",
				scenario: "mesh",
				row:      p50,
				digits:   2,
				first:    noCache,
				best:     lowest,
			},
		}),
		"costs": readmeTable(results, "Other nodes", []figure{
			{
				label:    "Upstream queries per 1,000 lookups, TTL 30 s",
				scenario: "ttl30",
				row:      upstream,
				digits:   0,
				first:    noCache,
				best:     lowest,
			},
			{
				label:    "The same, TTL 5 s",
				scenario: "ttl5",
				row:      upstream,
				digits:   0,
				first:    noCache,
				best:     lowest,
			},
			{
				label:    "Conntrack entries held",
				scenario: "ttl30",
				row:      heldEntries,
				digits:   0,
				first:    noCache,
				best:     lowest,
			},
			{
				label:    "Unreclaimable memory (MiB)",
				scenario: "ttl30",
				row:      memory,
				digits:   0,
				first:    nodeLocal,
				best:     lowest,
			},
			{
				label:    "The cache's CPU per external miss, at 1,000 a second (µs)",
				scenario: "misses",
				row:      cacheCPU,
				digits:   0,
				first:    nodeLocal,
				best:     lowest,
			},
			{
				label:    "The same, at 50 a second",
				scenario: "few-misses",
				row:      cacheCPU,
				digits:   0,
				first:    nodeLocal,
				best:     lowest,
			},
			{
				label:    "CoreDNS's CPU per external miss, at 1,000 a second (µs)",
				scenario: "misses",
				row:      coreDNSCPU,
				digits:   0,
				first:    noCache,
				best:     lowest,
			},
			{
				label:    "Idle CPU, 245 pods (% of a core)",
				scenario: "idle",
				row:      cacheLoad,
				digits:   2,
				first:    nodeLocal,
				best:     lowest,
			},
			{
				label:    "p99 of new external names at 2% loss (ms)",
				scenario: "loss",
				row:      p99,
				digits:   0,
				first:    noCache,
				best:     lowest,
			},
			{
				label:    "Cache hits per second, one client",
				scenario: "hits",
				row:      hitRate,
				digits:   0,
				first:    nodeLocal,
				best:     highest,
			},
			{
				label:    "CPU added per non-DNS packet (µs)",
				scenario: "idle",
				row:      packetCost,
				digits:   2,
				first:    nodeLocal,
				best:     lowest,
			},
			{
				label:    packetNoise.label,
				scenario: "idle",
				row:      packetNoise,
				digits:   2,
				first:    noCache,
			},
		}),
	}
}

// readmeTable renders a Markdown table with the best value of each line in bold.
func readmeTable(results runResults, title string, lines []figure) string {
	var b strings.Builder
	fmt.Fprintf(&b, "| %s | %v | %v | %v | %v |\n|---|---:|---:|---:|---:|",
		title, noCache, nodeLocal, unbound, dnsguard)
	for _, f := range lines {
		fmt.Fprintf(&b, "\n| %s |%s", f.label, strings.Repeat(" |", int(f.first)))
		var values []float64
		for v := f.first; v <= dnsguard; v++ {
			// Values that print alike are a tie.
			values = append(values, rounded(results[f.scenario].median(f.row, v), f.digits))
		}
		for _, v := range values {
			cell := withCommas(v, f.digits)
			if f.best != nil && v == f.best(values) {
				cell = "**" + cell + "**"
			}
			fmt.Fprintf(&b, " %s |", cell)
		}
	}
	return b.String()
}

// withCommas formats a value that is not negative, with thousands separators.
func withCommas(v float64, digits int) string {
	s := strconv.FormatFloat(v, 'f', digits, 64)
	whole, _, _ := strings.Cut(s, ".")
	for i := len(whole) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}
