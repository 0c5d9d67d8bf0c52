//go:build linux && long

package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// The node cannot reach kube-dns over IPv6, and its only IPv6 client is then denied. Its lost
// probes must not pass for an outage.
func TestRevocationInOneFamily(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		if guarded {
			defer n.start("a", withShortLease(n)...).stop()
		}
		for _, pod := range n.dns {
			nft(t, pod.Namespace, fmt.Sprintf(`table inet pods_only { chain input {
				type filter hook input priority 0; meta l4proto { tcp, udp } th dport 53 ip6 saddr != %v drop
			}; }`, n.pod.IP6))
		}
		must(t, n.query(n.pod.Namespace, "udp", clusterIP6, cachedName))

		n.denyEgress(n.pod.IP6)
		const rate, afterLease = 20, 100
		queries := int(shortLease.Seconds()*rate) + afterLease
		load := uncachedLoad(clusterIP6, rate, queries)
		load.Timeout = time.Second
		result, err := load.Run(t.Context(), n.pod.Namespace)
		must(t, err)
		answered := afterLease - result.FailedAfter(shortLease-time.Millisecond)
		t.Logf("%d of %d new names were resolved after one lease", answered, afterLease)
		if answered > 0 {
			t.Error("want none")
		}
	})
}
