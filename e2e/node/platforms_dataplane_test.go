//go:build linux && system

package node

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestDetachesBesideCilium checks that dnsguard detaches when Cilium appears and does not attach
// after a restart, despite the override annotation.
func TestDetachesBesideCilium(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.update(func(c *cluster) { c.annotations = `dnsguard.io/skip-safety-checks: "true"` })
	d := n.start("a", intercepting(n)...)
	if n.attachedPrograms() == 0 {
		t.Fatal("no program is attached without Cilium")
	}
	n.run("ip", "link", "add", "cilium_host", "type", "veth", "peer", "name", "cilium_net")
	await(t, "the programs to be detached", func() bool { return n.attachedPrograms() == 0 })
	d.stop()

	d = n.start("a", intercepting(n)...)
	defer d.stop()
	await(t, "a notice that names the key", func() bool { return strings.Contains(d.get("/readyz"), "intercept.ebpfDataplane") })
	if got := n.attachedPrograms(); got != 0 {
		t.Errorf("%d programs are attached", got)
	}
	sent := 0
	for _, server := range n.servers() {
		for _, from := range []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace} {
			for _, network := range []string{"udp", "tcp"} {
				must(t, n.query(from, network, server, cachedName))
				sent++
			}
		}
	}
	if got := n.upstreamQueries(); got != sent {
		t.Errorf("%d of %d queries reached kube-dns", got, sent)
	}
}

// TestDataplaneKeyOff also covers each way of detecting a dataplane.
func TestDataplaneKeyOff(t *testing.T) {
	t.Parallel()
	const experimental = " is experimental; to try it, set intercept.ebpfDataplane: true"
	for iface, tt := range map[string]struct{ key, want string }{
		cilium:     {"auto", "Cilium" + experimental},
		calico:     {"false", "Calico's eBPF dataplane is turned off by intercept.ebpfDataplane: false"},
		"unknown0": {"auto", "an eBPF dataplane" + experimental},
	} {
		t.Run(iface, func(t *testing.T) {
			t.Parallel()
			n := newRemoteDNSNode(t)
			testenv.StartDataplane(t, n.Testbed, testbed.DataplaneConfig{Interface: iface, Translation: testbed.AtSocket, RevealPeer: iface != cilium})
			theirs := n.attachedPrograms()
			d := n.start("a", append(intercepting(n), "intercept: {ebpfDataplane: "+tt.key+"}")...)
			n.expectUncached(n.pod)
			if ours := n.attachedPrograms() - theirs; ours != 0 {
				t.Errorf("dnsguard attached %d programs", ours)
			}
			d.awaitDiagnosis(exitOK, "dnsguard is not intercepting queries on this node: caching under "+tt.want)
			d.stop()

			d = n.startCache(besideDataplane)
			n.awaitServedFromCache(n.pod)
			d.awaitDiagnosis(exitOK, statusFine)
		})
	}
}

// TestCalicoByDefault checks that without the key, only allowed pods are served, and only over
// IPv4.
func TestCalicoByDefault(t *testing.T) {
	t.Parallel()
	for _, translation := range []testbed.Translation{testbed.AtSocket, testbed.InTC} {
		t.Run(translation.String(), func(t *testing.T) {
			t.Parallel()
			model := testbed.DataplaneConfig{
				Interface: calico, Translation: translation, Transport: testbed.VXLAN, RevealPeer: true,
			}
			n, dataplane := newDataplaneNode(t, dataplaneLayout{model, true})
			denied := n.addPod("default/denied")
			must(t, dataplane.SetPolicy(denied, testbed.Policy{Deny: true}))
			d := n.startCache()

			const queries = 20
			forwarded := func(server netip.AddrPort) int {
				before := n.upstreamQueries()
				for range queries {
					must(t, n.query(n.pod.Namespace, "udp", server, cachedName))
				}
				return n.upstreamQueries() - before
			}
			await(t, "answers from the cache", func() bool { return forwarded(clusterIP4) == 0 })
			if n.IPv6 {
				if got := forwarded(clusterIP6); got < queries {
					t.Errorf("%d of %d queries over IPv6 reached kube-dns", got, queries)
				}
			}
			d.awaitDiagnosis(exitOK, statusFine)
			for range 3 {
				if m := n.tryQuery(denied, "udp", clusterIP4, cachedName, dns.TypeA, pollTimeout); m != nil {
					t.Errorf("the denied pod got %v", m)
				}
			}
		})
	}
}

// TestDataplaneAppearsAndRestarts starts with an ordinary node, whose pod has a lease of 30 s.
func TestDataplaneAppearsAndRestarts(t *testing.T) {
	t.Parallel()
	for _, l := range []dataplaneLayout{ciliumWith(testbed.AtSocket, testbed.VXLAN), ciliumWith(testbed.InTC, testbed.Native)} {
		t.Run(l.String(), func(t *testing.T) {
			t.Parallel()
			n := newRemoteDNSNode(t)
			restricted := n.addPod("default/restricted")
			d := n.startCache(besideDataplane)
			for start := time.Now(); time.Since(start) < ciliumLease; time.Sleep(100 * time.Millisecond) {
				n.awaitCached(restricted)
			}

			dataplane := testenv.StartDataplane(t, n.Testbed, l.DataplaneConfig)
			must(t, dataplane.SetPolicy(restricted, testbed.Policy{DNS: &testbed.DNSRule{Allow: "cluster.local"}}))
			await(t, "the listener to be removed", func() bool { return !slices.Contains(n.leftovers(), "interface dnsguard0") })
			check := func(when string, cached bool) {
				t.Helper()
				if cached {
					n.awaitServedFromCache(n.pod)
					n.awaitServedFromCache(n.addPod("default/" + strings.ReplaceAll(when, " ", "-")))
				} else {
					n.expectUncached(n.pod)
				}
				if diff := cmp.Diff(map[string]int{"REFUSED": 10 * len(n.families())}, n.rcodes(restricted, cachedName)); diff != "" {
					t.Errorf("%s, a forbidden name (-want +got):\n%s", when, diff)
				}
				before := n.upstreamQueries()
				if err := n.query(n.pod.Namespace, "tcp", clusterIP4, cachedName); err != nil || n.upstreamQueries() == before {
					t.Errorf("%s, a TCP query did not go to kube-dns: %v", when, err)
				}
			}
			check("after its start", true)
			must(t, dataplane.Restart(false))
			check("after a restart", true)
			must(t, dataplane.Restart(true))
			check("with its programs first", false)
			if line := d.logged("exiting"); line != "" {
				t.Error(line)
			}
		})
	}
}

