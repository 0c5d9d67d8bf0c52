//go:build linux && system

package node

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

const (
	shortLease = 2 * time.Second
	// idleTime is long enough for a short lease and one renewal to expire.
	idleTime = 2 * shortLease
)

// withShortLease returns the settings of intercepting with shortLease, followed by more.
func withShortLease(n *node, more ...string) []string {
	settings := append(intercepting(n), fmt.Sprintf("intercept: {mode: cluster-ip, access: {lease: %v}}", shortLease))
	return append(settings, more...)
}

// denyEgress drops what the node forwards from addr, as a policy engine would, until allow is called.
func (n *node) denyEgress(addr netip.Addr) (allow func()) {
	n.t.Helper()
	family := "ip"
	if addr.Is6() {
		family = "ip6"
	}
	nft(n.t, n.Node.Namespace, fmt.Sprintf("table inet egress { chain forward { type filter hook forward priority 0; %s saddr %v drop; }; }", family, addr))
	return func() { nft(n.t, n.Node.Namespace, "delete table inet egress") }
}

// admitOnlyPods makes the DNS pods drop queries from the node, until restore is called.
func (n *node) admitOnlyPods() (restore func()) {
	n.t.Helper()
	for _, pod := range n.dns {
		nft(n.t, pod.Namespace, `table inet pods_only { chain input {
			type filter hook input priority 0
			ip saddr 10.244.0.2-10.244.0.254 accept
			ip6 saddr fd00:10:244::2-fd00:10:244::fe accept
			meta l4proto { tcp, udp } th dport 53 drop
		}; }`)
	}
	return func() {
		for _, pod := range n.dns {
			nft(n.t, pod.Namespace, "delete table inet pods_only")
		}
	}
}

// TestLeaseIdlePodDenied checks that a pod which was denied while idle gets no answer and cannot
// make dnsguard forward a name.
func TestLeaseIdlePodDenied(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newNode(t)
		d := n.start("a", withShortLease(n)...)
		defer d.stop()
		if !n.intercepted(n.pod, f.clusterIP) || !n.intercepted(n.pod, f.linkLocal) {
			t.Fatal("the pod is not intercepted")
		}
		allow := n.denyEgress(f.addr(n.pod))
		time.Sleep(idleTime)

		var streams []*stream
		for _, server := range []netip.AddrPort{f.clusterIP, f.linkLocal} {
			streams = append(streams, streamsOver(n.clientPaths()[:2], uncachedLoad(server, 50, 100))...)
			streams = append(streams, streamsOver(n.clientPaths()[:1], cachedLoad(server, 50, 100))...)
		}
		for _, s := range streams {
			s.load.Timeout = time.Second
		}
		answered, leaked := 100*len(streams)-drive(t, streams)(), n.uncachedQueries()
		t.Logf("%d queries answered, %d forwarded", answered, leaked)
		if answered > 0 || leaked > 0 {
			t.Error("want none")
		}

		allow()
		await(t, "the pod to be served again", func() bool { return n.intercepted(n.pod, f.clusterIP) })
	})
}

// TestLeaseNotInherited checks that a denied pod gets no answer on the ifindex and the address of an
// allowed one, whose lease has not expired.
func TestLeaseNotInherited(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newNode(t)
		d := n.start("a", intercepting(n)...)
		defer d.stop()
		if !n.intercepted(n.pod, f.clusterIP) {
			t.Fatal("the pod is not intercepted")
		}
		n.denyEgress(f.addr(n.pod))
		denied, err := n.ReplacePodOnIfindex(n.pod, "denied")
		must(t, err)
		await(t, "dnsguard to deny the new pod", func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
			defer cancel()
			if r, err := testbed.Query(ctx, denied.Namespace, "udp", f.clusterIP, cachedName, dns.TypeA); err == nil {
				t.Fatalf("the denied pod got %v", r.Answer)
			}
			return d.metric("dnsguard_intercept_bypassed_total", `reason="denied"`) > 0
		})
	})
}

// TestLeaseIdleConnection checks that a connection which has outlived its pod's lease needs a new one
// for its next query. No renewal is due that could fail and close it.
func TestLeaseIdleConnection(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	denied := n.addPod("shop/denied")
	defer n.start("a", withShortLease(n)...).stop()
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
	allowedConn, deniedConn := clientPath{n.pod.Namespace, "tcp"}.dial(t, clusterIP4), clientPath{denied.Namespace, "tcp"}.dial(t, clusterIP4)
	if !n.servedOn(allowedConn) || !n.servedOn(deniedConn) {
		t.Fatal("the connections are not intercepted")
	}
	time.Sleep(idleTime + shortLease/2)
	n.denyEgress(denied.IP4)
	if !n.servedOn(allowedConn) {
		t.Error("the allowed pod is not served")
	}
	if r, _, err := new(dns.Client).ExchangeWithConn(new(dns.Msg).SetQuestion(cachedName, dns.TypeA), deniedConn); err == nil {
		t.Errorf("the denied pod got %v", r.Answer)
	}
}

// TestLeaseRevocation checks that kernel hits and an open TCP connection end within one lease.
func TestLeaseRevocation(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newNode(t)
		d := n.start("a", withShortLease(n)...)
		defer d.stop()
		n.checkRevocation(f)
	})
}

