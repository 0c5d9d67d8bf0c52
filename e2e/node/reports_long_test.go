//go:build linux && long

package node

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/finding"
)

func (o outcomes) within2Percent(want outcomes) bool {
	return cmp.Diff(o, want, cmp.Comparer(func(a, b float64) bool { return math.Abs(a-b) <= 0.02*min(a, b) })) == ""
}

// TestReportsMatchIncidents runs incidents against CoreDNS. The metrics and dnsguard top must match
// the client's own counts, and the first line of dnsguard status must name the problem.
func TestReportsMatchIncidents(t *testing.T) {
	t.Parallel()
	mixed := testbed.Load{Rate: 100, Queries: 150, Names: []string{cartService, "a.uncached.example.com.", cartService}}
	external := testbed.Load{Rate: 100, Queries: 200, Names: []string{cartService, "api.example.com.", "example.org.", "example.net."}}
	// The watch has a stale answer for a Service, so in a cut-off its queries would be slow until
	// dnsguard notices.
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
	// Starting all nodes at once can starve CoreDNS until it responds after the clients have given
	// up.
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
		l.Server = server
		l.Timeout = 7 * time.Second // longer than CoreDNS or dnsguard take to give up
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

// checkCounts compares what shop/cart saw with the node's metrics, the workload's, and dnsguard
// top.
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
	got := outcomes{
		NoError:    float64(w.Queries - w.NXDomain - w.Failures()),
		NXDomain:   float64(w.NXDomain),
		Errors:     float64(w.Errors),
		Unanswered: float64(w.Unanswered),
	}
	if w.ID() != "shop/cart" || !got.within2Percent(client) {
		d.t.Errorf("top: %s %+v", w.ID(), got)
	}
}

// Packet loss makes lookups of a healthy domain slow. Here it has ended when status sends its
// probes, as if all of them had been lucky.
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

// TestTroubleshootingWhileObserving follows the table under "Lookups take 5 s". A lost query also
// makes its retransmission slow, which must not send the reader to the resolver.
func TestTroubleshootingWhileObserving(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile(filepath.Join(root, "docs/guide/troubleshooting.md"))
	must(t, err)
	rows := regexp.MustCompile("(?m)^\\| (`.*?) \\| (.*?) \\|").FindAllStringSubmatch(string(page), -1)
	const loss, resolver = "Packets are lost", "CoreDNS's own resolver is slow"
	causes := regexp.MustCompile(loss + "|" + resolver)
	losePackets := func(n *node) {
		for _, server := range n.dns { // only pods' queries, or status could blame a DNS pod by chance
			nft(n.t, server.Namespace, fmt.Sprintf(`table ip loss { chain in { type filter hook input priority 0;
				ip saddr != %v udp dport 53 numgen inc mod 10 == 0 drop; }; }`, n.Node.IP4))
		}
	}
	resolverFault := func(f testbed.Faults) func(*node) {
		return func(n *node) { must(n.t, n.external.Server.SetFaults(f)) }
	}

	for name, tt := range map[string]struct {
		inject func(*node)
		cause  string
	}{
		"loss":          {losePackets, loss},
		"slow resolver": {resolverFault(testbed.Faults{Delay: time.Second}), resolver},
		"hung resolver": {resolverFault(testbed.Faults{Unresponsive: true}), resolver},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, testbed.KubeadmCorefile)
			pod := n.addDeploymentPod(cartPod)
			d := n.startCache(observeMode)
			await(t, "the pod to be observed", func() bool {
				return n.answers(pod.Namespace, "udp", clusterIP4, cartService) && len(d.status().Workloads) > 0
			})
			tt.inject(n)
			var lookups sync.WaitGroup
			for i := range 20 {
				lookups.Go(func() {
					n.getaddrinfo(testbed.Glibc, pod.Namespace, clusterIP4, fmt.Sprint("n", i, ".uncached.example.com"))
				})
				time.Sleep(200 * time.Millisecond)
			}
			lookups.Wait()

			var findings []finding.Finding
			await(t, "the page to lead to the cause", func() bool {
				findings = d.status().Findings
				reported := func(row []string) bool {
					return slices.ContainsFunc(findings, func(f finding.Finding) bool { return strings.Contains(row[1], "`"+f.Code+"`") })
				}
				if !strings.Contains(fmt.Sprint(findings), "workload-slow") {
					return false
				}
				first := rows[slices.IndexFunc(rows, reported)]
				return slices.Equal(causes.FindAllString(first[2], -1), []string{tt.cause})
			})
			t.Log(findings)
		})
	}
}

// TestDiagnosisOverTime covers the diagnoses that depend on a rate or a duration.
func TestDiagnosisOverTime(t *testing.T) {
	t.Parallel()
	testDiagnoses(t, []diagnosis{
		{
			name: "kube-proxy stopped on a quiet node",
			run:  func(n *node, _ *testbed.Pod) { n.stopProxy(32 * time.Second) }, // until the guard has forgotten the endpoint
			code: exitFailure, text: "New flows go to a removed endpoint (dns-a)",
			findings: []string{"degraded stale-rules"}, optional: []string{"no-queries"},
		},
		{
			name: "rollout with a lagging kube-proxy",
			run: func(n *node, pod *testbed.Pod) {
				n.stopProxy(0)
				for range 2 { // each sends five probes to the Service
					n.command("status", "--control", n.controlSocket("a"))
				}
				must(n.t, n.Node.Proxy.Release())
				n.keepLookingUp(pod, "db.pay")
			},
			code: exitOK, text: "DNS on this node is fine",
		},
		{
			name: "StatefulSet starts",
			run: func(n *node, pod *testbed.Pod) {
				n.update(func(c *cluster) { c.services["shop/zk"] = testbed.ServiceSpec{Hosts: map[string]string{}} })
				for range 3 { // the names of kernel hits are only sampled
					n.keepLookingUp(pod, "zk", "zk-1.zk.shop.svc.cluster.local", "zk-2.zk.shop.svc.cluster.local")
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
	})
}
