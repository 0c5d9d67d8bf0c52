package node

import (
	"fmt"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// misses returns a stream of queries from n.pod for unique names under zone.
func (n *node) misses(server netip.AddrPort, zone string, rate, queries int) *stream {
	return &stream{name: zone, ns: n.pod.Namespace, load: testbed.Load{
		Server: server, Rate: rate, Queries: queries, Sockets: 4, Names: []string{zone}, Unique: true, Timeout: answerTime,
	}}
}

// One of two DNS pods returns SERVFAIL for everything. No lookup fails, and the status names that pod.
func TestUpstreamFailingPod(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	must(t, n.dns[0].Server.SetFaults(testbed.Faults{Rcode: dns.RcodeServerFailure}))
	d := n.start("a", "search: {lookahead: false}")
	defer d.stop()
	if failed := drive(t, []*stream{
		n.misses(listen4, "uncached.svc.cluster.local.", 50, 200), n.misses(listen4, "uncached.example.com.", 50, 200),
	})(); failed > 0 {
		t.Errorf("%d lookups failed", failed)
	}
	if _, out := n.command("status", "--control", d.control); !strings.Contains(out, "DNS pod dns-a returned SERVFAIL") || strings.Contains(out, "DNS pod dns-b") {
		t.Errorf("the status should blame only dns-a:\n%s", out)
	}
}

// One of two CoreDNS pods hangs but is still an endpoint, while a neighbour exhausts its own retry
// budget on names that fail.
func TestUpstreamUnresponsivePod(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile+"\nbroken.test:53 {\n errors\n}\n")
		neighbour := n.misses(clusterIP4, "broken.test.", 20, 100)
		neighbour.ns = n.addPod("shop/batch").Namespace
		if guarded {
			d := n.start("a", intercepting(n)...)
			defer d.stop()
			defer func() {
				if d.metric("dnsguard_upstream_budget_exhausted_total", "retry") == 0 {
					t.Error("the neighbour did not exhaust its budget")
				}
			}()
		}
		must(t, n.dns[0].Hang())
		victim := n.misses(clusterIP4, "uncached.example.com.", 60, 300)
		victim.load.Sockets = 0 // a new one for each query, like libc
		drive(t, []*stream{neighbour, victim})()
		if failed := victim.result.Failed(); guarded != (failed == 0) {
			t.Errorf("%d of 300 lookups failed", failed)
		}
	})
}

// A resolver behind CoreDNS takes 0.9 s. It gets each client's query, which is reinjected early, and
// dnsguard's with at most 10 % of retries.
func TestUpstreamSlowResolver(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	must(t, n.external.Server.SetFaults(testbed.Faults{Delay: 900 * time.Millisecond}))
	const lookups = 100
	before, _ := n.external.Server.Total()
	failed := drive(t, []*stream{n.misses(clusterIP4, "uncached.example.com.", 10, lookups)})()
	udp, tcp := n.external.Server.Total()
	t.Logf("the resolver received %d UDP and %d TCP queries for %d lookups", udp-before, tcp, lookups)
	if failed > 0 || udp-before+tcp > lookups+lookups*11/10 {
		t.Errorf("%d lookups failed; want none, and at most %d queries", failed, lookups+lookups*11/10)
	}
}

// Cluster names reach CoreDNS over one persistent TCP connection, which moves on when its endpoint
// terminates. Names that CoreDNS forwards use the client's transport.
func TestUpstreamConnection(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.update(func(c *cluster) { c.services["pay/alias"] = testbed.ServiceSpec{ExternalName: "api.example.com"} })
	n.setEndpoints(n.dns[0])
	d := n.start("a", "search: {lookahead: false}")
	defer d.stop()
	// received queries a name and returns the first query for it that reached the pod.
	received := func(pod *testbed.DNSPod, network, name string) (testbed.CapturedQuery, bool) {
		n.reply(network, listen4, name, dns.TypeA)
		queries, err := pod.CoreDNS.Queries()
		must(t, err)
		for _, q := range queries {
			if q.Name == name {
				return q, true
			}
		}
		return testbed.CapturedQuery{}, false
	}
	for name, network := range map[string]string{"alias.pay.svc.cluster.local.": "udp", "v4only.example.com.": "udp", "a.uncached.example.com.": "tcp"} {
		if q, ok := received(n.dns[0], network, name); !ok || q.TCP != (network == "tcp") {
			t.Errorf("%s did not arrive over %s", name, network)
		}
	}
	for i, pod := range n.dns {
		if n.setEndpoints(pod); i > 0 {
			must(t, n.dns[0].CoreDNS.Signal(syscall.SIGTERM))
		}
		await(t, "20 consecutive queries to reach "+pod.Name+" on one connection", func() bool {
			conns := map[netip.AddrPort]bool{}
			for range 20 {
				q, _ := received(pod, "udp", fmt.Sprintf("n%d.pay.svc.cluster.local.", time.Now().UnixNano()))
				if conns[q.Client] = true; !q.TCP {
					return false
				}
			}
			return len(conns) == 1
		})
		if held := connectionsAt(t, pod.Pod); held != 1 {
			t.Errorf("%s has %d connections, want 1", pod.Name, held)
		}
	}
}

// connectionsAt returns the number of established TCP connections to port 53 of a pod.
func connectionsAt(t *testing.T, pod *testbed.Pod) int {
	t.Helper()
	out, err := pod.Run(t.Context(), "", "ss", "-Htn", "state", "established", "sport", "=", ":53")
	must(t, err)
	return strings.Count(out, "\n")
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
	d.reconfigure()
	await(t, "the warning to clear", func() bool { return !strings.Contains(d.get("/readyz"), "corp.test") })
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
