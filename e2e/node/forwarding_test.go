//go:build linux && system

package node

import (
	"context"
	"fmt"
	"net/netip"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// uncachedAddr is the address of every name under uncached.example.com.
const uncachedAddr = "192.0.2.5"

// startIf starts an intercepting daemon for the rest of the test, or returns nil on a control.
func (n *node) startIf(guarded bool, more ...string) *daemon {
	n.t.Helper()
	if !guarded {
		return nil
	}
	d := n.start("a", append(intercepting(n), more...)...)
	n.t.Cleanup(d.stop)
	return d
}

// lookUpAll resolves count names from n.pod at once, with glibc and musl in turn. format has a verb
// for the name's number. It returns how many results differ from want.
func (n *node) lookUpAll(format string, count int, want string) (wrong int) {
	var wg sync.WaitGroup
	results := make([]string, count)
	for i := range count {
		wg.Go(func() {
			results[i] = n.getaddrinfo([]testbed.Libc{testbed.Glibc, testbed.Musl}[i%2], n.pod.Namespace, clusterIP4, fmt.Sprintf(format, i))
		})
	}
	wg.Wait()
	for i, got := range results {
		if got != want {
			n.t.Logf("%s = %s, want %s", fmt.Sprintf(format, i), got, want)
			wrong++
		}
	}
	return wrong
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

// A node with busy pods adds little to the load of a hung CoreDNS.
func TestProbesDuringOutage(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	const seconds, rate = 19, 2
	var streams []*stream
	for i := range 6 {
		ns := n.addPod(fmt.Sprint("default/busy-", i)).Namespace
		streams = append(streams, streamsOver([]clientPath{{ns, "udp"}}, cachedLoad(n.servers()[i%len(n.servers())], rate, seconds*rate))...)
	}
	n.startIf(true)
	wait := drive(t, streams)
	time.Sleep(time.Second)
	must(t, n.dns[0].Hang())
	must(t, n.dns[1].Hang())
	misses := n.misses(clusterIP4, "uncached.example.com.", rate, 10*rate)
	drive(t, []*stream{misses})() // takes more than 10 s

	before, start := n.count("cluster.local", dns.TypeSOA), time.Now()
	if failed := wait(); failed > 0 {
		t.Errorf("%d queries for a cached name failed", failed)
	}
	time.Sleep(5*time.Second - time.Since(start))
	perSecond := float64(n.count("cluster.local", dns.TypeSOA)-before) / time.Since(start).Seconds()
	t.Logf("%.1f probes a second", perSecond)
	if perSecond == 0 || perSecond > 3 {
		t.Error("want some, and at most 3")
	}

	must(t, n.dns[0].Resume())
	must(t, n.dns[1].Resume())
	for i, p := range n.clientPaths() {
		must(t, n.query(p.ns, p.network, clusterIP4, fmt.Sprintf("new%d.uncached.example.com.", i)))
	}
}

// kube-dns on GKE is dnsmasq, which accepts 20 TCP connections from the whole cluster.
func TestDnsmasq(t *testing.T) {
	t.Parallel()
	n := newEmptyNode(t)
	exe, err := exec.LookPath("dnsmasq")
	if err != nil {
		testenv.Missing(t, err)
	}
	kubeDNS := &testbed.DNSPod{Pod: testenv.AddPod(t, n.Testbed, "dnsmasq")}
	_, err = kubeDNS.Start(testbed.Command{Path: exe, Args: []string{"--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--address=/cluster.local/10.96.7.7", "--local=/cluster.local/"}})
	must(t, err)
	n.pod = n.addPod("default/client")
	n.setEndpoints(kubeDNS)
	const name = "db.pay.svc.cluster.local."
	await(t, "dnsmasq", func() bool { return n.query(n.pod.Namespace, "tcp", clusterIP4, name) == nil })

	for i := range 5 { // they stand for five nodes
		addr := netip.AddrPortFrom(listen4.Addr(), uint16(1053+i))
		d := n.start(fmt.Sprint("node-", i), fmt.Sprintf("listen: ['%v']", addr), "guard: {enabled: false}")
		defer d.stop()
		for _, network := range []string{"udp", "tcp"} {
			must(t, n.query(n.pod.Namespace, network, addr, network+"."+name))
		}
	}
	await(t, "all connections to be closed", func() bool { return connectionsAt(t, kubeDNS.Pod) == 0 })
	must(t, n.query(n.pod.Namespace, "tcp", clusterIP4, name))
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
		wg.Go(func() { _ = n.query(n.pod.Namespace, "udp", clusterIP4, "a.uncached.example.com.") }) // not to be joined
		time.Sleep(100 * time.Millisecond)
		if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, "a.uncached.example.com", "use-vc"); got != uncachedAddr {
			t.Errorf("got %s, want %s", got, uncachedAddr)
		}
	})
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

// A route whose server does not exist stops a rollout, and costs no lookup.
func TestMistypedUpstream(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"drop", "reject"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, testbed.KubeadmCorefile)
			typo := testenv.AddPod(t, n.Testbed, "typo")
			nft(t, typo.Namespace, "table ip closed { chain input { type filter hook input priority 0; "+fault+"; }; }")
			d := n.launch("a", append(intercepting(n), fmt.Sprintf("upstreams: [{servers: [%v]}]", typo.IP4))...)
			await(t, "interception", func() bool { return d.metric("dnsguard_intercept_active") > 0 })

			if failed := n.lookUpAll("n%d.uncached.example.com", 12, uncachedAddr); failed > 0 {
				t.Errorf("%d of 12 lookups failed", failed)
			}
			before := n.upstreamQueries()
			if failed := drive(t, streamsOver(n.clientPaths(), cachedLoad(clusterIP4, 5, 5)))(); failed > 0 || n.upstreamQueries()-before < 10 {
				t.Errorf("%d of 20 queries failed and %d reached kube-dns; want none to fail or to be cached", failed, n.upstreamQueries()-before)
			}
			if body := d.get("/readyz"); strings.HasPrefix(body, "ok") || !strings.Contains(body, typo.IP4.String()) {
				t.Errorf("/readyz should fail and name the server: %s", body)
			}
			await(t, "the status to name the server", func() bool {
				_, out := n.command("status", "--control", d.control)
				return strings.Contains(out, "no response from "+typo.IP4.String())
			})

			d.stop()
			n.startIf(true, fmt.Sprintf("upstreams: [{servers: [%v]}]", n.external.IP4)) // waits for readiness
		})
	}
}