// checkRevocation denies n.pod while it sends queries. The daemon must use shortLease.
func (n *node) checkRevocation(f family) {
	t := n.t
	t.Helper()
	const rate = 20
	load := cachedLoad(f.clusterIP, rate, 5*rate)
	load.Sockets, load.Timeout = 1, time.Second
	must(t, n.query(n.pod.Namespace, "udp", f.clusterIP, cachedName))
	streams, start := streamsOver(n.clientPaths()[:2], load), time.Now()
	wait := drive(t, streams)
	after(start, 1500*time.Millisecond) // between two renewals
	n.denyEgress(f.addr(n.pod))
	denied := time.Since(start)
	wait()
	for _, s := range streams {
		served := time.Duration(s.result.Answered-1)*time.Second/rate - denied
		t.Logf("%s: served for %v after the denial, with a lease of %v", s.name, served.Round(time.Millisecond), shortLease)
		if s.result.Answered == 0 || served > shortLease {
			t.Errorf("%s: want answers that end within one lease", s.name)
		}
	}
}

// TestLeaseNeedsOwnProbe checks that a pod which first queries during an outage is bypassed, even
// if it is a replica of an allowed pod: a policy can tell them apart by address.
func TestLeaseNeedsOwnProbe(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newNode(t)
		const web = "labels: {app: web}"
		allowed, replica := n.addPod("shop/web-1", web), n.addPod("shop/web-2", web)
		n.denyEgress(f.addr(replica))
		d := n.start("a", intercepting(n)...)
		defer d.stop()
		must(t, n.query(allowed.Namespace, "udp", f.clusterIP, cachedName))
		for _, pod := range n.dns {
			must(t, pod.Hang())
		}
		if n.query(replica.Namespace, "udp", f.clusterIP, cachedName) == nil {
			t.Error("the denied replica was served")
		}
		clientPath{allowed.Namespace, "udp"}.expect(t, f.clusterIP, cachedName, "192.0.2.1")
	})
}

// TestLeaseCannotBeForged has a denied pod answer every query that a REJECT rule's ICMP errors
// quote. An accomplice sends the replies, so that they pass the pod's veth.
func TestLeaseCannotBeForged(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newNode(t)
		accomplice := n.addPod("evil/accomplice")
		must(t, n.Node.Sysctl("net.ipv4.conf.all.rp_filter", "2"))
		must(t, n.Node.Sysctl("net.ipv4.icmp_ratemask", "0"))
		must(t, n.Node.Sysctl("net.ipv6.icmp.ratelimit", "0"))
		nft(t, n.Node.Namespace, "table inet egress { chain forward { type filter hook forward priority 0; udp dport 53 reject; }; }")
		defer n.start("a", intercepting(n)...).stop()
		for _, server := range []netip.AddrPort{f.clusterIP, f.linkLocal} {
			stop := answerQuotedQueries(t, n.pod, f.addr(n.pod), bindForeign(t, accomplice, server))
			load := uncachedLoad(server, 20, 20)
			load.Timeout = time.Second
			failed := drive(t, streamsOver(n.clientPaths()[:1], load))()
			if quoted := stop(); quoted[dns.TypeSOA] > 0 || quoted[dns.TypeA] == 0 || failed < load.Queries {
				t.Errorf("%v: the pod saw %d probes and %d of its own queries, and resolved %d names; want only its own queries",
					server, quoted[dns.TypeSOA], quoted[dns.TypeA], load.Queries-failed)
			}
		}
	})
}

// answerQuotedQueries sends an empty reply through spoofer for each query in the ICMP errors that
// the pod receives at addr. stop returns the number of those queries by type.
func answerQuotedQueries(t *testing.T, pod *testbed.Pod, addr netip.Addr, spoofer net.PacketConn) (stop func() map[uint16]int) {
	t.Helper()
	const icmpHeader, udpHeader = 8, 8
	network, udp := "ip4:1", icmpHeader+20
	if addr.Is6() {
		network, udp = "ip6:58", icmpHeader+40
	}
	var icmp *net.IPConn
	must(t, pod.Do(func() (err error) {
		icmp, err = net.ListenIP(network, &net.IPAddr{IP: addr.AsSlice()})
		return err
	}))
	quoted := map[uint16]int{}
	var reader sync.WaitGroup
	reader.Go(func() {
		for buf := make([]byte, 1500); ; {
			size, _, err := icmp.ReadFrom(buf)
			if err != nil {
				return
			}
			if q := new(dns.Msg); size > udp+udpHeader && q.Unpack(buf[udp+udpHeader:size]) == nil && len(q.Question) == 1 {
				quoted[q.Question[0].Qtype]++
				reply, _ := new(dns.Msg).SetReply(q).Pack()
				_, _ = spoofer.WriteTo(reply, &net.UDPAddr{IP: addr.AsSlice(), Port: int(binary.BigEndian.Uint16(buf[udp:]))})
			}
		}
	})
	return func() map[uint16]int {
		_ = icmp.Close()
		reader.Wait()
		return quoted
	}
}

// TestNodeAccessCheckOff checks that without probes even a denied pod is served.
func TestNodeAccessCheckOff(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newNode(t)
		n.denyEgress(f.addr(n.pod))
		d := n.start("a", append(intercepting(n), "intercept: {mode: cluster-ip, access: {check: false}}")...)
		defer d.stop()
		for _, p := range n.clientPaths() {
			p.expect(t, f.clusterIP, cachedName, "192.0.2.1")
		}
	})
}

// TestNodeCoreDNSAdmitsOnlyPods checks that pods keep their DNS if CoreDNS rejects the node's queries.
func TestNodeCoreDNSAdmitsOnlyPods(t *testing.T) {
	t.Parallel()
	acl := func(zone string) string {
		return strings.Replace(testbed.KubeadmCorefile, "errors\n", "errors\nacl "+zone+" {\nblock net 172.30.0.0/24 fd00:172:30::/64 10.244.0.1/32 fd00:10:244::1/128\n}\n", 1)
	}
	const override = `dnsguard.io/intercept: "true"`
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
				await(t, "the link-local rules", func() bool { return n.query(n.pod.Namespace, "udp", server, "cart.default.svc.cluster.local.") == nil })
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
