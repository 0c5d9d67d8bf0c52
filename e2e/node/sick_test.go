package node

import (
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestNodeSickPod: one of two DNS pods answers every question with SERVFAIL. Clients get
// the answers of the other, and log, metrics and /readyz name the sick one until it is well.
func TestNodeSickPod(t *testing.T) {
	n := newNode(t)
	sick := n.dns[0]
	if err := sick.Server.SetFaults(testbed.Faults{Rcode: dns.RcodeServerFailure}); err != nil {
		t.Fatal(err)
	}
	// The laboratory's DNS refuses names of the world outside, which are asked ahead: errors
	// that nothing mends.
	d := n.start("a", "search: {lookahead: false}")
	defer d.stop()
	const queries = 2200
	load := &stream{name: "one pod sick", ns: n.Node.Namespace, load: testbed.Load{
		Server: loopback53, Rate: 300, Queries: queries, Sockets: 4,
		Names: []string{"uncached.svc.cluster.local."}, Unique: true, Timeout: 2 * time.Second,
	}}
	if lost := drive(t, []*stream{load})(); lost > 0 {
		t.Errorf("%d of %d look-ups failed", lost, queries)
	}
	t.Logf("%v queries to the DNS pods, %v retries, %v denied", d.metric("dnsguard_upstream_queries_total"),
		d.metric("dnsguard_upstream_retries_total"), d.metric("dnsguard_upstream_budget_exhausted_total"))
	if asked, _ := sick.Server.Total(); asked < 5 {
		t.Errorf("the sick pod was asked %d times: the test tests nothing", asked)
	}
	const name = "kube-system/dns-a"
	d.awaitLog("answers with errors what other pods answer", name)
	if body := d.get("/readyz"); !strings.Contains(body, name+" (SERVFAIL) answers with errors what other pods answer") {
		t.Errorf("/readyz: %s", body)
	}
	if v := d.metric("dnsguard_upstream_endpoint_unhealthy", `endpoint="`+name+`"`); v != 1 {
		t.Errorf("dnsguard_upstream_endpoint_unhealthy of %s is %v", name, v)
	}
	if line := d.logged("dns pods", "kube-system/dns-b"); line != "" {
		t.Errorf("the other pod is blamed: %s", line)
	}
}

// TestNodeDeadPod: one of two DNS pods is dead, and nobody knows yet, as after the loss of a
// node. Pods that ask once each for names that are not cached are answered all the same.
func TestNodeDeadPod(t *testing.T) {
	n := newNode(t)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	if !n.intercepted(n.pod, clusterIP4) {
		t.Fatal("queries are not taken")
	}
	dead := n.dns[0]
	if err := dead.Server.SetFaults(testbed.Faults{Unresponsive: true}); err != nil {
		t.Fatal(err)
	}
	const queries = 400
	load := &stream{name: "one pod dead", ns: n.pod.Namespace, load: testbed.Load{
		Server: clusterIP4, Rate: 40, Queries: queries, Sockets: 4,
		Names: []string{"uncached.svc.cluster.local."}, Unique: true, Timeout: 2 * time.Second,
	}}
	lost := drive(t, []*stream{load})()
	t.Logf("%v queries to the DNS pods, %v hedges, %v denied", d.metric("dnsguard_upstream_queries_total"),
		d.metric("dnsguard_upstream_hedges_total"), d.metric("dnsguard_upstream_budget_exhausted_total"))
	if lost > queries/50 {
		t.Errorf("%d of %d look-ups failed", lost, queries)
	}
}
