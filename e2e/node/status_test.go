//go:build linux && system

package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/admin/status"
)

const (
	cartPod     = "shop/cart-7d4b9-x2x9k"
	cartService = "cart.default.svc.cluster.local."
	deadDomain  = "broken.test:53 {\n    forward . 127.0.0.1:9\n}\n" // a server block
	statusFine  = "DNS on this node is fine."
)

// addDeploymentPod adds a pod named NAMESPACE/DEPLOYMENT-HASH-SUFFIX.
func (n *node) addDeploymentPod(name string) *testbed.Pod {
	parts := strings.Split(filepath.Base(name), "-")
	return n.addPod(name, fmt.Sprintf("labels: {pod-template-hash: %q}", parts[1]),
		fmt.Sprintf("ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: %s-%s, uid: u, controller: true}]", parts[0], parts[1]))
}

func (d *daemon) status() (s status.Status) {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), eventually)
	defer cancel()
	must(d.t, admin.GetJSON(ctx, d.control, "/statusz", &s))
	return s
}

// awaitDiagnosis waits until dnsguard status exits with code and the text of its first finding
// starts with want. It returns the findings.
func (d *daemon) awaitDiagnosis(code int, want string) (findings string) {
	d.t.Helper()
	got, first := 0, regexp.MustCompile(`^(\w+: )?`+regexp.QuoteMeta(want))
	defer func() { d.t.Logf("status (exit %d): %s", got, findings) }()
	await(d.t, want, func() bool {
		got, findings = d.n.command("status", "--config", d.config)
		findings, _, _ = strings.Cut(findings, "\n\n")
		return got == code && first.MatchString(findings)
	})
	return findings
}

// awaitProbed waits until every DNS pod has answered one of the guard's probes.
func (d *daemon) awaitProbed() {
	d.t.Helper()
	await(d.t, "the guard's first probes", func() bool {
		return !slices.ContainsFunc(d.status().DNSPods, func(p status.DNSPod) bool { return !p.Answered })
	})
}

// outcomes counts queries by what the client received.
type outcomes struct{ NoError, NXDomain, Errors, Unanswered float64 }

func (o outcomes) within2Percent(want outcomes) bool {
	return cmp.Diff(o, want, cmp.Comparer(func(a, b float64) bool { return math.Abs(a-b) <= 0.02*min(a, b) })) == ""
}

// outcomes reads the node's or a workload's metrics.
func (d *daemon) outcomes(prefix string, labels ...string) (o outcomes) {
	o.Unanswered = d.metric(prefix+"unanswered_queries_total", labels...)
	o.NoError = d.metric(prefix+"responses_total", append(labels, "NOERROR")...)
	o.NXDomain = d.metric(prefix+"responses_total", append(labels, "NXDOMAIN")...)
	o.Errors = d.metric(prefix+"responses_total", labels...) - o.NoError - o.NXDomain
	return o
}

