//go:build linux && system

package node

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestCorefileTurnsAAAAOff compares lookups through dnsguard with those at a CoreDNS pod that is
// not an endpoint. They must agree even where the line breaks a client, as NXDOMAIN does musl.
func TestCorefileTurnsAAAAOff(t *testing.T) {
	t.Parallel()
	for name, line := range map[string]string{
		"AAAA on":      "",
		"NOERROR":      "template ANY AAAA {\nrcode NOERROR\n}",
		"NXDOMAIN":     "template IN AAAA . {\nrcode NXDOMAIN\n}",
		"cluster zone": "template IN AAAA cluster.local",
		"match":        "template IN AAAA {\nmatch ^late ^n1\nfallthrough\n}",
		"rewrite":      "rewrite stop type AAAA A",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, withPlugin(line), func(c *cluster) {
				c.services["pay/late"] = testbed.ServiceSpec{ClusterIPs: []string{"10.96.8.1", "fd00:10:96::8:1"}}
				c.services["pay/other"] = testbed.ServiceSpec{ClusterIPs: []string{"10.96.8.2", "fd00:10:96::8:2"}}
			})
			wildcard := wildcardZone(t, "example.org.", 300, "192.0.2.6")
			n.external.Server.SetZones(testbed.ExternalZone(), wildcard, testbed.RootZone())
			endpoint := n.dns[0]
			control := n.dns[1]
			n.setEndpoints(endpoint)
			d := n.startCache()
			n.awaitIntercepted(n.pod, clusterIP4)
			n.awaitCut(serviceName("net"))

			compare := func(libc testbed.Libc, name string) {
				t.Helper()
				want := n.getaddrinfo(libc, n.pod.Namespace, netip.AddrPortFrom(control.IP4, 53), name)
				if got := n.getaddrinfo(libc, n.pod.Namespace, clusterIP4, name); got != want {
					t.Errorf("%s: %s = %s, want %s", libc, name, got, want)
				}
			}
			for i := range 20 {
				compare(libcs[i%len(libcs)], fmt.Sprintf("n%d.example.org", i))
			}
			// Cuts save nearly three quarters. A loaded host reinjects some queries.
			with := questionsWithLabel(t, endpoint, "org")
			without := questionsWithLabel(t, control, "org")
			t.Logf("CoreDNS got %d questions, and %d without dnsguard", with, without)
			if with >= without || (realTime && with > without/2) {
				t.Error("want fewer, and on an idle host at most half")
			}
			for _, libc := range libcs {
				for _, name := range []string{"echo", "db.pay", "www.example.com", "missing.pay"} {
					compare(libc, name)
				}
			}

			// musl searches on after NXDOMAIN for AAAA, up to these names outside the cluster.
			d.prime(func() {
				compare(testbed.Musl, "late.pay.")
				compare(testbed.Musl, "other.pay.")
			})
			must(t, endpoint.Crash())
			n.setEndpoints()
			d.awaitState("outage")
			for _, libc := range libcs {
				compare(libc, "late.pay")
				compare(libc, "other.pay")
			}
		})
	}
}

// questionsWithLabel returns how many different questions with a label have reached a DNS pod.
func questionsWithLabel(t *testing.T, pod *testbed.DNSPod, label string) (count int) {
	t.Helper()
	counts, err := pod.Counts()
	must(t, err)
	for q := range counts {
		if strings.Contains("."+q.Name, "."+label+".") {
			count++
		}
	}
	return count
}