// TestDataplaneEndpoints checks which of the Service's addresses are intercepted, and when.
func TestDataplaneEndpoints(t *testing.T) {
	t.Parallel()
	n := newRemoteDNSNode(t)
	testenv.StartDataplane(t, n.Testbed, testbed.DataplaneConfig{Interface: calico, Translation: testbed.InTC, Transport: testbed.VXLAN})
	d := n.startCache(besideDataplane)
	n.awaitServedFromCache(n.pod)
	intercepted := func(pod *testbed.DNSPod) bool {
		before := n.upstreamQueries()
		must(t, n.query(n.pod.Namespace, "udp", pod.Endpoints()[0], cachedName))
		return n.upstreamQueries() == before
	}

	n.update(func(c *cluster) { c.setEndpoint(n.dns[1], "{ready: false, serving: false}") })
	await(t, "the endpoint to be unready", func() bool { return len(d.status().DNSPods) == 1 })
	await(t, "both to be intercepted", func() bool { return intercepted(n.dns[0]) && intercepted(n.dns[1]) })
	n.setEndpoints(n.dns[0])
	await(t, "the removed endpoint to be left alone", func() bool { return !intercepted(n.dns[1]) })

	n.disconnectAPI()
	d.awaitWarning("the watch of the DNS Service's endpoints is failing")
	n.expectUncached(n.pod)

	// With translation in tc, a pod's queries are sent even without an endpoint.
	n.crashDNS()
	await(t, "an answer in the outage", func() bool {
		return n.tryQuery(n.pod, "udp", clusterIP4, cachedName, dns.TypeA, 200*time.Millisecond) != nil
	})
}

// TestDataplaneUnseenReplies checks that a pod whose replies dnsguard cannot see is neither delayed
// nor reported as failing.
func TestDataplaneUnseenReplies(t *testing.T) {
	t.Parallel()
	const indirect = "their replies come from a DNS proxy, or by a path that dnsguard does not watch"
	sideLink := ciliumWith(testbed.AtSocket, testbed.SideLink).DataplaneConfig
	legacy, unknown := sideLink, testbed.DataplaneConfig{Interface: "unknown0", Translation: testbed.InTC}
	legacy.Legacy = true
	for name, tt := range map[string]struct {
		dataplane testbed.DataplaneConfig
		setup     func(*node)
		want      string
	}{
		"unwatched interface":  {sideLink, func(*node) {}, indirect},
		"through the veth":     {legacy, func(*node) {}, indirect},
		"undetected dataplane": {unknown, func(*node) {}, indirect},
		"pod sends no ICMP": {sideLink, func(n *node) {
			nft(n.t, n.pod.Namespace, "table inet quiet { chain in { type filter hook input priority 0; udp dport 10000-29999 drop; }; }")
		}, "no reply to their access probes was seen"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newRemoteDNSNode(t)
			testenv.StartDataplane(t, n.Testbed, tt.dataplane)
			tt.setup(n)
			d := n.startCache(besideDataplane, "listen: []")
			n.expectUncached(n.pod)
			time.Sleep(9 * time.Second) // after which a query counts as lost
			d.awaitDiagnosis(exitOK, "Queries from default/client bypass the cache: "+tt.want)
			if code, out := n.command("explain", "--config", d.config, "--pod", "default/client", cachedName); code != exitOK {
				t.Errorf("explain blames the pod:\n%s", out)
			}
			if lost, held := d.topWorkload().Unanswered, d.metric("dnsguard_intercept_bypassed_total", "early"); lost > 0 || held > 0 {
				t.Errorf("%d queries are reported as lost, and %v were held for 300 ms", lost, held)
			}
		})
	}
}

// Beside an eBPF dataplane no query need reveal an outage: dnsguard sees none if they are rejected
// at the socket, or if the cache is off. The alerts depend on this metric instead.
func TestDataplaneReportsOutage(t *testing.T) {
	t.Parallel()
	for name, setting := range map[string]string{"caching": besideDataplane, "off": "intercept: {ebpfDataplane: false}"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, _ := newDataplaneNode(t, ciliumWith(testbed.AtSocket, testbed.Native))
			d := n.startCache(setting)
			awaitMetric := func(line string) {
				t.Helper()
				await(t, line, func() bool { return strings.Contains(d.get("/metrics"), "\n"+line) })
			}
			n.setEndpoints()
			awaitMetric("dnsguard_dns_service_failing 1")
			n.setEndpoints(n.dns...)
			awaitMetric("dnsguard_dns_service_failing 0")
		})
	}
}
