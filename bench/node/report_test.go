//go:build linux

package main

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestMedianOfSeeds(t *testing.T) {
	s := scenarioNamed(t, "misses")
	var bySeed [][]result
	for _, mib := range [][2]int64{{10, 90}, {20, 30}, {40, 20}} {
		bySeed = append(bySeed, []result{nodeLocal: {memory: mib[0] << 20}, dnsguard: {memory: mib[1] << 20}, directDNSGuard: {}})
	}
	f := evaluate(s, bySeed)
	got := table(s, f) + summary(runResults{s.name: f})
	for _, want := range []string{
		"| Unreclaimable memory of the cache (MiB) | 0.0 | 20.0 | 0.0 | 30.0 | 0.0 | 1.50 |\n",
		"(MiB) | 30.0 | NodeLocal | 20.0 | 1.50 | 9.00, 1.50, 0.50 |\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the report lacks %q:\n%s", want, got)
		}
	}
}

func TestIncidentBySeed(t *testing.T) {
	s := scenarioNamed(t, "dead")
	var bySeed [][]result
	for _, lookups := range []int{90, 0, 70} {
		bySeed = append(bySeed, []result{nodeLocal: {bad: lookups}, tunedNodeLocal: {bad: 1}})
	}
	want := "| Lookups that failed or took 5 s, by seed | 0, 0, 0 | 90, 0, 70 | 0, 0, 0 | 0, 0, 0 | 1, 1, 1 | |\n" +
		"| Lookup latency, p99 (ms), by seed |" + strings.Repeat(" NaN, NaN, NaN |", 5) + " |\n" // no latencies
	if got := table(s, evaluate(s, bySeed)); !strings.HasSuffix(got, want) {
		t.Errorf("the table does not end with %q:\n%s", want, got)
	}
}

func TestSummary(t *testing.T) {
	if got, want := strings.Count(summary(sampleResults()), "\n| "), 1+7; got != want {
		t.Errorf("%d lines, want %d", got, want)
	}
}

// TestPairedMedian has a host whose speed drifts by more than the variants differ, and one
// disturbed round.
func TestPairedMedian(t *testing.T) {
	costs := [][]cost{{{cpu: 100}, {cpu: 500}, {cpu: 300}}, {{cpu: 900}, {cpu: 510}, {cpu: 310}}}
	if got := pairedMedian(costs, 1, func(c, base cost) float64 { return c.cpu - base.cpu }); got != 10 {
		t.Errorf("got %v, want 10", got)
	}
}

func TestCheckpoint(t *testing.T) {
	dir, s := t.TempDir(), scenarioNamed(t, "hits")
	open := func(o options) checkpoint {
		c, err := openCheckpoint(dir, o)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	o := options{dnsguard: "main.go", coredns: "main.go", seeds: 3}
	want := runResults{s.name: {hitRate.label: {{1, 2, 3}}}}
	if err := open(o).store(s, want[s.name]); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, open(o).load(scenarios())); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	otherBinary, otherFlags := o, o
	otherBinary.dnsguard, otherFlags.seeds = "node.go", 1
	for _, o := range []options{otherBinary, otherFlags} {
		if got := open(o).load(scenarios()); len(got) > 0 {
			t.Errorf("a run with %+v resumed %v", o, got)
		}
	}
}

func TestRatio(t *testing.T) {
	for _, tt := range []struct {
		digits int
		peer   float64
		want   string
	}{
		{digits: 0, peer: 0, want: "–"},
		{digits: 0, peer: 0.4, want: "–"},
		{digits: 0, peer: 0.5, want: "–"},
		{digits: 1, peer: 0.4, want: "5.00"},
	} {
		if got := (row{digits: tt.digits}).ratio(2, tt.peer); got != tt.want {
			t.Errorf("2 ÷ %.*f = %s, want %s", tt.digits, tt.peer, got, tt.want)
		}
	}
}
