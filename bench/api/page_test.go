//go:build linux

package main

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed/page"
)

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile("../../" + path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// The page and the report of bench/node must stay in the form that the benchmark reads.
func TestPage(t *testing.T) {
	dns, err := parseDNSLoad(readFile(t, nodeResultsPath))
	if err != nil || dns.probes >= dns.cached || dns.cached >= dns.uncached {
		t.Fatalf("load on CoreDNS %+v, error %v", dns, err)
	}
	r := results{
		caching:   modeResult{start: cost{cpu: time.Second}, restart: cost{16e6, 1200 * time.Millisecond}, watches: 5},
		observing: modeResult{start: cost{cpu: 100 * time.Millisecond}, restart: cost{1e6, 120 * time.Millisecond}, watches: 4},
	}
	r.caching.plainStart.cpu = 500 * time.Millisecond
	r.observing.plainStart.cpu = 200 * time.Millisecond
	generated := sections(r, dnsLoad{uncached: 104, cached: 10, probes: 1}, "source")
	text, err := page.Bench.Update(pagePath, readFile(t, pagePath), generated)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"| Watches | 25,000 | 20,000 |",
		"data sent (GB) | 80 | 5 |",
		"all lists in 60 s | 100 | 10 |",
		"default of 10% | 50 | 10 |",
		"for 4 cores** | 40 | 200 |",
		"(minutes) | 21 | 4.2 |",
		"switched off | 100 | 520,000 |",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the page lacks %q", want)
		}
	}
	if _, err := page.Bench.Update(pagePath, strings.Replace(text, "<!-- /bench -->", "", 1), generated); err == nil {
		t.Error("a page without an end marker was accepted")
	}
}
