//go:build linux

package node

import (
	"context"
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/admin/status"
)

// status returns what dnsguard status would print. It makes the daemon probe the DNS pods.
func (d *daemon) status() (s status.Status) {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), eventually)
	defer cancel()
	must(d.t, admin.GetJSON(ctx, d.controlSocket, "/statusz", &s))
	return s
}

var slowWorkload = regexp.MustCompile(`.* \[workload-slow\]\n`)

// awaitDiagnosis waits until dnsguard status exits with code and the text of its first finding
// starts with want. It returns the findings.
func (d *daemon) awaitDiagnosis(code int, want string) (findings string) {
	d.t.Helper()
	var got int
	first := regexp.MustCompile(`^(\w+: )?` + regexp.QuoteMeta(want))
	defer func() { d.t.Logf("status (exit %d): %s", got, findings) }()
	await(d.t, want, func() bool {
		got, findings = d.n.command("status", "--config", d.config)
		findings, _, _ = strings.Cut(findings, "\n\n")
		if !realTime && !strings.Contains(want, "slow responses") && slowWorkload.MatchString(findings) {
			// A slow host causes this finding, which lasts for a minute and decides the exit code.
			findings = slowWorkload.ReplaceAllString(findings, "")
			if strings.HasPrefix(findings, "Runbook:") {
				return strings.HasPrefix(want, "DNS on this node is fine")
			}
			return first.MatchString(findings)
		}
		return got == code && first.MatchString(findings)
	})
	return findings
}

// awaitProbed waits until every DNS pod has answered one of the guard's probes.
func (d *daemon) awaitProbed() {
	d.t.Helper()
	await(d.t, "the guard's first probes", func() bool {
		pods := d.status().DNSPods
		return len(pods) > 0 && !slices.ContainsFunc(pods, func(p status.DNSPod) bool { return !p.Answered })
	})
}

// awaitEndpoints waits until the daemon's watch shows a number of serving DNS pods.
func (d *daemon) awaitEndpoints(serving int) {
	d.t.Helper()
	await(d.t, "the watch to show the endpoints", func() bool { return len(d.status().DNSPods) == serving })
}

// outcomes counts queries by what the client received.
type outcomes struct{ NoError, NXDomain, Errors, Unanswered float64 }

// outcomes reads the node's or a workload's metrics.
func (d *daemon) outcomes(prefix string, labels ...string) (o outcomes) {
	o.Unanswered = d.metric(prefix+"unanswered_queries_total", labels...)
	o.NoError = d.metric(prefix+"responses_total", append(labels, "NOERROR")...)
	o.NXDomain = d.metric(prefix+"responses_total", append(labels, "NXDOMAIN")...)
	o.Errors = d.metric(prefix+"responses_total", labels...) - o.NoError - o.NXDomain
	return o
}

// topWorkload returns the first row of dnsguard top.
func (d *daemon) topWorkload() *status.Workload {
	d.t.Helper()
	var rows []status.Workload
	_, out := d.n.command("top", "--config", d.config, "-o", "json")
	if err := json.Unmarshal([]byte(out), &rows); err != nil || len(rows) == 0 {
		d.t.Fatalf("top: %v: %s", err, out)
	}
	return &rows[0]
}

// clients returns how many pairs of a pod and an IP family have an access verdict.
func (d *daemon) clients(verdict string) int {
	return int(d.metric("dnsguard_intercept_clients", verdict))
}

// diagnosis is a situation, and what dnsguard status must report about it.
type diagnosis struct {
	name     string
	run      func(n *node, pod *testbed.Pod)
	code     int
	text     string   // how the first finding starts
	findings []string // all of them, but for those in optional
	optional []string
	without  []string // texts of other causes with the same code
}

// testDiagnoses runs a subtest for each case. It checks all findings, because a wrong one beside
// the right one misleads too.
func testDiagnoses(t *testing.T, cases []diagnosis) {
	for _, tt := range cases {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, deadDomain+testbed.KubeadmCorefile)
			pod := n.addDeploymentPod(cartPod)
			d := n.start("a", intercepting(n)...)
			defer d.stop()
			d.awaitProbed()
			tt.run(n, pod)
			tt.checkFindings(t, d.awaitDiagnosis(tt.code, tt.text))
		})
	}
}

// findingLine captures the severity and the code of a finding.
var findingLine = regexp.MustCompile(`(?m)^(\w+): .* \[([a-z-]+)\]$`)

// checkFindings checks the findings that dnsguard status has printed.
func (d diagnosis) checkFindings(t *testing.T, text string) {
	var got []string
	for _, m := range findingLine.FindAllStringSubmatch(text, -1) {
		severity := m[1]
		code := m[2]
		if !slices.Contains(d.optional, code) {
			got = append(got, severity+" "+code)
		}
	}
	if diff := cmp.Diff(d.findings, slices.Compact(got)); diff != "" {
		t.Errorf("findings (-want +got):\n%s", diff)
	}

	for _, other := range d.without {
		if strings.Contains(text, other) {
			t.Errorf("status also reports %q", other)
		}
	}
	blamesCoreDNS := len(d.optional) > 0 && strings.Contains(text, "check CoreDNS")
	if blamesCoreDNS || strings.Contains(text, "delete") {
		t.Error("the advice is a guess")
	}
}

// keepLookingUp resolves the names with glibc, repeatedly and for longer than a burst.
func (n *node) keepLookingUp(pod *testbed.Pod, names ...string) {
	for range 4 {
		var running sync.WaitGroup
		for _, name := range names {
			running.Go(func() { n.getaddrinfo(testbed.Glibc, pod.Namespace, clusterIP4, name, "timeout:2") })
		}
		running.Wait()
		time.Sleep(500 * time.Millisecond)
	}
}

// stopProxy replaces the first DNS pod while kube-proxy keeps its old rules, and returns after lag.
func (n *node) stopProxy(lag time.Duration) {
	next := n.addCoreDNS("dns-c")
	n.Node.Proxy.Hold()
	must(n.t, n.dns[0].Kill())
	n.setEndpoints(n.dns[1], next)
	time.Sleep(lag)
}
