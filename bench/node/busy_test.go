//go:build linux

package main

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

func TestStallTable(t *testing.T) {
	between := func(from, to int64) span { return span{time.UnixMilli(from), time.UnixMilli(to)} }
	activities := []activity{{label: "skipped"}, {label: "first"}, {label: "second"}, {label: "third"}}
	records := []activityRecord{{}, {span: between(100, 200)}, {span: between(200, 300)}, {span: between(300, 400)}}
	delays := []span{between(0, 90), between(110, 140), between(190, 230), between(310, 335)}
	got := markdownTable([][]string{labelColumn("activity", activities), stallColumn("stalls", records, delays)})
	const want = `
| activity | stalls |
|---|---:|
| skipped |  |
| first | 2 (40) |
| second | 1 (40) |
| third | 0 (25) |
`
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("table (-want +got):\n%s", diff)
	}
}

// A watcher that has died must not be reported as a node without stalls.
func TestStallWatcherExits(t *testing.T) {
	ns := testenv.NewNamespace(t, "watcher")
	p, err := ns.Start(testbed.Command{Path: "true"})
	testenv.Must(t, err)
	<-p.Done()
	w := stallWatcher{processes: []*testbed.Process{p}, outputs: []*testbed.LogBuffer{{}}}
	if delays, err := w.delays(); err == nil {
		t.Errorf("delays() = %v, want an error", delays)
	}
}
