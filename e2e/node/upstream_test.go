//go:build linux && system

package node

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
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
	d := n.start("a")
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
				if d.metric("dnsguard_upstream_budget_exhausted_total") == 0 {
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
// dnsguard's. Until its first response it also gets retransmissions, within the pod's budget.
func TestUpstreamSlowResolver(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	must(t, n.external.Server.SetFaults(testbed.Faults{Delay: 900 * time.Millisecond}))
	const lookups, maxQueries = 100, 280
	before, _ := n.external.Server.Total()
	failed := drive(t, []*stream{n.misses(clusterIP4, "uncached.example.com.", 10, lookups)})()
	udp, tcp := n.external.Server.Total()
	t.Logf("the resolver received %d UDP and %d TCP queries for %d lookups", udp-before, tcp, lookups)
	if failed > 0 || udp-before+tcp > maxQueries {
		t.Errorf("%d lookups failed; want none, and at most %d queries", failed, maxQueries)
	}
}

// Cluster names reach CoreDNS over UDP, and the names that it forwards over the client's transport. The
// node keeps one spare connection.
func TestUpstreamTransports(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.update(func(c *cluster) { c.services["pay/alias"] = testbed.ServiceSpec{ExternalName: "api.example.com"} })
	n.setEndpoints(n.dns[0])
	d := n.start("a")
	defer d.stop()
	for _, tt := range []struct {
		name, network string
		wantTCP       bool
	}{
		{"db.pay.svc.cluster.local.", "udp", false},
		{"cart.default.svc.cluster.local.", "tcp", false},
		{"alias.pay.svc.cluster.local.", "tcp", true},
		{"v4only.example.com.", "udp", false},
		{"a.uncached.example.com.", "tcp", true},
	} {
		n.reply(tt.network, listen4, tt.name, dns.TypeA)
		queries, err := n.dns[0].CoreDNS.Queries()
		must(t, err)
		if i := slices.IndexFunc(queries, func(q testbed.CapturedQuery) bool { return q.Name == tt.name }); i < 0 || queries[i].TCP != tt.wantTCP {
			t.Errorf("%s from a %s client: want it to arrive, over TCP: %v", tt.name, tt.network, tt.wantTCP)
		}
	}
	await(t, "one connection to remain", func() bool { return connectionsAt(t, n.dns[0].Pod) == 1 })
}

// A terminating CoreDNS keeps answering but no longer watches Services, so no flow may stay with it.
func TestServiceCreatedDuringLameduck(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, strings.Replace(testbed.KubeadmCorefile, "lameduck 5s", "lameduck 30s", 1))
		old, replacement := n.dns[0], n.dns[1]
		n.setEndpoints(old)
		n.startIf(guarded)
		lookUp := func(name string) string { return n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, name) }
		defer drive(t, []*stream{n.misses(clusterIP4, "uncached.example.com.", 20, 60)})() // keeps sockets in use
		lookUp("new")

		n.setEndpoints(replacement)
		must(t, old.CoreDNS.Signal(syscall.SIGTERM))
		await(t, "the lameduck period", func() bool { return strings.Contains(old.CoreDNS.Log.String(), "lameduck") })
		n.update(func(c *cluster) { c.services["default/new"] = testbed.ServiceSpec{ClusterIPs: []string{"10.96.7.9"}} })
		// A socket may stay with the old pod for 1 s, and its NXDOMAIN is then cached for 1 s.
		t.Logf("resolved after %v", awaitWithin(t, 2500*time.Millisecond, "the new Service", func() bool { return lookUp("new") == "10.96.7.9" }))
	})
}

