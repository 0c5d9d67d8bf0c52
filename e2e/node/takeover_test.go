//go:build linux && system

package node

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// Only NodeLocal DNSCache resolves this name, so an answer shows that the query was not diverted.
const nodeLocalName, nodeLocalAnswer = "a.nodelocal.example.", "192.0.2.9"

// addNodeLocal assigns the nameserver addresses to an interface and exempts them from tracking, as
// NodeLocal DNSCache does. It also adds a policy that lets n.pod reach nothing else. The result starts
// CoreDNS on the node, bound to the wildcard address.
func (n *node) addNodeLocal(iface string) (start func() *testbed.Process) {
	n.t.Helper()
	stub, err := n.AddDNS(n.t.Context(), "stub", wildcardZone(n.t, "nodelocal.example.", 0, nodeLocalAnswer), testbed.ClusterZone())
	must(n.t, err)
	n.run("ip", "link", "add", iface, "type", "bridge")
	for _, server := range n.servers() {
		n.run("ip", "address", "add", server.Addr().String(), "dev", iface, "nodad")
	}
	nft(n.t, n.Node.Namespace, fmt.Sprintf(`table inet nodelocal {
		chain pre { type filter hook prerouting priority raw; th dport 53 fib daddr type local notrack; }
		chain out { type filter hook output priority raw; th dport 53 fib daddr type local notrack; th sport 53 notrack; }
		chain netpol { type filter hook forward priority 0; iifname %q drop; }
	}`, n.pod.HostLink()))
	return func() *testbed.Process {
		log := new(logBuffer)
		p, err := n.Node.Start(testbed.Command{
			Path: tool(n.t, "e2e/tools/coredns"), Args: []string{"-conf", "/run/Corefile"}, Stdout: log, Stderr: log,
			Files: map[string][]byte{"Corefile": fmt.Appendf(nil, ".:53 {\nbind 0.0.0.0\nforward . %v\n}\n", stub.IP4)},
		})
		must(n.t, err)
		await(n.t, "NodeLocal to start", func() bool { return strings.Contains(log.String(), "CoreDNS-") })
		return p
	}
}

// expectNodeLocal checks that NodeLocal DNSCache answers on each path, at every nameserver address.
func (n *node) expectNodeLocal(when string, paths []clientPath) {
	n.t.Helper()
	var answered atomic.Int32
	var queries sync.WaitGroup
	for _, server := range n.servers() {
		for _, p := range paths {
			queries.Go(func() {
				if got := p.resolve(server, nodeLocalName); got == nodeLocalAnswer {
					answered.Add(1)
				} else {
					n.t.Errorf("%s: %v to %v: got %s", when, p, server, got)
				}
			})
		}
	}
	queries.Wait()
	n.t.Logf("%s: NodeLocal answered %d of %d queries", when, answered.Load(), len(paths)*len(n.servers()))
}

// A cache that binds the wildcard address keeps its queries, also after dnsguard has stopped.
func TestBesideWildcardNodeLocal(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ mode, iface string }{
		"observe":         {"observe", "nodelocaldns"},
		"cluster-ip":      {"cluster-ip", "nodelocaldns"},
		"other interface": {"cluster-ip", "dnscache0"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.addNodeLocal(tt.iface)()
			n.expectNodeLocal("control", n.clientPaths())
			d := n.start("a", append(intercepting(n), "intercept: {mode: "+tt.mode+"}")...)
			n.expectNodeLocal("running", n.clientPaths())
			if line := d.logged("ip link del"); line != "" {
				t.Errorf("dnsguard advises deleting a working cache's interface: %s", line)
			}
			d.stop()
			n.expectNodeLocal("stopped", n.clientPaths())
		})
	}
}

// The takeover from a killed NodeLocal outlives dnsguard. Pods still reach NodeLocal when it returns.
func TestNodeLocalReturnsWithoutDaemon(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	start := n.addNodeLocal("nodelocaldns")
	nodeLocal := start()
	pod, host := n.clientPaths()[:2], n.clientPaths()[2:]
	n.expectNodeLocal("control", pod)
	d := n.start("a", intercepting(n)...)
	nodeLocal.Kill()
	d.awaitWarning("ip link del nodelocaldns")
	d.stop()
	for _, p := range host {
		p.expect(t, linkLocal4, cachedName, "192.0.2.1")
	}
	start()
	n.expectNodeLocal("returned", pod)
}

// kube-router's service proxy assigns every ClusterIP to kube-dummy-if, and no socket is bound to
// them. The node's DNAT rules stand in for IPVS.
func TestKubeRouterServiceProxy(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.run("ip", "link", "add", "kube-dummy-if", "up", "type", "bridge")
	n.run("ip", "address", "add", clusterIP4.Addr().String(), "dev", "kube-dummy-if")
	n.run("ip", "route", "replace", "local", clusterIP4.Addr().String(), "dev", "kube-dummy-if", "table", "local", "src", n.Node.IP4.String())
	for _, p := range n.clientPaths() { // the control
		p.expect(t, clusterIP4, cachedName, "192.0.2.1")
	}
	d := n.start("a", intercepting(n)...)
	n.expectServed("running", everyPath)
	if line := d.logged("kube-dummy-if"); line != "" {
		t.Errorf("want no warning: %s", line)
	}
	d.stop()
	n.expectServed("stopped", noPath)
}
