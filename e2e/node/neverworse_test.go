//go:build linux && system

// Design goal: a lookup that succeeds without dnsguard succeeds with it, and has the same result.

package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestCutOffNodeBypassesPods breaks only the node's path to CoreDNS. Stale answers would then be
// worse than no cache, so pods must be bypassed.
func TestCutOffNodeBypassesPods(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		const name, oldAddr, newAddr = "a.moving.test", "192.0.2.10", "192.0.2.11"
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		n.external.Server.SetZones(testbed.ExternalZone(), wildcardZone(t, "moving.test.", 5, oldAddr))
		d := n.start("a", intercepting(n)...)
		defer d.stop()
		lookUp := func(options ...string) string {
			return n.getaddrinfo(testbed.Glibc, n.pod.Namespace, f.clusterIP, name, options...)
		}
		d.prime(func() {
			if got := lookUp(); got != oldAddr {
				t.Fatalf("got %s before the fault, want %s", got, oldAddr)
			}
		})

		restore := n.admitOnlyPods()
		n.external.Server.SetZones(testbed.ExternalZone(), wildcardZone(t, "moving.test.", 5, newAddr))
		d.awaitState("node_cut_off")
		d.awaitWarning("answers pods but not this node")
		await(t, "the new address", func() bool { return lookUp() == newAddr && lookUp("use-vc") == newAddr })

		restore()
		d.awaitReady()
		n.awaitIntercepted(n.pod, f.clusterIP)
	})
}

// TestEarlyReinjection drops the node's queries for one name, which health checks cannot notice.
// The pod's own query must reach kube-dns while dnsguard is still trying.
func TestEarlyReinjection(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.startCache(noAccessCheck)
	// The question starts 20 bytes into the datagram. TCP is dropped because dnsguard would fall
	// back to it.
	nft(t, n.Node.Namespace, fmt.Sprintf(`table inet loss { chain output {
		type filter hook output priority 0; udp dport 53 @th,160,40 0x04%x drop; tcp dport 53 drop
	}; }`, "lost"))

	if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, "lost.uncached.example.com."); got != uncachedAddr {
		t.Errorf("got %s, want %s", got, uncachedAddr)
	}
	await(t, "an early reinjection", func() bool {
		return d.metric("dnsguard_intercept_bypassed_total", `reason="early"`) > 0
	})
}

// TestPodsResolveIfCoreDNSRejectsNode checks that pods keep their DNS if CoreDNS rejects the node's
// queries.
func TestPodsResolveIfCoreDNSRejectsNode(t *testing.T) {
	t.Parallel()
	acl := func(zone string) string {
		return strings.Replace(testbed.KubeadmCorefile, "errors\n", "errors\nacl "+zone+" {\nblock net 172.30.0.0/24 fd00:172:30::/64 10.244.0.1/32 fd00:10:244::1/128\n}\n", 1)
	}
	const override = `dnsguard.io/skip-safety-checks: "true"`
	for name, tt := range map[string]struct{ corefile, annotations, readyz string }{
		"policy":                    {testbed.KubeadmCorefile, "", "upstream"},
		"acl":                       {acl("."), "", "acl"},
		"acl, overridden":           {acl("."), override, "upstream"},
		"acl on a zone, overridden": {acl("example.com"), override, "ok"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, tt.corefile)
			n.update(func(c *cluster) { c.annotations = tt.annotations })
			if name == "policy" {
				n.admitOnlyPods()
			}
			d := n.launch("a", intercepting(n)...)
			defer d.stop()
			for _, server := range n.servers() {
				await(t, "the link-local rules", func() bool { return n.answers(n.pod.Namespace, "udp", server, "cart.default.svc.cluster.local.") })
			}
			await(t, "/readyz to contain "+tt.readyz, func() bool { return strings.Contains(d.get("/readyz"), tt.readyz) })
			paths := n.clientPaths()[:2]
			if tt.readyz == "ok" {
				d.awaitReady()
				paths = paths[:1] // a query on a TCP connection cannot be reinjected
			}
			var streams []*stream
			for _, server := range n.servers() {
				streams = append(streams, streamsOver(paths, uncachedLoad(server, 10, 30))...)
			}
			if failed := drive(t, streams)(); failed > 0 {
				t.Errorf("%d queries failed", failed)
			}
			if got := d.get("/readyz"); !strings.Contains(got, tt.readyz) {
				t.Errorf("/readyz = %q, want it to contain %q", got, tt.readyz)
			}
		})
	}
}

