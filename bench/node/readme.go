//go:build linux

package main

import (
	"fmt"
	"os"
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

// frontSections returns the marked sections of README.md. source says which run the results come from.
func frontSections(results runResults, source string) map[string]string {
	return map[string]string{
		"chart":  fmt.Sprintf(`<img src=%q width="100%%" alt=%q>`, chartPath, chartSummary(results)),
		"costs":  frontCosts(results),
		"source": source,
	}
}

// frontCosts renders the table of dnsguard's main gains and costs. Its CPU times include CoreDNS's, because
// a cache can save work there, or move its own there.
func frontCosts(results runResults) string {
	sum := func(scenario string, rows ...row) func(variant) float64 {
		return func(v variant) (total float64) {
			for _, r := range rows {
				total += results[scenario].median(r, v)
			}
			return total
		}
	}
	lostThroughput := func(v variant) float64 { return 100 * max(0, 1-results["idle"].median(throughput, v)) }

	var b strings.Builder
	fmt.Fprintf(&b, "| Lower is better | %v | %v | %v |\n|---|---:|---:|---:|", noCache, nodeLocal, dnsguard)
	line := func(label string, digits int, value func(variant) float64) {
		fmt.Fprintf(&b, "\n| %s |", label)
		for _, v := range []variant{noCache, nodeLocal, dnsguard} {
			fmt.Fprintf(&b, " %s |", withCommas(value(v), digits))
		}
	}
	line("Upstream queries per 1,000 lookups, typical node", 0, sum("ttl30", upstream))
	line("The same on a quiet node", 0, sum("quiet", upstream))
	line("Median lookup, typical node (ms)", 1, sum("ttl30", p50))
	line("Median lookup of an uncached external name (ms)", 1, sum("few-misses", p50))
	line("CPU of client, cache and CoreDNS per lookup, typical node (µs)", 0, sum("ttl30", totalCPU, coreDNSCPU))
	line("CPU of cache and CoreDNS per uncached external name (µs)", 0, sum("few-misses", cacheCPU, coreDNSCPU))
	line("CPU added to a non-DNS packet between pods (µs)", 1, sum("idle", packetCost))
	line("TCP throughput lost between pods, per core (%)", 0, lostThroughput)
	line("Memory of the cache (MiB)", 0, sum("ttl30", memory))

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

func updateFile(path string, sections map[string]string) error {
	old, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	text, err := page.Bench.Update(path, string(old), sections)
	if err != nil {
		return err
	}
	return os.WriteFile(path, []byte(text), 0o644)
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