// TestNodeIncidentReports runs incidents against CoreDNS. The metrics and dnsguard top must match
// the client's own counts, and the first line of dnsguard status must name the problem.
func TestNodeIncidentReports(t *testing.T) {
	t.Parallel()
	mixed := testbed.Load{Rate: 100, Queries: 150, Names: []string{cartService, "a.uncached.example.com.", cartService}}
	external := testbed.Load{Rate: 100, Queries: 200, Names: []string{cartService, "api.example.com.", "example.org.", "example.net."}}
	// The watch has a stale answer for a Service, so in a cut-off its queries would be slow until dnsguard notices.
	withoutStale := testbed.Load{Rate: 100, Queries: 150, Names: []string{"api.example.com.", "a.uncached.example.com."}}
	missing := make([]string, 100)
	for i := range missing {
		missing[i] = fmt.Sprintf("host%d.example.org.", i)
	}
	killForwarder := func(d *daemon, _ *testbed.Pod) { must(d.t, d.n.external.Server.Close()) }
	switchOff := func(d *daemon, _ *testbed.Pod) {
		d.n.update(func(c *cluster) { c.annotations = `dnsguard.io/intercept: "false"` })
		await(d.t, "interception to stop", func() bool { return d.metric("dnsguard_intercept_active") == 0 })
	}
	hangAll := func(d *daemon, _ *testbed.Pod) { must(d.t, errors.Join(d.n.dns[0].Hang(), d.n.dns[1].Hang())) }
	type faults = []func(*daemon, *testbed.Pod)
	// Starting all nodes at once can starve CoreDNS until it responds after the clients have given up.
	slots := make(chan struct{}, 3)
	var running sync.WaitGroup
	defer running.Wait()
	for _, tt := range []struct {
		name   string
		faults faults
		load   testbed.Load
		source string // must have responses
		code   int
		want   string
	}{
		{"healthy", nil, mixed, "kernel", exitOK, statusFine},
		{"TCP", nil, testbed.Load{TCP: true, Sockets: 2, Rate: 100, Queries: 150, Names: mixed.Names}, "cache", exitOK, statusFine},
		{"dead forwarder", faults{killForwarder}, external, "upstream", exitFailure, "shop/cart cannot resolve names under example.com, example.net, example.org: "},
		{
			"dead domain", nil,
			testbed.Load{Rate: 100, Queries: 150, Names: []string{cachedName, "a.broken.test.", "b.broken.test."}},
			"upstream", exitFailure, "shop/cart cannot resolve names under broken.test: ",
		},
		{
			"NXDOMAIN flood", nil,
			testbed.Load{Rate: 500, Queries: 1500, Sockets: 8, Names: missing},
			"upstream", exitOK, "shop/cart gets many NXDOMAIN responses",
		},
		{"one DNS pod hangs", faults{func(d *daemon, _ *testbed.Pod) { must(d.t, d.n.dns[0].Hang()) }}, mixed, "upstream", exitFailure, "This node cannot reach DNS pod dns-a"},
		{
			"outage",
			faults{hangAll},
			testbed.Load{Rate: 50, Queries: 150, Names: []string{cartService, "soon.example.com.", "a.uncached.example.com."}},
			"stale", exitFailure, "This node cannot reach any DNS pod",
		},
		{"outage, new pod", faults{hangAll}, mixed, "", exitFailure, "This node cannot reach any DNS pod"},
		{"node cut off", faults{func(d *daemon, _ *testbed.Pod) {
			nft(d.t, d.n.Node.Namespace, "table inet cut { chain in { type filter hook input priority 0; th sport 53 drop; }; }")
		}}, withoutStale, "bypass", exitOK, "kube-dns answers pods but not this node"},
		{"policy", faults{func(d *daemon, pod *testbed.Pod) {
			nft(d.t, d.n.Node.Namespace, fmt.Sprintf(`table inet np { chain forward { type filter hook forward priority 0; ip saddr %v drop; meta nfproto ipv6 udp dport 53 drop; }; }`, pod.IP4))
		}}, mixed, "", exitFailure, "shop/cart cannot reach kube-dns: "},
		{"switched off", faults{switchOff}, mixed, "bypass", exitOK, "dnsguard is not intercepting"},
		{"switched off, dead forwarder", faults{switchOff, killForwarder}, external, "bypass", exitFailure, "shop/cart cannot resolve names under example.com, example.net, example.org: "},
	} {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			t.Run(tt.name, func(t *testing.T) {
				n := newCoreDNSNode(t, deadDomain+testbed.KubeadmCorefile)
				pod := n.addDeploymentPod(cartPod)
				d := n.start("a", append(intercepting(n), "metrics: {detailed: true}")...)
				defer d.stop()
				d.awaitProbed()
				var client outcomes
				if tt.source == "stale" { // fill the cache first
					n.observeLoad(pod, tt.load, &client)
				}
				for _, inject := range tt.faults {
					inject(d, pod)
				}
				n.observeLoad(pod, tt.load, &client)
				d.checkCounts(client)
				if tt.source != "" && d.metric("dnsguard_responses_total", tt.source) == 0 {
					t.Errorf("no responses with the source %s", tt.source)
				}
				if findings := d.awaitDiagnosis(tt.code, tt.want); strings.Contains(findings, "network policy") != (tt.name == "policy") {
					t.Error("a policy must be suggested if and only if there is one")
				}
			})
		})
	}
}

// observeLoad runs the load once per IP family, concurrently, and adds what the client saw to o.
func (n *node) observeLoad(pod *testbed.Pod, load testbed.Load, o *outcomes) {
	servers := [2]netip.AddrPort{clusterIP4, clusterIP4}
	if n.IPv6 {
		servers[1] = clusterIP6
	}
	var results [2]*testbed.LoadResult
	var errs [2]error
	var running sync.WaitGroup
	for i, server := range servers {
		l := load
		l.Server, l.Timeout = server, 7*time.Second // longer than CoreDNS or dnsguard take to give up
		running.Go(func() { results[i], errs[i] = l.Run(n.t.Context(), pod.Namespace) })
	}
	running.Wait()
	must(n.t, errors.Join(errs[:]...))
	for _, r := range results {
		o.NoError += float64(r.Answered + r.Wrong)
		o.NXDomain += float64(r.Rcodes[dns.RcodeNameError])
		o.Errors += float64(r.Rcodes[dns.RcodeServerFailure] + r.Rcodes[dns.RcodeRefused])
		o.Unanswered += float64(r.Lost)
	}
}

