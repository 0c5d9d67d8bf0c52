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
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
	"github.com/dnsguard/dnsguard/internal/finding"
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

// TestNodeStatus covers the diagnoses that come from probes and conntrack rather than from traffic.
func TestNodeStatus(t *testing.T) {
	t.Parallel()
	fault := func(f testbed.Faults) func(*node) {
		return func(n *node) { must(n.t, n.dns[0].Server.SetFaults(f)) }
	}
	pinned := func(n *node) {
		n.t.Cleanup(n.pinnedClients().end)
		must(n.t, n.dns[0].Kill())
		n.setEndpoints(n.dns[1])
	}
	for _, tt := range []struct {
		name     string
		settings []string
		inject   func(*node)
		code     int
		want     string
	}{
		{"failing pod", nil, fault(testbed.Faults{Rcode: dns.RcodeServerFailure}), exitFailure, "DNS pod dns-a returned SERVFAIL for 5 of 5 probes"},
		{"slow pod", nil, fault(testbed.Faults{Delay: 300 * time.Millisecond}), exitFailure, "DNS pod dns-a is slow"},
		{"no endpoints", nil, func(n *node) { n.setEndpoints() }, exitFailure, "The DNS Service kube-system/kube-dns has no ready pod"},
		{"pinned", append(guardOnly(), "guard: {dryRun: true}"), pinned, exitFailure, "Queries from default/client go to a removed DNS pod (dns-a)"},
		{"purged", guardOnly(), pinned, exitOK, "DNS on this node is fine: dnsguard purged conntrack entries from default/client to a removed DNS pod (dns-a)"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.corefile = testbed.KubeadmCorefile // a missing one is a warning
			if tt.settings == nil {
				tt.settings = intercepting(n)
			}
			d := n.start("a", tt.settings...)
			defer d.stop()
			must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
			d.awaitDiagnosis(exitOK, statusFine)
			tt.inject(n)
			d.awaitDiagnosis(tt.code, tt.want)
			if tt.name != "pinned" {
				return
			}
			_, out := n.command("flows", "--config", d.config, "--stale", "--pod", "default/client")
			if !regexp.MustCompile(`(?m)^default/client .* kube-system/dns-a `).MatchString(out) {
				t.Errorf("flows does not name the pods:\n%s", out)
			}
		})
	}
}

// Of many DNS pods, status probes a sample. It always includes the one that ignores its clients.
func TestStatusSamplesDNSPods(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	for i := range 18 {
		n.dns = append(n.dns, testenv.AddDNS(t, n.Testbed, fmt.Sprint("dns-", i))...)
	}
	n.setEndpoints(n.dns...)
	must(t, n.dns[0].Server.SetFaults(testbed.Faults{Unresponsive: true}))
	d := n.start("a", guardOnly()...)
	defer d.stop()
	load := testbed.Load{Server: clusterIP4, Rate: 400, Queries: 400, Sockets: 400, Timeout: time.Second, Names: []string{cachedName}}
	_, err := load.Run(t.Context(), n.pod.Namespace)
	must(t, err)
	for range 3 {
		s := d.status()
		if len(s.DNSPods) != 8 || s.Unprobed != 12 || !strings.Contains(fmt.Sprint(s.Facts), "a sample of 8 of the 20 DNS pods") {
			t.Errorf("%d pods were probed, and %d were not: %v", len(s.DNSPods), s.Unprobed, s.Facts)
		}
		if !strings.HasPrefix(s.Diagnosis, "This node cannot reach DNS pod dns-a:") || s.Service.Flows < load.Queries*9/10 {
			t.Errorf("%d flows; findings: %v", s.Service.Flows, s.Findings)
		}
	}
}

// Under Cilium, only the node's own flows may be in conntrack. The interface cilium_host stands in
// for Cilium here, and status's probes create such flows.
func TestNodeStatusUnderCilium(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.run("ip", "link", "add", "cilium_host", "type", "veth", "peer", "name", "cilium_net")
	d := n.start("a", append(intercepting(n), "guard: {resync: 1s}")...)
	defer d.stop()
	d.awaitDiagnosis(exitOK, "dnsguard is not intercepting queries on this node: caching under Cilium is experimental")
	for _, text := range []string{d.awaitLog("host_only"), fmt.Sprint(d.status().Facts), d.get("/metrics")} {
		if strings.Contains(text, "guarding") || !strings.Contains(text, "host_only") {
			t.Errorf("want host_only instead of guarding in:\n%s", text)
		}
	}
}

func TestStatusNamesLineThatExceptsEverything(t *testing.T) {
	t.Parallel()
	for zone, want := range map[string]bool{"cluster.local": true, "corp.cluster.local": false} {
		t.Run(zone, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.corefile = withPlugin("template ANY AAAA " + zone + " {\nrcode NOERROR\n}")
			_, out := n.command("status", "--control", n.startIf(true).control)
			if strings.Contains(out, "Corefile:3") != want {
				t.Errorf("want the line to be named: %v\n%s", want, out)
			}
		})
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

// A stub zone that CoreDNS lacks would break during fail-open, so it causes a warning.
func TestUpstreamStubZoneWarning(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	zone, err := testbed.ParseZone("corp.test.", "@ 30 IN SOA ns hostmaster 1 30 30 30 30")
	must(t, err)
	stub, err := n.AddDNS(t.Context(), "stub", zone, testbed.ExternalZone())
	must(t, err)
	d := n.start("a", fmt.Sprintf("upstreams: [{zones: [example.com, corp.test], servers: [%v]}]", stub.IP4))
	defer d.stop()
	d.awaitLog("CoreDNS does not know corp.test:")
}

// A wrong cluster domain causes one warning and does not affect readiness or lookups.
func TestUpstreamWrongClusterDomain(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.start("a", "clusterDomain: wrong.internal")
	defer d.stop()
	const warning = "the DNS Service returns NXDOMAIN for the SOA of wrong.internal"
	d.awaitLog(warning) // it can follow readiness
	if body := d.get("/readyz"); !strings.HasPrefix(body, "ok\n") || !strings.Contains(body, warning) {
		t.Errorf("/readyz: %s", body)
	}
	must(t, n.query(n.pod.Namespace, "udp", listen4, cachedName))
	if got := strings.Count(d.log.String(), warning); got != 1 {
		t.Errorf("the warning was logged %d times, want once", got)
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

func TestExplainShowsCuts(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.startIf(true)
	n.awaitCut(serviceName("org"))
	code, out := n.command("explain", "api.example.com", "--namespace", "default", "--control", d.control)
	if t.Log(out); code != exitOK || !strings.Contains(out, "192.0.2.2") {
		t.Fatalf("code %d, want the name to resolve", code)
	}
	// A cut is a suffix of its step's name, so it must appear as a word of its own.
	words := strings.FieldsFunc(out, func(r rune) bool { return strings.ContainsRune(" \n(),;:", r) })
	for _, cut := range []string{serviceName("com"), "example.com.svc.cluster.local.", "com.cluster.local."} {
		if !slices.Contains(words, cut) {
			t.Errorf("the cut %s is not shown", cut)
		}
	}
}
