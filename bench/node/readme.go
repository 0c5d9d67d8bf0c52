package main

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// runResults holds the results of a run, by scenario name and variant.
type runResults map[string][]result

// figure is a line of a table in the README. Lower values are better.
type figure struct {
	label, scenario string
	row             row
	digits          int
	cachesOnly      bool // has no value without a cache
}

// updateReadme replaces the text between each pair of markers, such as
// <!-- bench:mesh --> and <!-- /bench -->. source says which run the figures come from.
func updateReadme(text string, results runResults, source string) (string, error) {
	sections := map[string]string{
		"chart": fmt.Sprintf("![%s](%s)\n\n%s", chartTitle, chartPath, source),
		"mesh": figures(results, "100 sidecars, 1,000 lookups a second", []figure{
			{"CPU of cache and clients (% of a core)", "mesh", totalLoad, 0, false},
			{"Median lookup (ms)", "mesh", p50, 2, false},
		}),
		"costs": figures(results, "Other nodes", []figure{
			{"Upstream queries per 1,000 lookups, TTL 30 s", "ttl30", upstream, 0, false},
			{"The same, TTL 5 s", "ttl5", upstream, 0, false},
			{"Conntrack entries held", "ttl30", heldEntries, 0, false},
			{"Unreclaimable memory (MiB)", "ttl30", memory, 0, true},
			{"CPU per external miss (µs)", "misses", cacheCPU, 0, true},
			{"Idle CPU, 245 pods (% of a core)", "idle", cacheLoad, 2, true},
			{"p99 of new external names at 2% loss (ms)", "loss", p99, 0, false},
		}),
	}
	for name, content := range sections {
		begin, end := "<!-- bench:"+name+" -->\n", "<!-- /bench -->"
		before, rest, _ := strings.Cut(text, begin)
		old, after, ok := strings.Cut(rest, end)
		if !ok || strings.Contains(old, "<!-- bench:") {
			return "", fmt.Errorf("%s: restore the lines %q and %q", readmePath, strings.TrimSpace(begin), end)
		}
		text = before + begin + content + "\n" + end + after
	}
	return text, nil
}

// figures renders a Markdown table with the best value of each line in bold.
func figures(results runResults, title string, lines []figure) string {
	var b strings.Builder
	fmt.Fprintf(&b, "| %s | %v | %v | %v | %v |\n|---|---:|---:|---:|---:|", title, noCache, nodeLocal, unbound, dnsguard)
	for _, f := range lines {
		fmt.Fprintf(&b, "\n| %s |", f.label)
		shown := results[f.scenario]
		if f.cachesOnly {
			b.WriteString(" |")
			shown = shown[nodeLocal:]
		}
		var values []float64
		for _, r := range shown {
			scale := math.Pow10(f.digits) // values that print alike are a tie
			values = append(values, math.Round(scale*f.row.value(r, results[f.scenario][noCache]))/scale)
		}
		for _, v := range values {
			cell := withCommas(v, f.digits)
			if v == slices.Min(values) {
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
