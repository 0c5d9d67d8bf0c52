//go:build linux && long

package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// Names whose servers are dead must not delay the pod's other lookups. At the higher rate they use up its
// share of the queries in flight.
func TestDirectBesideDeadNames(t *testing.T) {
	const deadZone, lookups, length = "dead.example.com.", 100, 10 * time.Second
	for _, rate := range []int{12, 120} {
		t.Run(fmt.Sprint(rate, " a second"), func(t *testing.T) {
			n := newDirectNode(t, testbed.KubeadmCorefile)
			must(t, n.external.Server.SetFaults(testbed.Faults{Zone: deadZone, Unresponsive: true}))
			d := n.startCache(directRoot)
			n.awaitIntercepted(n.pod, clusterIP4)

			wait := drive(t, []*stream{n.misses(clusterIP4, deadZone, rate, rate*int(length.Seconds()))})
			n.lookUpNew(lookups, length/lookups)
			wait()
			t.Logf("CoreDNS got %d queries for the other names", countUncached(t, n.dns...))
			d.expectUnpaused()
		})
	}
}
