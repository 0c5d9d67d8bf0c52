//go:build linux && system

// Guarantee: dnsguard reports what clients saw, by workload.

package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/admin/status"
)

// The NXDOMAIN responses of successful searches are normal. Those for a misspelt Service are
// reported, although the kernel answers all but the first two.
func TestReportsMisspeltService(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	pod := n.addDeploymentPod(cartPod)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	sent := countUDP(t, pod.Namespace, "output", "udp dport 53")
	lookups := func(want map[string]string) {
		for _, libc := range slices.Repeat([]testbed.Libc{testbed.Glibc, testbed.Musl}, 3) {
			for name, result := range want {
				if got := n.getaddrinfo(libc, pod.Namespace, clusterIP4, name); got != result {
					t.Errorf("%s: %s = %q, want %q", libc, name, got, result)
				}
			}
			time.Sleep(500 * time.Millisecond)
		}
	}
	lookups(map[string]string{"api.example.com": "192.0.2.2", "db.pay": "10.96.7.6", "db.pay.svc.cluster.local": "10.96.7.6"})
	d.awaitDiagnosis(exitOK, statusFine)
	lookups(map[string]string{"bd.pay": "EAI_NONAME"})
	d.awaitDiagnosis(exitOK, "shop/cart keeps looking up bd.pay.svc.cluster.local and gets NXDOMAIN")

	w := d.topWorkload()
	t.Logf("the client sent %d queries; dnsguard counted %d, with %d NXDOMAIN", sent(), w.Queries, w.NXDomain)
	if sent() != w.Queries || w.Failures() != 0 {
		t.Errorf("top: %+v", w)
	}
}

func TestReportsHostAsWorkload(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	var sent uint64
	for _, server := range n.servers() {
		for _, network := range []string{"udp", "tcp"} {
			must(t, n.query(n.Node.Namespace, network, server, cachedName))
			sent++
		}
	}
	d.status() // its probes must not count
	if w := d.topWorkload(); w.ID() != "(host)" || w.Queries != sent {
		t.Errorf("want %d queries from (host), got %s", sent, d.get("/statusz"))
	}
}

// The log shows every response, and neither it nor status or a scrape disables the kernel cache.
func TestLogShowsEveryResponse(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.startCache(noAccessCheck)
	all, failures := new(logBuffer), new(logBuffer)
	logs := []*testbed.Process{
		n.program(all, "log", "--config", d.config, "--pod", "default/client", "--name", "EXAMPLE.com"),
		n.program(failures, "log", "--config", d.config, "--failed", "-o", "json"),
	}
	await(t, "a kernel hit and a failure in the logs", func() bool {
		must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
		n.answers(n.pod.Namespace, "udp", clusterIP4, "refused.invalid.")
		return strings.Contains(all.String(), "kernel") && strings.Contains(failures.String(), `"name":"refused.invalid."`)
	})

	const name, queries = "api.example.com.", 100
	before := d.metric("dnsguard_responses_total", `source="kernel"`)
	var observing sync.WaitGroup
	observing.Go(func() { d.get("/statusz") })
	for range queries {
		must(t, n.query(n.pod.Namespace, "udp", clusterIP4, name))
	}
	observing.Wait()
	await(t, "every response in the log", func() bool { return strings.Count(all.String(), name) == queries })
	if hits := d.metric("dnsguard_responses_total", `source="kernel"`) - before; hits < queries-2-extraQueries {
		t.Errorf("%v kernel hits while observed, want at least %d", hits, queries-2-extraQueries)
	}

	for _, p := range logs {
		must(t, p.Signal(syscall.SIGINT))
		<-p.Done()
		must(t, p.Err())
	}
	if strings.Contains(failures.String(), cachedName) || strings.Contains(all.String(), "invalid") {
		t.Errorf("the filters were not applied:\n%s%s", all, failures)
	}
}

