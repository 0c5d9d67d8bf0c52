//go:build linux && system

package node

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// The budget is 1.5 million series at 5,000 nodes.
func TestNodeSeriesBudget(t *testing.T) {
	t.Parallel()
	const workloads, budget = 30, 300
	// rare is left for label values that this test does not cause: further rcodes, and reasons
	// for upstream failures.
	const rare = 15
	n := newCoreDNSNode(t, testbed.KubeadmCorefile+deadDomain)
	var pods []*testbed.Pod
	for i := range workloads {
		pods = append(pods, n.addDeploymentPod(fmt.Sprintf("shop/app%d-7d4b9-x2x9k", i)))
	}
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	for _, from := range append(pods, &testbed.Pod{Namespace: n.Node.Namespace}) {
		load := testbed.Load{Server: clusterIP4, Rate: 100, Queries: 3, Names: []string{cachedName, "missing.example.org.", "a.broken.test."}}
		_, err := load.Run(t.Context(), from.Namespace)
		must(t, err)
	}
	await(t, "failures of every workload", func() bool {
		return d.metric("dnsguard_workload_responses_total", `namespace="shop"`, "SERVFAIL") >= workloads
	})
	page, series := d.get("/metrics"), 0
	for line := range strings.Lines(page) {
		if !strings.HasPrefix(line, "#") {
			series++
		}
	}
	t.Logf("%d series", series)
	if series+rare > budget {
		t.Errorf("%d series and %d rare ones exceed the budget of %d:\n%s", series, rare, budget, page)
	}
	for _, want := range []string{"dnsguard_guard_deleted_total", "process_cpu_seconds_total", fmt.Sprintf("upstream=%q", clusterIP6)} {
		if !strings.Contains(page, want) {
			t.Errorf("the metrics lack %s", want)
		}
	}
}
