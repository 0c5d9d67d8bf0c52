//go:build linux

package main

import (
	"encoding/xml"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed/page"
)

// sampleResults gives each variant its own values: 10 lookups, of which 5, 4, 3, 2, 1 and 0 are bad.
func sampleResults() runResults {
	results := runResults{}
	for _, s := range scenarios() {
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

// TestUpdateReadme uses the real pages, so that a damaged marker is found before a long run.
func TestUpdateReadme(t *testing.T) {
	for path, tt := range map[string]struct {
		sections map[string]string
		want     []string
	}{
		frontPath: {frontSections(sampleResults(), "SOURCE"), []string{
			"SOURCE\n<!-- /bench -->\n",
			`src="` + chartPath + `"`,
			"| CPU of cache and CoreDNS per uncached external name (µs) | 10 | 11 | 13 |\n",
			"| TCP throughput lost between pods, per core (%) | 0 | 1 | 3 |\n",
			"| Memory of the cache (MiB) | 0 | 1 | 3 |\n",
		}},
		costsPath: {costSections(sampleResults()), []string{
			"| Conntrack entries held | 2,000 | 1,600 | 1,200 | **800** |\n",
			"| Cache hits per second, one client | | 1,000 | 2,000 | **3,000** |\n",
			"| Unreclaimable memory (MiB) | | **1** | 2 | 3 |\n",
		}},
	} {
		old, err := os.ReadFile("../../" + path)
		if err != nil {
			t.Fatal(err)
		}
		got, err := page.Bench.Update(path, string(old), tt.sections)
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range tt.want {
			if !strings.Contains(got, want) {
				t.Errorf("%s lacks %q", path, want)
			}
		}
		if a, b := strings.Count(string(old), "\n"), strings.Count(got, "\n"); a != b {
			t.Errorf("%s has %d lines, but %d when regenerated; run make bench-node", path, a, b)
		}
		for _, marker := range []string{"<!-- bench:", "<!-- /bench -->"} {
			if _, err := page.Bench.Update(path, strings.Replace(got, marker, "", 1), tt.sections); err == nil {
				t.Errorf("%s: no error without %s", path, marker)
			}
		}
	}
}

func TestChart(t *testing.T) {
	svg := chart(sampleResults())
	if err := xml.Unmarshal([]byte(svg), new(struct{})); err != nil {
		t.Error(err)
	}
	if want := "take 5 s: no cache 50.0%; NodeLocal 40.0%; NodeLocal tuned 10.0%; dnsguard 20.0%."; !strings.Contains(svg, want) {
		t.Errorf("the chart's title lacks %q", want)
	}
	for _, want := range []string{`width="65.0"`, ">50.0%<", `width="26.0"`, ">20.0%<"} {
		if got := strings.Count(svg, want); got != 3 {
			t.Errorf("%s occurs %d times, want once for each of the three incidents", want, got)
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
