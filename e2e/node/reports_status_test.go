//go:build linux && (system || long)

package node

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
	"github.com/dnsguard/dnsguard/internal/finding"
)

// TestDiagnosis covers situations that are easy to misdiagnose.
func TestDiagnosis(t *testing.T) {
	t.Parallel()
	testDiagnoses(t, []diagnosis{
		{
			name: "slow forwarder",
			run: func(n *node, pod *testbed.Pod) {
				must(n.t, n.external.Server.SetFaults(testbed.Faults{Delay: time.Second}))
				n.keepLookingUp(pod, "api.example.com", "example.org", "example.net", "db.pay")
			},
			code: exitFailure, text: "shop/cart gets slow responses for names under example.com, example.net, example.org",
			findings: []string{"degraded workload-slow"},
			optional: []string{"missing-name"}, // example.org does not exist; the notice depends on timing
		},
		{
			name: "node cannot reach a healthy DNS pod",
			run: func(n *node, pod *testbed.Pod) {
				nft(n.t, n.Node.Namespace, fmt.Sprintf("table ip cut { chain c { type filter hook postrouting priority 0; ip daddr %v drop; }; }", n.dns[0].IP4))
				n.keepLookingUp(pod, "db.pay")
			},
			code: exitFailure, text: "This node cannot reach DNS pod dns-a: kubectl dnsguard status --all",
			findings: []string{"degraded dns-pods-unreachable"}, optional: []string{"workload-timeouts", "workload-slow"},
		},
		{
			name: "blackhole route to the Service",
			run: func(n *node, pod *testbed.Pod) {
				n.run("ip", "route", "add", "blackhole", "10.96.0.0/16")
				must(n.t, n.query(pod.Namespace, "udp", clusterIP4, cachedName))
				n.keepLookingUp(pod, "db.pay")
			},
			code: exitOK, text: "The DNS Service kube-system/kube-dns cannot be reached from the host network",
			findings: []string{"notice dns-pods-unreachable"}, optional: []string{"upstream-down", "listener-unavailable"},
		},
		{
			name: "kube-proxy stopped",
			run: func(n *node, pod *testbed.Pod) {
				n.stopProxy(5 * time.Second)
				n.keepLookingUp(pod, "a.uncached.example.com", "b.uncached.example.com")
			},
			code: exitFailure, text: "New flows go to a removed endpoint (dns-a)",
			findings: []string{"degraded stale-rules"}, optional: []string{"workload-timeouts", "workload-slow", "workload-errors"},
		},
		{
			name: "sidecar polls a missing Service",
			run:  func(n *node, pod *testbed.Pod) { n.keepLookingUp(pod, "zipkin.pay") },
			code: exitOK, text: "shop/cart keeps looking up zipkin.pay.svc.cluster.local", findings: []string{"notice no-such-service"},
		},
		{
			name: "one third-party name fails",
			run:  func(n *node, pod *testbed.Pod) { n.keepLookingUp(pod, "api.broken.test", "db.pay") },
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
	})
}

// TestStatusDiagnosesWithoutTraffic covers the diagnoses that come from probes and conntrack rather
// than from traffic.
func TestStatusDiagnosesWithoutTraffic(t *testing.T) {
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
		{"purged", guardOnly(), pinned, exitOK, statusFine},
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
			if tt.name == "purged" {
				await(t, "the counter of purged flows", func() bool { return d.status().Saved.Purged > 0 })
				d.awaitLog("deleted=true")
			}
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

// A blackhole route says nothing about the Service, but a DNS pod behind one is unreachable for pods too.
func TestStatusCountsBlackholedPodAsSilent(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	d.awaitProbed()
	n.run("ip", "route", "replace", "blackhole", n.dns[0].IP4.String())
	d.awaitDiagnosis(exitFailure, "This node cannot reach DNS pod dns-a:")
	for _, p := range d.status().DNSPods {
		if p.Probes == 0 {
			t.Errorf("the probes of %s count as not sent", p.Name)
		}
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
		if !strings.Contains(fmt.Sprint(s.DNSPods), "dns-a") || s.Service.Flows < load.Queries*9/10 {
			t.Errorf("%d flows; findings: %v", s.Service.Flows, s.Findings)
		}
	}
	d.awaitDiagnosis(exitFailure, "This node cannot reach DNS pod dns-a:")
}

// Under Cilium, only the node's own flows may be in conntrack. The interface cilium_host stands in
// for Cilium here, and status's probes create such flows.
func TestStatusUnderCilium(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.run("ip", "link", "add", "cilium_host", "type", "veth", "peer", "name", "cilium_net")
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	d.awaitDiagnosis(exitOK, "dnsguard is not intercepting queries on this node: caching under Cilium is experimental")
	for _, text := range []string{d.awaitLog("host_only"), fmt.Sprint(d.status().Facts), d.get("/metrics")} {
		if strings.Contains(text, "guarding") || !strings.Contains(text, "host_only") {
			t.Errorf("want host_only instead of guarding in:\n%s", text)
		}
	}
}

func TestStatusNamesLineThatForwardsEverything(t *testing.T) {
	t.Parallel()
	for zone, want := range map[string]bool{"cluster.local": true, "corp.cluster.local": false} {
		t.Run(zone, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.corefile = withPlugin("template ANY A " + zone + " {\nrcode NOERROR\n}")
			_, out := n.command("status", "--control", n.startCache().controlSocket)
			if strings.Contains(out, "Corefile:3") != want {
				t.Errorf("want the line to be named: %v\n%s", want, out)
			}
		})
	}
}

// CoreDNS forwards queries for a cluster domain that it does not serve, so the responses say
// nothing about its pods.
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
			awaitNoError(t, func() error {
				s := d.status()
				if first := s.Findings[0]; !first.Is(finding.ClusterDomain) {
					return fmt.Errorf("the cluster domain is not reported first: %v", s.Findings)
				}
				for _, p := range s.Endpoints() {
					if p.Failed() > 0 || strings.Contains(fmt.Sprint(s.Findings), "DNS pod") {
						return fmt.Errorf("%s is blamed: %+v, %v", p.Name, p, s.Findings)
					}
				}
				return nil
			})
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
		awaitNoError(t, func() error { // its probes are inconclusive if the host stalls
			got, out := n.command("explain", cachedName, "--pod", "default/client", "--config", d.config)
			if code == exitFailure && !strings.Contains(out, "access:") {
				t.Fatalf("%s: explain repeats the previous verdict:\n%s", when, out)
			}
			if got != code || !strings.Contains(out, want) || strings.Contains(out, unwanted) {
				return fmt.Errorf("%s: exit code %d; want %d, with %q and without %q:\n%s", when, got, code, want, unwanted, out)
			}
			return nil
		})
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

func TestExplainDuringOutage(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	denied := n.addPod("default/denied")
	unprobed := n.addPod("default/unprobed")
	n.denyEgress(denied.IP4)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	d.prime(func() { must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName)) })
	await(t, "the denial", func() bool {
		n.sendFrom(denied, denied.IP4, cachedName)
		return d.clients("denied") > 0
	})

	n.hangAllDNS()
	d.awaitTotalOutage()
	must(t, n.query(unprobed.Namespace, "udp", clusterIP4, cachedName))
	for pod, want := range map[string]string{
		"default/client":   "access: allowed",
		"default/unprobed": "access: cache only",
		"default/denied":   "access: bypassed",
	} {
		code, out := n.command("explain", cachedName, "--pod", pod, "--config", d.config)
		if code != exitOK || !strings.Contains(out, want) {
			t.Errorf("%s: exit code %d; want %d and %q:\n%s", pod, code, exitOK, want, out)
		}
	}
}

func TestExplainShowsCuts(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.startCache()
	n.awaitCut(serviceName("org"))
	code, out := n.command("explain", "api.example.com", "--namespace", "default", "--control", d.controlSocket)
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

func TestExplainUnusualPods(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.addPod("default/opted-out", `annotations: {dnsguard.io/intercept: "false"}`)
	excluded := n.addPod("default/excluded")
	d := n.startCache(fmt.Sprintf("intercept: {exclude: [%v/32, '%v/128']}", excluded.IP4, excluded.IP6))
	for client, want := range map[string]string{
		"default/opted-out": "has opted out",
		"default/excluded":  "is in intercept.exclude",
		n.Node.IP4.String(): "host-network pods",
	} {
		_, out := n.command("explain", cachedName, "--client", client, "--config", d.config)
		if !strings.Contains(out, want) || strings.Contains(out, "--pod") {
			t.Errorf("%s: want %q, and no advice to use --pod:\n%s", client, want, out)
		}
	}
}
