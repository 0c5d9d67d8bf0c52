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
		"costs": frontCosts(results),
	}
}

// frontCosts renders the table of dnsguard's main gains and costs. No time in it comes from nodes
// that ran at once. CoreDNS's CPU counts only where CoreDNS is busy: a typical node has two nearly
// idle pods to itself, which spend more on a query than a cluster's shared pods would.
func frontCosts(results runResults) string {
	var b strings.Builder
	fmt.Fprintf(&b, "| Lower is better | %v | %v | %v |\n|---|---:|---:|---:|", noCache, nodeLocal, dnsguard)
	line := func(label string, digits int, scenario string, rows ...row) {
		fmt.Fprintf(&b, "\n| %s |", label)
		for _, v := range []variant{noCache, nodeLocal, dnsguard} {
			var sum float64
			for _, r := range rows {
				sum += results[scenario].median(r, v)
			}
			fmt.Fprintf(&b, " %s |", withCommas(sum, digits))
		}
	}
	line("Queries that leave a typical node, per 1,000 lookups", 0, typicalName, upstream)
	line("Median lookup time on a typical node (ms)", 1, typicalName, p50)
	line("CPU per lookup on a typical node, not counting CoreDNS's own (µs)", 0, typicalName, totalCPU)
	line("Median lookup time for an uncached external name (ms)", 1, "few-misses", p50)
	line("CPU of cache and CoreDNS per uncached external name, under load (µs)", 0, "misses", cacheCPU, coreDNSCPU)
	line("The cache's unreclaimable memory (MiB)", 0, typicalName, memory)

	const rest = "\n\nTuning lowers NodeLocal's queries to %s.\n" +
		"dnsguard needs more CPU than both alternatives for non-DNS packets and new connections. " +
		"Bulk TCP within a node costs %.0f%% more CPU than with no cache."
	tunedQueries := results["ttl30"].median(upstream, tunedNodeLocal)
	fmt.Fprintf(&b, rest, withCommas(tunedQueries, 0), bulkTCPCost(results, dnsguard))
	return b.String()
}

// bulkTCPCost returns the percentage by which a variant raises the CPU time of bulk TCP between
// pods on one node.
func bulkTCPCost(results runResults, v variant) float64 {
	return 100 * (1/results["idle"].median(throughput, v) - 1)
}

// costSections returns the marked sections of bench/README.md.
func costSections(results runResults) map[string]string {
	lowest := slices.Min[[]float64]
	highest := slices.Max[[]float64]
	return map[string]string{
		"bulk": fmt.Sprintf("Bulk TCP within a node needs %.0f%% more CPU with dnsguard than with no cache, "+
			"and %.0f%% more with NodeLocal.", bulkTCPCost(results, dnsguard), bulkTCPCost(results, nodeLocal)),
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