// Pods send 96 queries a second, and CoreDNS or its resolver accepts 80 packets. CoreDNS repeats a query
// that the resolver has dropped, so only there do dnsguard's retransmissions waste capacity.
func TestPacketLimit(t *testing.T) {
	testenv.Require(t)
	testenv.RequireSpeed(t)
	const pods, rate, seconds = 4, 24, 12
	for where, maxExcess := range map[string]int{"CoreDNS": 0, "resolver": pods * rate * seconds / 5} {
		t.Run(where, func(t *testing.T) {
			t.Parallel()
			var control, guarded int
			t.Run("load", func(t *testing.T) {
				withControl(t, func(t *testing.T, isGuarded bool) {
					n := newCoreDNSNode(t, testbed.KubeadmCorefile)
					n.setEndpoints(n.dns[0])
					var streams []*stream
					for i := range pods {
						load := uncachedLoad(clusterIP4, rate, rate*seconds)
						load.Names = []string{fmt.Sprintf("%d.uncached.example.com.", i)}
						streams = append(streams, streamsOver([]clientPath{{n.addPod(fmt.Sprint("default/busy-", i)).Namespace, "udp"}}, load)...)
					}
					n.startIf(isGuarded)
					limited := map[string]*testbed.DNSPod{"CoreDNS": n.dns[0], "resolver": n.external}[where]
					nft(t, limited.Namespace, "table inet limited { chain input { type filter hook input priority 0; th dport 53 limit rate over 80/second drop; }; }")
					if failed := drive(t, streams)(); isGuarded {
						guarded = failed
					} else {
						control = failed
					}
				})
			})
			if t.Logf("%d queries failed, and %d on the control", guarded, control); guarded > control+maxExcess || control == 0 {
				t.Errorf("want some to fail on the control, and at most %d more with dnsguard", maxExcess)
			}
		})
	}
}

// A lost packet is repaired before the query has to be reinjected, although a neighbour's names are slow.
func TestLostPacketBesideSlowNames(t *testing.T) {
	testenv.RequireSpeed(t)
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	neighbour := n.misses(clusterIP4, "uncached.example.com.", 10, 4)
	neighbour.ns, neighbour.load.Type = n.addPod("shop/batch").Namespace, dns.TypeAAAA
	must(t, n.external.Server.SetFaults(testbed.Faults{DelayAAAA: 900 * time.Millisecond}))
	d := n.startIf(true)
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
	drive(t, []*stream{neighbour})()

	for _, pod := range n.dns { // each drops the name once
		nft(t, pod.Namespace, fmt.Sprintf(`table ip loss { chain input { type filter hook input priority 0
			udp dport 53 @th,160,40 0x04%x numgen inc mod 1000 0 drop; }; }`, "lost")) // the question starts at byte 20
	}
	const early = `reason="early"`
	before, start := d.metric("dnsguard_intercept_bypassed_total", early), time.Now()
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, "lost.uncached.example.com."))
	t.Logf("answered after %v", time.Since(start))
	if before == 0 || d.metric("dnsguard_intercept_bypassed_total", early) > before {
		t.Error("want the neighbour's queries to be reinjected early, and not the one that was lost")
	}
}

// A server after the Service is used only while that is down, and its answers are not cached.
func TestServerAfterTheService(t *testing.T) {
	t.Parallel()
	const refused, known, unknown = "v4only.example.com.", "known.uncached.example.com.", "new.uncached.example.com."
	n := newCoreDNSNode(t, testbed.KubeadmCorefile+refused+":53 {\n template ANY ANY {\n rcode REFUSED\n }\n}\n")
	fallback, err := n.AddDNS(t.Context(), "fallback", testbed.ExternalZone())
	must(t, err)
	n.startIf(true, fmt.Sprintf("upstreams: [{servers: [service, %v]}]", fallback.IP4), "cache: {zones: {example.com: {positive: 1s}}}")
	asked := func(name string) int {
		counts, err := fallback.Counts()
		must(t, err)
		return counts[testbed.Question{Name: name, Type: dns.TypeA}]
	}
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, known))
	for _, network := range []string{"udp", "tcp"} {
		if m := n.reply(network, clusterIP4, refused, dns.TypeA); m.Rcode != dns.RcodeRefused || asked(refused) > 0 {
			t.Errorf("over %s: got %s and %d queries at the fallback, want REFUSED and none", network, dns.RcodeToString[m.Rcode], asked(refused))
		}
	}

	must(t, n.dns[0].Hang())
	must(t, n.dns[1].Hang())
	await(t, "the fallback", func() bool { return n.query(n.pod.Namespace, "udp", clusterIP4, unknown) == nil })
	before := asked(unknown)
	for _, name := range []string{known, unknown} {
		if got := n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, name); got != uncachedAddr {
			t.Errorf("%s = %s, want %s", name, got, uncachedAddr)
		}
	}
	if asked(known) > 0 || asked(unknown) == before {
		t.Errorf("the fallback got %d queries for a stale name and %d for its own answer, want none and some", asked(known), asked(unknown)-before)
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