// log.queries records the responses of every source with their pod.
func TestQueryLog(t *testing.T) {
	t.Parallel()
	const queries = 20 // more than the datapath would sample
	const failing = "a.broken.test."
	for setting, successes := range map[string]int{"failures": 0, "all": queries} {
		t.Run(setting, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, deadDomain+testbed.KubeadmCorefile)
			excluded := n.addPod("shop/excluded", `annotations: {dnsguard.io/intercept: "false"}`)
			d := n.startCache(noAccessCheck, "log: {format: json, queries: "+setting+"}")
			d.get("/top") // passes the setting to the datapath without waiting for the next poll
			for _, name := range []string{cachedName, failing} {
				for _, pod := range slices.Repeat([]*testbed.Pod{n.pod, excluded}, queries) {
					n.tryQuery(pod, "udp", clusterIP4, name, dns.TypeA, answerTime)
				}
			}

			type counts struct{ ClientOK, ClientFailed, ExcludedOK, ExcludedFailed int }
			awaitNoError(t, func() error {
				records := map[string]int{}
				for line := range strings.Lines(d.log.String()) {
					var l status.Lookup
					if json.Unmarshal([]byte(line), &l) == nil {
						records[fmt.Sprint(l.Pod, " ", l.Rcode)]++
					}
				}
				got := counts{
					records["default/client NOERROR"], records["default/client SERVFAIL"],
					records["shop/excluded NOERROR"], records["shop/excluded SERVFAIL"],
				}
				if want := (counts{successes, queries, successes, queries}); got != want {
					return fmt.Errorf("records: %+v, want %+v", got, want)
				}
				return nil
			})
			d.awaitLog("default/client", failing, `"source":"upstream"`)
			d.awaitLog("shop/excluded", failing, `"source":"bypass"`, `"seconds":0.`)
			if successes > 0 {
				d.awaitLog("default/client", cachedName, `"source":"kernel"`)
			}
			if dropped := d.metric("dnsguard_query_log_dropped_total"); dropped > 0 {
				t.Errorf("%v records were dropped", dropped)
			}
		})
	}
}

// The budget is 1.5 million series at 5,000 nodes.
func TestMetricsFitSeriesBudget(t *testing.T) {
	t.Parallel()
	const workloads, budget = 30, 300
	// rare is left for label values that this test does not cause: further rcodes, and reasons
	// for upstream failures.
	const rare = 15
	n := newCoreDNSNode(t, testbed.KubeadmCorefile+deadDomain)
	var pods []*testbed.Pod
	for i := range workloads {
		pods = append(pods, n.addDeploymentPod(fmt.Sprintf("shop/app%d-7d4b9-x2x9k", i)))
	}
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	for _, from := range append(pods, &testbed.Pod{Namespace: n.Node.Namespace}) {
		load := testbed.Load{Server: clusterIP4, Rate: 100, Queries: 3, Names: []string{cachedName, "missing.example.org.", "a.broken.test."}}
		load.Timeout = clientTimeout
		_, err := load.Run(t.Context(), from.Namespace)
		must(t, err)
	}
	await(t, "failures of every workload", func() bool {
		return d.metric("dnsguard_workload_responses_total", `namespace="shop"`, "SERVFAIL") >= workloads
	})
	page, series := d.get("/metrics"), 0
	for line := range strings.Lines(page) {
		if !strings.HasPrefix(line, "#") {
			series++
		}
	}
	t.Logf("%d series", series)
	if series+rare > budget {
		t.Errorf("%d series and %d rare ones exceed the budget of %d:\n%s", series, rare, budget, page)
	}
	for _, want := range []string{"dnsguard_guard_deleted_total", "process_cpu_seconds_total", fmt.Sprintf("upstream=%q", clusterIP6)} {
		if !strings.Contains(page, want) {
			t.Errorf("the metrics lack %s", want)
		}
	}
}

