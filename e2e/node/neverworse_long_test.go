//go:build linux && long

package node

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// resolveNewNames has glibc look up count new external names from n.pod, 20 a second.
func (n *node) resolveNewNames(count int) (failed int, median time.Duration) {
	results := make([]string, count)
	took := make([]time.Duration, count)
	var lookups sync.WaitGroup
	for i := range count {
		lookups.Go(func() {
			start := time.Now()
			name := fmt.Sprintf("n%d.uncached.example.com", i)
			results[i] = n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, name)
			took[i] = time.Since(start)
		})
		time.Sleep(50 * time.Millisecond)
	}
	lookups.Wait()
	slices.Sort(took)
	return len(slices.DeleteFunc(results, func(r string) bool { return r == uncachedAddr })), took[count/2]
}

// The node reaches one of four CoreDNS pods, and its pods reach all. No lookup fails, whether or
// not dnsguard can notice that.
func TestPartialCutOff(t *testing.T) {
	t.Parallel()
	for name, settings := range map[string]string{
		"control":   "",
		"dnsguard":  "intercept: {mode: cluster-ip}",
		"no probes": "intercept: {mode: cluster-ip, access: {check: false}}",
	} {
		t.Run(name, func(t *testing.T) {
			n := newCoreDNSNode(t, testbed.KubeadmCorefile)
			reachable := n.dns[0]
			n.dns = []*testbed.DNSPod{n.dns[1], n.addCoreDNS("dns-c"), n.addCoreDNS("dns-d")}
			n.setEndpoints(append(n.dns, reachable)...)
			var d *daemon
			if settings != "" {
				d = n.start("a", append(intercepting(n), settings)...)
				defer d.stop()
			}

			restore, began := n.admitOnlyPods(), time.Now()
			failed, median := n.resolveNewNames(160)
			t.Logf("%d of 160 lookups failed, median %v", failed, median.Round(time.Millisecond))
			if failed > 0 {
				t.Error("want none")
			}
			if name != "dnsguard" {
				return
			}
			awaitWithin(t, 10*time.Second-time.Since(began), "the node to be bypassed", func() bool {
				return d.metric("dnsguard_intercept_state_info", "node_cut_off") == 1
			})
			if s := d.status(); !strings.HasPrefix(s.Diagnosis, "kube-dns answers pods but not this node, or less often") {
				t.Errorf("the status does not begin with the reason: %v", s.Findings)
			}
			if n := strings.Count(d.log.String(), "code=node-cut-off"); n != 1 {
				t.Errorf("the node was cut off %d times", n)
			}
			restore()
			n.awaitIntercepted(n.pod, clusterIP4)
		})
	}
}

// If the node and its pods both lose half of their queries, the cache is needed most.
func TestUniformLossIsNoCutOff(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
	for _, pod := range n.dns {
		nft(t, pod.Namespace, `table inet loss { chain input {
			type filter hook input priority 0; meta l4proto { tcp, udp } th dport 53 numgen random mod 2 == 0 drop
		}; }`)
	}
	result, err := uncachedLoad(clusterIP4, 20, 240).Run(t.Context(), n.pod.Namespace)
	must(t, err)
	t.Log(result)
	if line := d.logged("node-cut-off"); line != "" {
		t.Error(line)
	}
}

func TestFirstQueryToSlowKubeDNS(t *testing.T) {
	t.Parallel()
	const latency, noticeable = 700 * time.Millisecond, 500 * time.Millisecond
	took := map[bool]time.Duration{}
	for _, guarded := range []bool{false, true} {
		// Every query takes that long, even a probe.
		n := newCoreDNSNode(t, ".:53 {\n    forward . /etc/resolv.conf\n}\n")
		if guarded {
			n.startCache()
		}
		must(t, n.external.Server.SetFaults(testbed.Faults{Delay: latency}))
		start := time.Now()
		must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
		took[guarded] = time.Since(start).Round(time.Millisecond)
	}
	t.Logf("%v with dnsguard, %v on the control", took[true], took[false])
	if took[true] > took[false]+noticeable {
		t.Errorf("want at most %v more", noticeable)
	}
}

// TestSlowCoreDNSFailsNoQuery checks that no query fails if CoreDNS is slower than the probes'
// timeout.
func TestSlowCoreDNSFailsNoQuery(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", withShortLease(n)...)
	defer d.stop()
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
	for _, pod := range n.dns {
		must(t, pod.Server.SetFaults(testbed.Faults{Delay: 1600 * time.Millisecond}))
	}
	if failed := drive(t, streamsOver(n.clientPaths(), uncachedLoad(clusterIP4, 5, 25)))(); failed > 0 {
		t.Errorf("%d queries failed", failed)
	}
	t.Logf("CoreDNS received %d", n.uncachedQueries())
}

// A slow name is answered by both dnsguard and kube-dns. Clients get one response, and the
// reports count each query once.
func TestSecondResponse(t *testing.T) {
	t.Parallel()
	clients := slices.DeleteFunc(libcClients(t), func(c libcClient) bool { return c.name == "busybox" })
	sidecar := clients[0]
	sidecar.name = "istio"
	for _, client := range append(clients, sidecar) {
		t.Run(client.name, func(t *testing.T) {
			t.Parallel()
			withControl(t, func(t *testing.T, guarded bool) { testSecondResponse(t, client, guarded) })
		})
	}
}