// checkCounts compares what shop/cart saw with the node's metrics, the workload's, and dnsguard top.
func (d *daemon) checkCounts(client outcomes) {
	d.t.Helper()
	var metrics outcomes
	defer func() { d.t.Logf("client %+v, dnsguard %+v", client, metrics) }()
	await(d.t, "the metrics to match the client", func() bool {
		time.Sleep(250 * time.Millisecond) // unanswered queries take seconds to appear
		metrics = d.outcomes("dnsguard_")
		return metrics.within2Percent(client)
	})
	if got := d.outcomes("dnsguard_workload_", `namespace="shop"`, `workload="cart"`); !got.within2Percent(client) {
		d.t.Errorf("workload metrics: %+v", got)
	}
	w := d.topWorkload()
	got := outcomes{float64(w.Queries - w.NXDomain - w.Failures()), float64(w.NXDomain), float64(w.Errors), float64(w.Unanswered)}
	if w.ID() != "shop/cart" || !got.within2Percent(client) {
		d.t.Errorf("top: %s %+v", w.ID(), got)
	}
}

func (d *daemon) topWorkload() *status.Workload {
	d.t.Helper()
	var rows []status.Workload
	_, out := d.n.command("top", "--config", d.config, "-o", "json")
	if err := json.Unmarshal([]byte(out), &rows); err != nil || len(rows) == 0 {
		d.t.Fatalf("top: %v: %s", err, out)
	}
	return &rows[0]
}

// The NXDOMAIN responses of successful searches are normal. Those for a misspelt Service are
// reported, although the kernel answers all but the first two.
func TestNodeMisspeltService(t *testing.T) {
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

func TestNodeHostWorkload(t *testing.T) {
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
func TestNodeLog(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	all, failures := new(logBuffer), new(logBuffer)
	logs := []*testbed.Process{
		n.program(all, "log", "--config", d.config, "--pod", "default/client", "--name", "EXAMPLE.com"),
		n.program(failures, "log", "--config", d.config, "--failed", "-o", "json"),
	}
	await(t, "a kernel hit and a failure in the logs", func() bool {
		must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
		_ = n.query(n.pod.Namespace, "udp", clusterIP4, "refused.invalid.")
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
	if hits := d.metric("dnsguard_responses_total", `source="kernel"`) - before; hits != queries-2 {
		t.Errorf("%v kernel hits while observed, want %d", hits, queries-2)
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
	n := newCoreDNSNode(t, deadDomain+testbed.KubeadmCorefile)
	excluded := n.addPod("shop/excluded", `annotations: {dnsguard.io/intercept: "false"}`)
	d := n.start("a", append(intercepting(n), "log: {format: json, queries: failures}")...)

	// More than the datapath would sample.
	const queries = 20
	send := func(name string) {
		for _, pod := range slices.Repeat([]*testbed.Pod{n.pod, excluded}, queries) {
			_ = n.query(pod.Namespace, "udp", clusterIP4, name)
		}
	}
	expect := func(name string, want map[string]int) {
		t.Helper()
		var got map[string]int
		defer func() { t.Logf("records for %s: %v", name, got) }()
		await(t, "the records", func() bool {
			got = map[string]int{}
			for line := range strings.Lines(d.log.String()) {
				if l := new(status.Lookup); json.Unmarshal([]byte(line), l) == nil && l.Name == name && l.Pod != "default/warmer" {
					got[fmt.Sprint(l.Pod, " ", l.Rcode, " ", l.Source)]++
				}
			}
			return maps.Equal(got, want)
		})
	}
	d.get("/top") // passes the setting to the datapath without waiting for the next poll
	send(cachedName)
	send("a.broken.test.")
	expect("a.broken.test.", map[string]int{"default/client SERVFAIL upstream": queries, "shop/excluded SERVFAIL bypass": queries})
	expect(cachedName, map[string]int{})

	d.stop()
	d = n.startIf(true, "log: {format: json, queries: all}")
	d.get("/top")
	warmer := n.addPod("default/warmer")
	d.awaitKernelHit(func() { must(t, n.query(warmer.Namespace, "udp", clusterIP4, cachedName)) })
	d.awaitKernelHit(func() { must(t, n.query(n.pod.Namespace, "udp", clusterIP4, "api.example.com.")) })
	send(cachedName)
	expect(cachedName, map[string]int{"default/client NOERROR kernel": queries, "shop/excluded NOERROR bypass": queries})
	t.Log(d.logged(`"source":"bypass"`))
	if d.logged(`"source":"bypass"`, `"seconds":0.`) == "" || d.metric("dnsguard_query_log_dropped_total") != 0 {
		t.Error("bypassed queries have no latency, or records were dropped")
	}
}