// Observe mode leaves the node and its traffic as they are, and top shows what the client saw.
func TestObserve(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		pod := n.addDeploymentPod(cartPod)
		source := fmt.Sprint("ip saddr ", pod.IP4)
		if f.clusterIP.Addr().Is6() {
			source = fmt.Sprint("ip6 saddr ", pod.IP6)
		}
		sent, arrived := countUDP(t, pod.Namespace, "output", "udp dport 53"), countUDP(t, n.Node.Namespace, "prerouting", source+" udp dport 53")
		node := func() string {
			return nft(t, n.Node.Namespace, "", "--stateless", "list", "ruleset") + n.run("ip", "-brief", "link") + n.run("ip", "route", "show", "table", "all")
		}
		await(t, "the kernel to add the new veth's link-local route", func() bool {
			return !n.IPv6 || strings.Contains(n.run("ip", "-6", "route", "show", "table", "local", "dev", pod.HostLink()), "local fe80:")
		})
		before := node()
		d := n.start("a", observeMode, "listen: []")
		defer d.stop()
		if diff := cmp.Diff(before, node()); diff != "" {
			t.Errorf("the node has changed:\n%s", diff)
		}
		lookup := func(name, want string, options ...string) {
			t.Helper()
			if got := n.getaddrinfo(testbed.Glibc, pod.Namespace, f.clusterIP, name, options...); got != want {
				t.Errorf("%s = %q, want %q", name, got, want)
			}
		}

		for range 2 {
			lookup("api.example.com", "192.0.2.2")
		}
		d.awaitDiagnosis(exitOK, "DNS on this node is fine: dnsguard is only observing")
		// Three search domains come first, each for A and AAAA.
		if w := d.topWorkload(); w.Queries != 16 || w.SearchSteps != 12 || w.Latency.Count() < 14 || w.Hits != 0 {
			t.Errorf("top after two lookups: %+v", w)
		}

		must(t, n.external.Server.SetFaults(testbed.Faults{Delay: time.Second}))
		lookup("a.uncached.example.com.", "192.0.2.5")
		lookup("b.uncached.example.com.", "192.0.2.5")
		d.awaitDiagnosis(exitFailure, "shop/cart gets slow responses for names under example.com")
		if w := d.topWorkload(); w.P99 < 1 {
			t.Errorf("top behind a slow forwarder: %+v", w)
		}

		must(t, errors.Join(n.dns[0].Hang(), n.dns[1].Hang()))
		lookup("api.example.com.", "EAI_AGAIN", "timeout:1", "attempts:1") // a cache would answer
		await(t, "the unanswered queries in top", func() bool {
			time.Sleep(500 * time.Millisecond)
			return d.topWorkload().Unanswered == 2
		})
		await(t, "the outage in the metrics", func() bool { return d.metric("dnsguard_upstream_up", `transport="udp"`) == 0 })
		if w := d.topWorkload(); w.Queries != sent() || arrived() != sent() {
			t.Errorf("the pod sent %d queries, the node received %d from its address, top shows %d", sent(), arrived(), w.Queries)
		}
		_, top := n.command("top", "--config", d.config)
		t.Log("\n" + top)
		if metrics := d.get("/metrics"); !strings.Contains(metrics, `state="observing"`) || strings.Contains(metrics, "dnsguard_intercept_active") {
			t.Errorf("metrics:\n%s", metrics)
		}
	})
}

// A pod that always has about eight queries in flight must be reported for its losses, and only for
// those.
func TestUnansweredOfBusyPod(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", observeMode, "listen: []")
	defer d.stop()
	for _, pod := range n.dns {
		must(t, pod.Server.SetFaults(testbed.Faults{Delay: 200 * time.Millisecond}))
	}
	unanswered := func() int { return int(d.metric("dnsguard_unanswered_queries_total")) }

	// The load lasts for 12 s, which is longer than it takes to count a loss.
	load := testbed.Load{Server: clusterIP4, Rate: 40, Queries: 480, Sockets: 4, Names: []string{cachedName}}
	result, err := load.Run(t.Context(), n.pod.Namespace)
	must(t, err)
	late := result.Lost // 0 unless the host stalls
	if got := unanswered(); got > late {
		t.Fatalf("%d queries are reported as unanswered, but the pod lost %d", got, late)
	}

	var running sync.WaitGroup
	defer running.Wait()
	ctx, stopLoad := context.WithCancel(t.Context())
	defer stopLoad()
	load.Queries *= 20
	running.Go(func() { _, _ = load.Run(ctx, n.pod.Namespace) }) // it ends with the context's error

	const dropped = 10
	nft(t, n.Node.Namespace, `table inet lossy { chain forward {
		type filter hook forward priority 0; udp dport 53 udp length > 100 drop
	}; }`)
	for range dropped {
		n.sendFrom(n.pod, n.pod.IP4, strings.Repeat("long.", 20))
	}
	await(t, "losses to be counted while the pod is busy", func() bool { return unanswered() > 0 })
	stopLoad()
	await(t, "all losses to be counted", func() bool { return unanswered() >= dropped })
	if _, out := n.command("status", "--config", d.config); !strings.Contains(out, "default/client is losing queries") {
		t.Errorf("status:\n%s", out)
	}
}