func testSecondResponse(t *testing.T, client libcClient, guarded bool) {
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	var d *daemon
	if guarded {
		d = n.start("a", append(intercepting(n), "log: {format: json, queries: all}")...)
		defer d.stop()
	}
	sent := countUDP(t, n.pod.Namespace, "postrouting", "oifname eth0 udp dport 53")
	received := countUDP(t, n.pod.Namespace, "prerouting", "iifname eth0 udp sport 53")
	if client.name == "istio" {
		n.injectSidecar(clusterIP4, true)
	}
	// Both responses for A are sent while the client still waits for AAAA, on the same socket.
	must(t, n.external.Server.SetFaults(testbed.Faults{Delay: 400 * time.Millisecond, DelayAAAA: 500 * time.Millisecond}))
	p, err := client.start(n.pod, testbed.ResolvConf(clusterIP4.Addr(), "default"))
	must(t, err)
	// The second for AAAA is sent during the next lookup.
	for _, tt := range [][2]string{{"api.example.com", "192.0.2.2"}, {"example.com", "192.0.2.1 2001:db8::1"}, {"v4only.example.com", "192.0.2.3"}} {
		out, err := p.lookup(tt[0])
		if got, _, _ := strings.Cut(out, "\n"); got != tt[1] || err != nil {
			t.Errorf("%s = %q, want %q: %v", tt[0], got, tt[1], err)
		}
	}
	must(t, p.stop())
	time.Sleep(time.Second) // for the last second response
	queries := sent()
	second := received() - sent()
	t.Logf("%d queries, %d second responses", queries, second)
	if !guarded {
		return
	}
	if second != 0 {
		t.Error("want one response to each query")
	}
	if early := d.metric("dnsguard_intercept_bypassed_total", `reason="early"`); early < 6 {
		t.Errorf("%v queries were reinjected early, want both for each name", early)
	}
	queries += uint64(d.metric("dnsguard_queries_total", "tcp")) // while the sidecar started
	w := d.topWorkload()
	if w.Queries != queries || w.Failures() != 0 {
		t.Errorf("top: %+v", w)
	}
	if got := d.outcomes("dnsguard_"); got.NoError+got.NXDomain != float64(queries) || got.Errors+got.Unanswered != 0 {
		t.Errorf("metrics: %+v", got)
	}
	if got := strings.Count(d.log.String(), `"msg":"query"`); got != int(queries) {
		t.Errorf("%d records in the query log", got)
	}
}

// A resolver behind CoreDNS takes 0.9 s. It gets each client's query, which is reinjected early,
// and dnsguard's. Until its first response it also gets retransmissions, within the pod's budget.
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

// Retries hide a failing endpoint, but must not delay the error for a name that always fails.
func TestNamesThatAlwaysFail(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, strings.Replace(testbed.KubeadmCorefile, "cache 30 {\n", "cache 30 {\nservfail 0\n", 1))
		n.startIf(guarded)
		must(t, n.external.Server.SetFaults(testbed.Faults{Delay: 100 * time.Millisecond, Rcode: dns.RcodeServerFailure}))
		var slowest time.Duration
		most := 0
		for i := range 20 {
			name, start := fmt.Sprintf("n%d.example.com.", i), time.Now()
			if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, name); got != "EAI_AGAIN" {
				t.Errorf("%s = %s, want EAI_AGAIN", name, got)
			}
			slowest, most = max(slowest, time.Since(start)), max(most, n.count(name, dns.TypeA))
		}
		t.Logf("the slowest lookup took %v, and a name was sent up to %d times", slowest.Round(time.Millisecond), most)
		if most > 9 {
			t.Error("want at most one query every 50 ms for 350 ms, and the client's own")
		}
	})
}

// Pods send 96 queries a second, and CoreDNS or its resolver accepts 80 packets. CoreDNS repeats a
// query that the resolver has dropped, so only there do dnsguard's retransmissions waste capacity.
func TestPacketLimit(t *testing.T) {
	testenv.Require(t)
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

// TestCoreDNSForwardsToLinkLocal has CoreDNS forward to the nameservers of a Kubespray node, which
// include the link-local address. If dnsguard took such a query, it would wait for itself until
// CoreDNS tries the next nameserver after 2 s.
func TestCoreDNSForwardsToLinkLocal(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.corefile = strings.NewReplacer("forward . ", "forward . 169.254.20.10 ", "    loop\n", "").Replace(n.corefile)
	n.dns = []*testbed.DNSPod{n.addCoreDNS("dns-c")}
	n.update(func(c *cluster) {
		c.pods = append(c.pods, clusterPod{name: "dns-c", namespace: "kube-system", pod: n.dns[0].Pod})
	})
	n.setEndpoints(n.dns...)
	// kube-proxy masquerades a pod's connections to itself.
	nft(t, n.Node.Namespace, fmt.Sprintf("table ip hairpin { chain c { type nat hook postrouting priority 99; ip saddr %v ip daddr %[1]v masquerade; }; }", n.dns[0].IP4))
	d := n.start("a", intercepting(n)...)
	const queries = 40
	run := func(name string) {
		t.Helper()
		load := uncachedLoad(linkLocal4, 40, queries)
		load.Names, load.Timeout = []string{name + "." + load.Names[0]}, 1900*time.Millisecond
		if failed := drive(t, streamsOver(n.clientPaths()[:1], load))(); failed > 0 {
			t.Errorf("%s: %d lookups failed or waited for CoreDNS's timeout", name, failed)
		}
	}
	run("dnsguard")
	if got := n.uncachedQueries(); got <= queries {
		t.Errorf("CoreDNS received %d queries, so it forwarded none to itself", got)
	}
	d.stop() // the fail-open table stays
	run("control")
}
