//go:build linux && system

package node

import (
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestSmoke is the one test here that `make test` runs. It needs no program other
// than dnsguard, and checks the cache and the conntrack guard once.
func TestSmoke(t *testing.T) {
	t.Parallel()
	testenv.Require(t)
	if err := testbed.InterceptionAvailable(); err != nil {
		hostenv.Missing(t, err)
	}

	n := newNode(t)
	n.setEndpoints(n.dns[0])
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
	flows := n.flowsFrom(n.pod.IP4)
	if len(flows) != 1 {
		t.Fatalf("conntrack entries before dnsguard started: %v, want one", flows)
	}

	d := n.start("a", intercepting(n)...)
	defer d.stop()
	await(t, "a cache hit", func() bool {
		before := n.upstreamQueries()
		must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
		return n.upstreamQueries() == before
	})

	n.setEndpoints(n.dns[1])
	await(t, "the conntrack entry of the removed endpoint to be purged", func() bool {
		_, found, err := n.Node.FlowOf(flows[0].Client, clusterIP4)
		must(t, err)
		return !found
	})
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, "api.example.com."))
}