// CoreDNS hangs, and then answers its backlog. Those late responses must not hide later losses.
func TestUnansweredAfterBacklog(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.start("a", observeMode, "listen: []")
	defer d.stop()
	send := func(queries int) {
		for range queries {
			n.sendFrom(n.pod, n.pod.IP4, cartService)
		}
	}
	awaitOutcomes := func(want outcomes) {
		t.Helper()
		awaitNoError(t, func() error {
			if got := d.outcomes("dnsguard_"); got != want {
				return fmt.Errorf("counted %+v, want %+v", got, want)
			}
			return nil
		})
	}

	const backlog, dropped = 50, 40
	must(t, errors.Join(n.dns[0].Hang(), n.dns[1].Hang()))
	send(backlog)
	awaitOutcomes(outcomes{Unanswered: backlog})
	must(t, errors.Join(n.dns[0].Resume(), n.dns[1].Resume()))
	awaitOutcomes(outcomes{NoError: backlog, Unanswered: backlog})

	n.denyEgress(n.pod.IP4)
	send(dropped)
	awaitOutcomes(outcomes{NoError: backlog, Unanswered: backlog + dropped})
}

// Observing does not depend on the node's own access to kube-dns, so that must not stop a rollout.
func TestObserveOnBlockedNode(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.admitOnlyPods()
	d := n.start("a", observeMode, "listen: []")
	defer d.stop()
	d.awaitWarning("this node gets no response from")
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
	if w := d.topWorkload(); w.Bypassed != 1 {
		t.Errorf("top: %+v", w)
	}
}

// Observe mode and the guard alone do not watch all Services, and their commands work without that
// watch.
func TestCommandsWithoutServiceWatch(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"observe", "none"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, testbed.KubeadmCorefile)
			n.API.Forbid("/api/v1/services") // a request would raise a warning
			d := n.start("a", "intercept: {mode: "+mode+"}", "listen: []")
			defer d.stop()
			for name, want := range map[string]string{serviceName("cart"): "NOERROR", serviceName("missing"): "NXDOMAIN"} {
				if _, out := n.command("explain", "--config", d.config, name); !strings.Contains(out, want) {
					t.Errorf("explain %s lacks %s:\n%s", name, want, out)
				}
			}
			code, out := n.command("status", "--config", d.config)
			if code != exitOK || strings.Contains(out, "cannot watch Services") {
				t.Errorf("status (exit %d): %s", code, out)
			}
		})
	}
}

// Pods that use the link-local address keep DNS, also if the address is dropped from listen.
func TestObserveKeepsLinkLocal(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	check := func(when string) {
		t.Helper()
		if diff := cmp.Diff([]string{"table inet dnsguard-fail-open"}, n.leftovers()); diff != "" {
			t.Errorf("%s:\n%s", when, diff)
		}
		for _, server := range n.servers() {
			if must(t, n.query(n.pod.Namespace, "tcp", server, cachedName)); n.intercepted(n.pod, server) {
				t.Errorf("%s: a query to %v did not reach kube-dns", when, server)
			}
		}
	}
	n.start("a", intercepting(n)...).kill()
	d := n.start("a", append(intercepting(n), observeMode)...)
	check("after a crash in another mode")
	if w := d.topWorkload(); w.Queries != uint64(len(n.servers())) {
		t.Errorf("top: %+v", w)
	}
	d.stop()
	defer n.start("a", observeMode, "listen: []").stop()
	check("without listen")
}

func TestObserveDeletesNoFlow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", observeMode, "listen: []", "guard: {dryRun: false}")
	defer d.stop()
	c := n.pinnedClients()
	must(t, n.dns[0].Kill())
	n.setEndpoints(n.dns[1])
	d.awaitDiagnosis(exitFailure, "Queries from default/client go to a removed DNS pod (dns-a)")
	var endpoints []netip.Addr
	for _, p := range c.at(n.dns[0]) {
		f, _, err := n.Node.FlowOf(p.Local, clusterIP4)
		must(t, err)
		endpoints = append(endpoints, f.Endpoint.Addr())
	}
	if !slices.Equal(slices.Compact(endpoints), []netip.Addr{n.dns[0].IP4}) {
		t.Errorf("the pinned flows now lead to %v", endpoints)
	}
}
