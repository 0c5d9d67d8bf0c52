//go:build linux && system

package node

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// uncachedAddress is that of every name under uncached.example.com.
const uncachedAddress = "192.0.2.5"

// resolveNewNames has glibc look up count new external names from n.pod, 20 a second.
func (n *node) resolveNewNames(count int) (failed int, median time.Duration) {
	results, took := make([]string, count), make([]time.Duration, count)
	var lookups sync.WaitGroup
	for i := range count {
		lookups.Go(func() {
			start := time.Now()
			results[i] = n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, fmt.Sprintf("n%d.uncached.example.com", i))
			took[i] = time.Since(start)
		})
		time.Sleep(50 * time.Millisecond)
	}
	lookups.Wait()
	slices.Sort(took)
	return len(slices.DeleteFunc(results, func(r string) bool { return r == uncachedAddress })), took[count/2]
}

// The node reaches one of four CoreDNS pods, and its pods reach all. No lookup fails, whether or not
// dnsguard can notice that.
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
			await(t, "interception to resume", func() bool { return n.intercepted(n.pod, clusterIP4) })
		})
	}
}

// CoreDNS reports a dead resolver only after seconds. If the node has been cut off meanwhile, those
// responses must not end that.
func TestLateResponseInCutOff(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		d := n.startIf(guarded)
		must(t, n.external.Server.SetFaults(testbed.Faults{Unresponsive: true}))
		dead := drive(t, streamsOver(n.clientPaths(), uncachedLoad(clusterIP4, 5, 10)))
		time.Sleep(1500 * time.Millisecond)
		n.admitOnlyPods()
		live := testbed.Load{Server: clusterIP4, Rate: 10, Queries: 60, Names: []string{"10-0-0-1.default.pod.cluster.local."}}
		if failed := drive(t, streamsOver(n.clientPaths()[:1], live))(); failed > 0 {
			t.Errorf("%d lookups failed", failed)
		}
		dead()
		if !guarded {
			return
		}
		d.awaitLog("code=node-cut-off")
		if _, after, _ := strings.Cut(d.log.String(), "code=node-cut-off"); strings.Contains(after, "msg=ready") {
			t.Error("the cut-off ended")
		}
	})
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
			defer n.start("a", intercepting(n)...).stop()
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

// The node cannot reach kube-dns over IPv6, and its only IPv6 client is then denied. Its lost probes
// must not pass for an outage.
func TestRevocationInOneFamily(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		if guarded {
			defer n.start("a", withShortLease(n)...).stop()
		}
		for _, pod := range n.dns {
			nft(t, pod.Namespace, fmt.Sprintf(`table inet pods_only { chain input {
				type filter hook input priority 0; meta l4proto { tcp, udp } th dport 53 ip6 saddr != %v drop
			}; }`, n.pod.IP6))
		}
		must(t, n.query(n.pod.Namespace, "udp", clusterIP6, cachedName))

		n.denyEgress(n.pod.IP6)
		const rate, afterLease = 20, 100
		queries := int(shortLease.Seconds()*rate) + afterLease
		load := uncachedLoad(clusterIP6, rate, queries)
		load.Timeout = time.Second
		result, err := load.Run(t.Context(), n.pod.Namespace)
		must(t, err)
		answered := afterLease - result.FailedAfter(shortLease-time.Millisecond)
		t.Logf("%d of %d new names were resolved after one lease", answered, afterLease)
		if answered > 0 {
			t.Error("want none")
		}
	})
}

// What resolved before survives an outage, also if one IP family was already broken or the daemon stalls.
func TestOutageAfterOtherTrouble(t *testing.T) {
	t.Parallel()
	dropIPv6 := func(n *node, match string) {
		for _, pod := range n.dns {
			nft(n.t, pod.Namespace, "table ip6 broken { chain input { type filter hook input priority 0; meta l4proto { tcp, udp } th dport 53 "+match+" drop; }; }")
		}
	}
	for name, tt := range map[string]struct {
		server netip.AddrPort
		before func(*node)
		during func(*daemon)
		rate   int
	}{
		"IPv6 is broken":              {clusterIP4, func(n *node) { dropIPv6(n, "") }, func(*daemon) {}, 10},
		"IPv6 is broken for the node": {clusterIP6, func(n *node) { dropIPv6(n, fmt.Sprint("ip6 saddr != ", n.pod.IP6)) }, func(*daemon) {}, 10},
		"the daemon stalls":           {clusterIP4, func(*node) {}, (*daemon).freeze, 400},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, strings.Replace(testbed.KubeadmCorefile, "cache 30", "cache 1", 1))
			tt.before(n)
			d := n.start("a", withShortLease(n)...)
			defer d.stop()
			must(t, n.query(n.pod.Namespace, "udp", tt.server, cachedName))
			time.Sleep(idleTime)

			must(t, errors.Join(n.dns[0].Kill(), n.dns[1].Kill()))
			pod := n.clientPaths()[:1]
			failed := drive(t, streamsOver(pod, cachedLoad(tt.server, 10, 20)))()
			wait := drive(t, streamsOver(pod, cachedLoad(tt.server, tt.rate, 2*tt.rate)))
			tt.during(d)
			if failed += wait(); failed > 0 {
				t.Errorf("%d lookups failed", failed)
			}
		})
	}
}

// A slow name is answered by both dnsguard and kube-dns. Clients ignore the second response, and the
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
	// Both responses for A arrive while the client still waits for AAAA, on the same socket.
	must(t, n.external.Server.SetFaults(testbed.Faults{Delay: 400 * time.Millisecond, DelayAAAA: 500 * time.Millisecond}))
	p, err := client.start(n.pod, testbed.ResolvConf(clusterIP4.Addr(), "default"))
	must(t, err)
	// Those for AAAA arrive during the next lookup.
	for _, tt := range [][2]string{{"api.example.com", "192.0.2.2"}, {"example.com", "192.0.2.1 2001:db8::1"}, {"v4only.example.com", "192.0.2.3"}} {
		out, err := p.lookup(tt[0])
		if got, _, _ := strings.Cut(out, "\n"); got != tt[1] || err != nil {
			t.Errorf("%s = %q, want %q: %v", tt[0], got, tt[1], err)
		}
	}
	must(t, p.stop())
	time.Sleep(time.Second) // for the last second response
	queries, second := sent(), received()-sent()
	t.Logf("%d queries, %d second responses", queries, second)
	if !guarded {
		return
	}
	if second < 6 {
		t.Error("want a second response to both queries for each name")
	}
	queries += uint64(d.metric("dnsguard_queries_total", "tcp")) // while the sidecar started
	w := d.topWorkload()
	if w.Queries != queries || w.Failures() != 0 {
		t.Errorf("top: %+v", w)
	}
	if got := d.outcomes("dnsguard_"); got.NoError+got.NXDomain != float64(queries) || cmp.Or(got.Errors, got.Unanswered) != 0 {
		t.Errorf("metrics: %+v", got)
	}
	if got := strings.Count(d.log.String(), `"msg":"query"`); got != int(queries) {
		t.Errorf("%d records in the query log", got)
	}
}
