//go:build linux && system

package node

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestDiagnosis covers situations that are easy to misdiagnose. It checks all findings, because a
// wrong one beside the right one misleads too.
func TestDiagnosis(t *testing.T) {
	t.Parallel()
	// lookups resolves the names with glibc, repeatedly and for longer than a burst.
	lookups := func(n *node, pod *testbed.Pod, names ...string) {
		for range 4 {
			var running sync.WaitGroup
			for _, name := range names {
				running.Go(func() { n.getaddrinfo(testbed.Glibc, pod.Namespace, clusterIP4, name, "timeout:2") })
			}
			running.Wait()
			time.Sleep(500 * time.Millisecond)
		}
	}
	stopProxy := func(n *node, lag time.Duration) {
		next := n.addCoreDNS("dns-c")
		n.Node.Proxy.Hold()
		must(n.t, n.dns[0].Kill())
		n.setEndpoints(n.dns[1], next)
		time.Sleep(lag)
	}
	findingLine := regexp.MustCompile(`(?m)^(\w+): .* \[([a-z-]+)\]$`)
	for _, tt := range []struct {
		name     string
		run      func(n *node, pod *testbed.Pod)
		code     int
		text     string   // how the first finding starts
		findings []string // all of them, but for those in optional
		optional []string
		without  []string // texts of other causes with the same code
	}{
		{
			name: "slow forwarder",
			run: func(n *node, pod *testbed.Pod) {
				must(n.t, n.external.Server.SetFaults(testbed.Faults{Delay: time.Second}))
				lookups(n, pod, "api.example.com", "example.org", "example.net", "db.pay")
			},
			code: exitFailure, text: "shop/cart gets slow responses for names under example.com, example.net, example.org",
			findings: []string{"degraded workload-slow"},
			optional: []string{"missing-name"}, // example.org does not exist; the notice depends on timing
		},
		{
			name: "node cannot reach a healthy DNS pod",
			run: func(n *node, pod *testbed.Pod) {
				nft(n.t, n.Node.Namespace, fmt.Sprintf("table ip cut { chain c { type filter hook postrouting priority 0; ip daddr %v drop; }; }", n.dns[0].IP4))
				lookups(n, pod, "db.pay")
			},
			code: exitFailure, text: "This node cannot reach DNS pod dns-a: kubectl dnsguard status --all",
			findings: []string{"degraded dns-pods-unreachable"}, optional: []string{"workload-timeouts", "workload-slow"},
		},
		{
			name: "kube-proxy stopped",
			run: func(n *node, pod *testbed.Pod) {
				stopProxy(n, 5*time.Second)
				lookups(n, pod, "a.uncached.example.com", "b.uncached.example.com")
			},
			code: exitFailure, text: "New flows go to a removed endpoint (dns-a)",
			findings: []string{"degraded stale-rules"}, optional: []string{"workload-timeouts", "workload-slow", "workload-errors"},
		},
		{
			name: "kube-proxy stopped on a quiet node",
			run:  func(n *node, _ *testbed.Pod) { stopProxy(n, 32*time.Second) }, // until the guard has forgotten the endpoint
			code: exitFailure, text: "New flows go to a removed endpoint (dns-a)",
			findings: []string{"degraded stale-rules"}, optional: []string{"no-queries"},
		},
		{
			name: "rollout with a lagging kube-proxy",
			run: func(n *node, pod *testbed.Pod) {
				stopProxy(n, 0)
				for range 2 { // each sends five probes to the Service
					n.command("status", "--control", n.control("a"))
				}
				must(n.t, n.Node.Proxy.Release())
				lookups(n, pod, "db.pay")
			},
			code: exitOK, text: "DNS on this node is fine",
		},
		{
			name: "sidecar polls a missing Service",
			run:  func(n *node, pod *testbed.Pod) { lookups(n, pod, "zipkin.pay") },
			code: exitOK, text: "shop/cart keeps looking up zipkin.pay.svc.cluster.local", findings: []string{"notice no-such-service"},
		},
		{
			name: "StatefulSet starts",
			run: func(n *node, pod *testbed.Pod) {
				n.update(func(c *cluster) { c.services["shop/zk"] = testbed.ServiceSpec{Hosts: map[string]string{}} })
				for range 3 { // the names of kernel hits are only sampled
					lookups(n, pod, "zk", "zk-1.zk.shop.svc.cluster.local", "zk-2.zk.shop.svc.cluster.local")
				}
			},
			code: exitOK, text: "shop/cart keeps looking up zk", findings: []string{"notice no-such-service"},
		},
		{
			name: "blocklist lookups",
			run: func(n *node, pod *testbed.Pod) { // enough for the finding, in less than a minute
				load := testbed.Load{Server: clusterIP4, Rate: 200, Queries: 2100, Sockets: 8}
				for i := range load.Queries {
					load.Names = append(load.Names, fmt.Sprintf("%d.%d.0.192.bl.example.org.", i%256, i/256))
				}
				_, err := load.Run(n.t.Context(), pod.Namespace)
				must(n.t, err)
			},
			code: exitOK, text: "shop/cart gets many NXDOMAIN responses", findings: []string{"notice missing-name"},
			without: []string{"keeps looking up", "it repeats"},
		},
		{
			name: "one third-party name fails",
			run:  func(n *node, pod *testbed.Pod) { lookups(n, pod, "api.broken.test", "db.pay") },
			code: exitFailure, text: "shop/cart cannot resolve api.broken.test", findings: []string{"degraded workload-errors"},
		},
		{
			name: "pods use another nameserver",
			run: func(n *node, pod *testbed.Pod) {
				must(n.t, n.query(pod.Namespace, "udp", n.dns[0].Endpoints()[0], cachedName))
				must(n.t, n.query(n.Node.Namespace, "udp", clusterIP4, cachedName))
			},
			code: exitOK, text: "No query from this node's pods was seen", findings: []string{"notice no-queries"},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, deadDomain+testbed.KubeadmCorefile)
			pod := n.addDeploymentPod(cartPod)
			d := n.start("a", intercepting(n)...)
			defer d.stop()
			d.awaitProbed()
			tt.run(n, pod)
			text := d.awaitDiagnosis(tt.code, tt.text)
			var got []string
			for _, m := range findingLine.FindAllStringSubmatch(text, -1) {
				if !slices.Contains(tt.optional, m[2]) {
					got = append(got, m[1]+" "+m[2])
				}
			}
			if diff := cmp.Diff(tt.findings, slices.Compact(got)); diff != "" {
				t.Errorf("findings (-want +got):\n%s", diff)
			}
			for _, other := range tt.without {
				if strings.Contains(text, other) {
					t.Errorf("status also reports %q", other)
				}
			}
			if len(tt.optional) > 0 && strings.Contains(text, "check CoreDNS") || strings.Contains(text, "delete") {
				t.Error("the advice is a guess")
			}
		})
	}
}

func TestExplainDeniedPod(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	expect := func(when string, code int, want, unwanted string) {
		t.Helper()
		got, out := n.command("explain", cachedName, "--pod", "default/client", "--config", d.config)
		if t.Logf("%s:\n%s", when, out); got != code || !strings.Contains(out, want) || strings.Contains(out, unwanted) {
			t.Errorf("%s: exit code %d; want %d, with %q and without %q", when, got, code, want, unwanted)
		}
	}
	expect("before its first query", exitOK, "access: not known", "denied")
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
	expect("allowed", exitOK, "NOERROR", "access:")
	allow := n.denyEgress(n.pod.IP4)
	// The pod sends nothing more, so only explain can find out.
	expect("denied", exitFailure, "access: denied", "NOERROR")
	allow()
	expect("allowed again", exitOK, "NOERROR", "access:")
}
