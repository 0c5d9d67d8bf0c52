//go:build linux

package main

import (
	"encoding/xml"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// sampleResults gives each variant its own values: 10 lookups, of which 5, 4, 3, 2, 1 and 0 are
// bad.
func sampleResults() runResults {
	results := runResults{}
	for _, s := range append(scenarios(), typicalAlone()) {
		byVariant := make([]result, s.variantSlots())
		for _, v := range s.variants() {
			rank := max(5-int(v), 0)
			byVariant[v] = result{
				elapsed:   time.Second,
				latencies: make([]time.Duration, 10),
				bad:       rank,
				entries:   400 * rank,
				memory:    int64(v) << 20,
				paired:    pairedResult{hitRate: 1000 * float64(v)},
			}
			byVariant[v].counts[cacheNanoseconds] = 10_000 * int(v)
			byVariant[v].counts[coreDNSNanoseconds] = 100_000
			byVariant[v].paired.bulkWrite.speed = 1 - float64(v)/100
		}
		results[s.name] = evaluate(s, [][]result{byVariant})
	}
	return results
}

var update = flag.Bool("update", false, "rewrite the chart and the READMEs' figures from the reports")

// TestPagesAreCurrent also finds a damaged marker before a long run does.
func TestPagesAreCurrent(t *testing.T) {
	const root = "../.."
	pages, err := renderPages(root)
	if err != nil {
		t.Fatal(err)
	}
	for path, want := range pages {
		file := filepath.Join(root, path)
		if *update {
			if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		got, err := os.ReadFile(file)
		if diff := cmp.Diff(want, string(got)); err != nil || diff != "" {
			t.Errorf("%s: %v; run go test ./bench/node -update (-reports +page):\n%s", path, err, diff)
		}
	}
}

// TestSections passes the results through the reports' format, as a run does.
func TestSections(t *testing.T) {
	results := sampleResults()
	parsed := runResults{}
	for _, s := range append(scenarios(), typicalAlone()) {
		_, text, _ := strings.Cut(table(s, results[s.name]), "\n\n")
		name, f := parseTable(text)
		parsed[name] = f
	}

	got := frontSections(parsed)["costs"] + costSections(parsed)["costs"] + costSections(parsed)["bulk"]
	for _, want := range []string{
		"| CPU per lookup on a typical node, not counting CoreDNS's own (µs) | 0 | 1 | 3 |\n",
		"| CPU of cache and CoreDNS per uncached external name, under load (µs) | 10 | 11 | 13 |\n",
		"| The cache's unreclaimable memory (MiB) | 0 | 1 | 3 |\n",
		"costs 3% more CPU than with no cache",
		"3% more CPU with dnsguard than with no cache, and 1% more with NodeLocal",
		"| Conntrack entries held | 2,000 | 1,600 | 1,200 | **800** |\n",
		"| Cache hits per second, one client | | 1,000 | 2,000 | **3,000** |\n",
		"| Unreclaimable memory (MiB) | | **1** | 2 | 3 |\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the sections lack %q:\n%s", want, got)
		}
	}
}

func TestChart(t *testing.T) {
	svg := chart(sampleResults())
	if err := xml.Unmarshal([]byte(svg), new(struct{})); err != nil {
		t.Error(err)
	}
	if want := "are lost: no cache 50.0%; NodeLocal 40.0%; NodeLocal tuned 10.0%; dnsguard 20.0%."; !strings.Contains(svg, want) {
		t.Errorf("the chart's title lacks %q", want)
	}
	for _, want := range []string{`width="65.0"`, ">50.0%<", `width="26.0"`, ">20.0%<"} {
		if got := strings.Count(svg, want); got != 4 {
			t.Errorf("%s occurs %d times, want once for each of the four incidents", want, got)
		}
	}
}

func TestRecord(t *testing.T) {
	seen, unseen := question{"a", "app"}, question{"b", "app"}
	known := map[question]bool{seen: true}
	r := result{asked: map[question]bool{}}
	r.record(seen, true, slowLookup-1, known)
	r.record(seen, true, slowLookup, known)
	r.record(seen, false, slowLookup, known)
	r.record(unseen, false, 0, known)
	r.record(unseen, true, 0, known)
	if got, want := [...]int{r.failed, r.bad, r.novel, r.badNovel}, [...]int{2, 3, 2, 1}; got != want {
		t.Errorf("failed, bad, novel and both: %v, want %v", got, want)
	}
}
