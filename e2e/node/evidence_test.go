//go:build linux && system

package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/finding"
)

// Packet loss makes lookups of a healthy domain slow. Here it has ended when status sends its probes,
// as if all of them had been lucky.
func TestAdviceUnderPacketLoss(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	pod := n.addDeploymentPod(cartPod)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	must(t, n.query(pod.Namespace, "udp", clusterIP4, cachedName))
	for _, server := range n.dns { // the SOA queries of health checks and access probes are shorter
		nft(t, server.Namespace, "table inet loss { chain in { type filter hook input priority 0; udp dport 53 udp length > 60 numgen random mod 10 < 8 drop; }; }")
	}
	load := testbed.Load{Server: clusterIP4, Rate: 100, Queries: 200, Timeout: 4 * time.Second}
	for i := range load.Queries {
		load.Names = append(load.Names, fmt.Sprintf("a-name-that-is-long-enough-%d.uncached.example.com.", i))
	}
	_, err := load.Run(t.Context(), pod.Namespace)
	must(t, err)

	var findings string
	await(t, "slow responses to be reported", func() bool {
		findings = fmt.Sprint(d.status().Findings)
		return strings.Contains(findings, "workload-slow")
	})
	if t.Log(findings); strings.Contains(findings, "the servers") || !strings.Contains(findings, "packet loss") {
		t.Error("want packet loss to be suggested, and no DNS server")
	}
}

// CoreDNS forwards queries for a cluster domain that it does not serve, so the responses say nothing
// about its pods.
func TestAdviceWithOtherClusterDomain(t *testing.T) {
	t.Parallel()
	for name, resolver := range map[string]testbed.Faults{
		"failing resolver": {Rcode: dns.RcodeServerFailure},
		"slow resolver":    {Delay: 300 * time.Millisecond},
		"silent resolver":  {Unresponsive: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, testbed.KubeadmCorefile)
			must(t, n.external.Server.SetFaults(resolver))
			d := n.launch("a", append(intercepting(n), "clusterDomain: corp.internal")...)
			defer d.stop()
			await(t, "the DNS pods to be known", func() bool {
				return strings.Contains(d.get("/statusz"), "kube-system/dns-b")
			})
			s := d.status()
			if first := s.Findings[0]; !first.Is(finding.ClusterDomain) {
				t.Errorf("the cluster domain is not reported first: %v", s.Findings)
			}
			for _, p := range s.Endpoints() {
				if p.Failed() > 0 || strings.Contains(fmt.Sprint(s.Findings), "DNS pod") {
					t.Errorf("%s is blamed: %+v, %v", p.Name, p, s.Findings)
				}
			}
		})
	}
}

func TestAdviceWithoutPermission(t *testing.T) {
	t.Parallel()
	for _, resource := range []string{"services", "endpointslices", "pods"} {
		t.Run(resource, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.API.Forbid(resource)
			d := n.launch("a", intercepting(n)...)
			defer d.stop()
			d.awaitDiagnosis(exitOK, "dnsguard lacks an RBAC permission: grant its ServiceAccount list and watch on "+resource)
			await(t, "no reason to blame the API server", func() bool { return !strings.Contains(d.get("/readyz"), "waiting for the API server") })
		})
	}
}