// An earlier fault must not keep a lookup from surviving the loss of one packet.
func TestLostPacketAfterFault(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*node){
		"SERVFAIL name": func(n *node) { drive(n.t, []*stream{n.misses(clusterIP4, "broken.test.", 50, 100)})() },
		"CoreDNS paused": func(n *node) {
			must(n.t, n.dns[0].Hang())
			must(n.t, n.dns[1].Hang())
			wait := drive(n.t, []*stream{n.misses(clusterIP4, "uncached.example.com.", 10, 10)})
			time.Sleep(4 * time.Second)
			must(n.t, n.dns[0].Resume())
			must(n.t, n.dns[1].Resume())
			wait()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withControl(t, func(t *testing.T, guarded bool) {
				n := newCoreDNSNode(t, testbed.KubeadmCorefile+"\nbroken.test:53 {\n errors\n}\n")
				n.startIf(guarded)
				must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
				fault(n)

				const lookups = 12
				var rules strings.Builder
				for i := range lookups { // the question starts 20 bytes into the datagram
					fmt.Fprintf(&rules, "ip daddr != %v udp dport 53 @th,160,56 0x06%x numgen inc mod 1000 0 counter drop\n", n.external.IP4, fmt.Sprintf("lost%02d", i))
				}
				nft(t, n.Node.Namespace, "table ip loss { chain post { type filter hook postrouting priority 0\n"+rules.String()+"}; }")
				if failed := n.lookUpAll("lost%02d.uncached.example.com", lookups, uncachedAddr); failed > 0 {
					t.Errorf("%d of %d lookups failed", failed, lookups)
				}
				if dropped := strings.Count(nft(t, n.Node.Namespace, "", "list", "table", "ip", "loss"), "packets 1 "); dropped < lookups/2 {
					t.Errorf("only %d lookups lost a packet", dropped)
				}
			})
		})
	}
}

// Cluster names reach CoreDNS over UDP, and the names that it forwards over the client's transport.
// The node keeps one spare connection.
func TestUpstreamTransports(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile, func(c *cluster) {
		c.services["pay/alias"] = testbed.ServiceSpec{ExternalName: "api.example.com"}
	})
	n.setEndpoints(n.dns[0])
	d := n.start("a")
	defer d.stop()
	// The watch on all Services identifies ExternalNames, and is not part of readiness.
	await(t, "the Service watch", func() bool {
		return strings.Contains(d.get("/metrics"), "\ndnsguard_snapshot_age_seconds 0\n")
	})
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

// A firewall blocks one transport to the DNS pods. Every answer still arrives.
func TestSurvivesBlockedTransport(t *testing.T) {
	t.Parallel()
	for blocked, faults := range map[string]testbed.Faults{"udp": {BlockUDP: true}, "tcp": {BlockTCP: true}} {
		t.Run(blocked+" blocked", func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			d := n.start("a")
			defer d.stop()
			for _, pod := range n.dns {
				if err := pod.Server.SetFaults(faults); err != nil {
					t.Fatal(err)
				}
			}
			for i := range 30 {
				m := n.reply("udp", listen4, fmt.Sprintf("n%d.uncached.example.com.", i), dns.TypeA)
				if len(m.Answer) == 0 {
					t.Errorf("query %d: %v", i, m)
				}
			}
			if m := n.reply("tcp", listen4, "text.example.com.", dns.TypeTXT); len(m.Answer) == 0 {
				t.Errorf("no records in the large answer: %v", m)
			}
			d.awaitLog("this node gets no response from", "10.96.0.10:53/"+blocked)
			if got := d.metric("dnsguard_upstream_failures_total"); got == 0 {
				t.Error("failures are not counted")
			}
			for _, pod := range n.dns {
				if err := pod.Server.SetFaults(testbed.Faults{}); err != nil {
					t.Fatal(err)
				}
			}
			await(t, "the warning to clear", func() bool { return !strings.Contains(d.get("/readyz"), "no response from") })
		})
	}
}

