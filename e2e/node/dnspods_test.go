//go:build linux && system

package node

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestCoreDNSForwardsToLinkLocal has CoreDNS forward to the nameservers of a Kubespray node, which
// include the link-local address. If dnsguard took such a query, it would wait for itself until
// CoreDNS tries the next nameserver after 2 s.
func TestCoreDNSForwardsToLinkLocal(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.corefile = strings.NewReplacer("forward . ", "forward . 169.254.20.10 ", "    loop\n", "").Replace(n.corefile)
	n.dns = []*testbed.DNSPod{n.addCoreDNS("dns-c")}
	n.update(func(c *cluster) {
		c.pods = append(c.pods, clusterPod{name: "dns-c", namespace: "kube-system", pod: n.dns[0].Pod})
	})
	n.setEndpoints(n.dns...)
	// kube-proxy masquerades a pod's connections to itself.
	nft(t, n.Node.Namespace, fmt.Sprintf("table ip hairpin { chain c { type nat hook postrouting priority 99; ip saddr %v ip daddr %[1]v masquerade; }; }", n.dns[0].IP4))
	d := n.start("a", intercepting(n)...)
	const queries = 40
	run := func(name string) {
		t.Helper()
		load := uncachedLoad(linkLocal4, 40, queries)
		load.Names, load.Timeout = []string{name + "." + load.Names[0]}, 1900*time.Millisecond
		if failed := drive(t, streamsOver(n.clientPaths()[:1], load))(); failed > 0 {
			t.Errorf("%s: %d lookups failed or waited for CoreDNS's timeout", name, failed)
		}
	}
	run("dnsguard")
	if got := n.uncachedQueries(); got <= queries {
		t.Errorf("CoreDNS received %d queries, so it forwarded none to itself", got)
	}
	d.stop() // the fallback rules stay
	run("control")
}

// TestDNSPodsAreBypassed adds endpoints that kube-proxy does not use, and only over IPv4.
func TestDNSPodsAreBypassed(t *testing.T) {
	t.Parallel()
	for name, mode := range map[string]string{"eBPF": "intercept: {mode: cluster-ip}", "no eBPF": linkLocalOnly} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			defer n.start("a", append(intercepting(n), mode)...).stop()
			for _, step := range []struct {
				name      string
				endpoint  clusterEndpoint
				pod, host bool // served
			}{
				{"unready", clusterEndpoint{n.pod.IP4, "{ready: false, serving: false}", "client"}, false, true},
				{"host network", clusterEndpoint{n.Node.IP4, "{ready: false, serving: false}", "dns-host"}, true, false},
				{"terminating", clusterEndpoint{n.pod.IP4, "{ready: false, serving: true, terminating: true}", "client"}, false, true},
			} {
				n.update(func(c *cluster) { c.endpoints["IPv4"] = append(c.endpoints["IPv4"][:len(n.dns)], step.endpoint) })
				await(t, "only the DNS pod to be bypassed: "+step.name, func() bool {
					return n.servedDiff(func(pod, _ bool, server netip.AddrPort) bool {
						intercepted := mode != linkLocalOnly || server == linkLocal4 || server == linkLocal6
						return intercepted && (pod && step.pod || !pod && step.host)
					}) == ""
				})
			}
		})
	}
}
