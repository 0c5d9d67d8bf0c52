//go:build linux && long

package node

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// hugeName has 60 KB of A records in hugeZone.
const hugeName = "huge.example."

func hugeZone(t *testing.T) *testbed.Zone {
	t.Helper()
	var text strings.Builder
	text.WriteString("@ 300 SOA ns hostmaster 1 7200 1800 86400 60\n")
	for subnet := range 15 {
		fmt.Fprintf(&text, "$GENERATE 1-250 @ 300 A 10.1.%d.$\n", subnet)
	}
	zone, err := testbed.ParseZone(hugeName, text.String())
	must(t, err)
	return zone
}

// spareKubeDNS drops a pod's bypassed UDP queries for the names that start with prefix, in wire
// format. Its flood would otherwise overload kube-dns, as it does without dnsguard.
func (n *node) spareKubeDNS(pod *testbed.Pod, prefix string) {
	n.t.Helper()
	// The name follows 8 bytes of UDP header and 12 of DNS header.
	nft(n.t, n.Node.Namespace, fmt.Sprintf(`table ip spare { chain forward {
		type filter hook forward priority 0; ip saddr %v udp dport 53 @th,160,%d %#x drop
	}; }`, pod.IP4, 8*len(prefix), prefix))
}

func (d *daemon) expectUnpaused() {
	d.t.Helper()
	d.t.Logf("%v queries were reinjected", d.metric("dnsguard_intercept_bypassed_total", "overload"))
	if intercepted := d.n.intercepted(d.n.pod, clusterIP4); d.pauses() > 0 || !intercepted {
		d.t.Errorf("%d pauses, want none; other pods are intercepted: %v", d.pauses(), intercepted)
	}
}