// Without TCP, clients get as much of a large answer as UDP gives them.
func TestLargeAnswerWithoutTCP(t *testing.T) {
	t.Parallel()
	for _, where := range []string{"to CoreDNS", "behind CoreDNS"} {
		t.Run(where, func(t *testing.T) {
			t.Parallel()
			withControl(t, func(t *testing.T, guarded bool) {
				n := newCoreDNSNode(t, testbed.KubeadmCorefile)
				zone, err := testbed.ParseZone("large.test.", "@ 60 SOA ns hostmaster 1 60 60 60 60\n$GENERATE 1-100 @ 30 A 16.0.0.$\n")
				must(t, err)
				n.external.Server.SetZones(testbed.ExternalZone(), zone)
				d := n.startIf(guarded)
				blocked := n.dns
				if where == "behind CoreDNS" {
					blocked = []*testbed.DNSPod{n.external}
				}
				for _, pod := range blocked {
					nft(t, pod.Namespace, "table inet no_tcp { chain input { type filter hook input priority 0; tcp dport 53 drop; }; }")
				}

				start := time.Now()
				got := strings.Fields(n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, "large.test"))
				if t.Logf("musl: %d addresses after %v", len(got), time.Since(start)); len(got) < 25 {
					t.Errorf("musl got %q, want the addresses that fit 512 bytes", got)
				}
				wire, err := new(dns.Msg).SetQuestion("large.test.", dns.TypeA).SetEdns0(4096, false).Pack()
				must(t, err)
				ctx, cancel := context.WithTimeout(t.Context(), answerTime)
				defer cancel()
				wire, err = testbed.Exchange(ctx, n.pod.Namespace, "udp", clusterIP4, wire)
				must(t, err)
				m := new(dns.Msg)
				must(t, m.Unpack(wire))
				t.Logf("with EDNS 4096: %d addresses, TC %v", len(m.Answer), m.Truncated)
				if m.Rcode != dns.RcodeSuccess || len(m.Answer) != 100 {
					t.Errorf("with EDNS 4096: %s and %d addresses, want 100", dns.RcodeToString[m.Rcode], len(m.Answer))
				}
				if guarded && where == "to CoreDNS" {
					d.awaitLog("this node gets no response from", "10.96.0.10:53/tcp")
				}
			})
		})
	}
}

// The resolver behind CoreDNS answers only over TCP, so applications use TCP.
func TestResolverWithoutUDP(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		must(t, n.external.Server.SetFaults(testbed.Faults{BlockUDP: true}))
		n.startIf(guarded)
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { n.answers(n.pod.Namespace, "udp", clusterIP4, "a.uncached.example.com.") }) // not to be joined
		time.Sleep(100 * time.Millisecond)
		if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, "a.uncached.example.com", "use-vc"); got != uncachedAddr {
			t.Errorf("got %s, want %s", got, uncachedAddr)
		}
	})
}

// TestDNSPodsAreBypassed adds endpoints that kube-proxy does not use, and only over IPv4.
func TestDNSPodsAreBypassed(t *testing.T) {
	t.Parallel()
	for name, mode := range map[string]string{"eBPF": "intercept: {mode: cluster-ip}", "no eBPF": linkLocalOnly} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			defer n.start("a", append(intercepting(n), mode)...).stop()
			for _, step := range []struct {
				name      string
				endpoint  clusterEndpoint
				pod, host bool // served
			}{
				{"unready", clusterEndpoint{n.pod.IP4, "{ready: false, serving: false}", "client"}, false, true},
				{"host network", clusterEndpoint{n.Node.IP4, "{ready: false, serving: false}", "dns-host"}, true, false},
				{"terminating", clusterEndpoint{n.pod.IP4, "{ready: false, serving: true, terminating: true}", "client"}, false, true},
			} {
				n.update(func(c *cluster) { c.endpoints["IPv4"] = append(c.endpoints["IPv4"][:len(n.dns)], step.endpoint) })
				await(t, "only the DNS pod to be bypassed: "+step.name, func() bool {
					return n.servedDiff(func(pod, _ bool, server netip.AddrPort) bool {
						intercepted := mode != linkLocalOnly || server == linkLocal4 || server == linkLocal6
						return intercepted && (pod && step.pod || !pod && step.host)
					}) == ""
				})
			}
		})
	}
}

// TestListenerBoundToDevice checks host sockets that cannot be routed to the listener.
func TestListenerBoundToDevice(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newNode(t)
		// Such a socket reaches only endpoints behind its interface.
		pod, err := n.AddRemotePod("dns-remote")
		must(t, err)
		remote := &testbed.DNSPod{Pod: pod}
		server, err := testbed.NewDNSServer(t.Context(), pod.Namespace, []*testbed.Zone{testbed.ClusterZone(), testbed.ExternalZone()}, testbed.Endpoints(remote)...)
		must(t, err)
		defer server.Close()
		n.setEndpoints(remote)
		servers := []netip.AddrPort{clusterIP4, clusterIP6}
		if guarded {
			n.startCache()
			servers = n.servers()
		}
		bound := &net.Dialer{Timeout: clientTimeout, Control: func(_, _ string, c syscall.RawConn) (err error) {
			controlErr := c.Control(func(fd uintptr) { err = unix.BindToDevice(int(fd), "eth0") })
			return errors.Join(controlErr, err)
		}}
		for _, server := range servers {
			for _, network := range []string{"udp", "tcp"} {
				if err := n.Node.Do(func() error {
					client := dns.Client{Net: network, Dialer: bound, Timeout: clientTimeout}
					_, _, err := client.Exchange(new(dns.Msg).SetQuestion(cachedName, dns.TypeA), server.String())
					return err
				}); err != nil {
					t.Errorf("%s to %v: %v", network, server, err)
				}
			}
		}
	})
}
