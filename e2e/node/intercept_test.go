//go:build linux && system

package node

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// clientPath is one of the ways in which a query reaches dnsguard.
type clientPath struct {
	ns      *testbed.Namespace
	network string
}

func (p clientPath) String() string { return fmt.Sprint(p.ns, "/", p.network) }

// clientPaths returns UDP and TCP, from n.pod and from the host network.
func (n *node) clientPaths() []clientPath {
	pod, host := n.pod.Namespace, n.Node.Namespace
	return []clientPath{{pod, "udp"}, {pod, "tcp"}, {host, "udp"}, {host, "tcp"}}
}

// resolve sends one A query and returns the last address of the answer, the rcode, or the error.
func (p clientPath) resolve(server netip.AddrPort, name string) string {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second) // the timeout of libc
	defer cancel()
	m, err := testbed.Query(ctx, p.ns, p.network, server, name, dns.TypeA)
	switch {
	case err != nil:
		return err.Error()
	case len(m.Answer) == 0:
		return dns.RcodeToString[m.Rcode]
	}
	return dns.Field(m.Answer[len(m.Answer)-1], 1)
}

func (p clientPath) expect(t *testing.T, server netip.AddrPort, name, want string) {
	t.Helper()
	if got := p.resolve(server, name); got != want {
		t.Errorf("%v to %v: %s = %s, want %s", p, server, name, got, want)
	}
}

// wildcardZone returns a zone in which every name has the given TTL and address.
func wildcardZone(t *testing.T, origin string, ttl int, addr string) *testbed.Zone {
	t.Helper()
	z, err := testbed.ParseZone(origin, fmt.Sprintf("@ 60 SOA ns hostmaster 1 7200 1800 86400 60\n* %d A %s\n", ttl, addr))
	must(t, err)
	return z
}

// TestNodeModes checks which addresses each mode intercepts, and that one upstream query then
// serves pods and the host, over UDP and TCP.
func TestNodeModes(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"cluster-ip", "link-local"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			d := n.start("a", append(intercepting(n), "intercept: {mode: "+mode+"}")...)
			defer d.stop()
			must(t, n.query(n.pod.Namespace, "udp", linkLocal4, cachedName))
			for _, server := range n.servers() {
				want := mode == "cluster-ip" || server == linkLocal4 || server == linkLocal6
				if got := d.metric("dnsguard_intercept_active", fmt.Sprintf("address=%q", server)) == 1; got != want {
					t.Errorf("%v reported as intercepted: %v, want %v", server, got, want)
				}
				for _, p := range n.clientPaths() {
					before := n.upstreamQueries()
					p.expect(t, server, cachedName, "192.0.2.1")
					if got := n.upstreamQueries() == before; got != want {
						t.Errorf("%v to %v answered from the cache: %v, want %v", p, server, got, want)
					}
				}
			}
		})
	}
}

// TestNodeStubZone queries a zone that CoreDNS does not know, so that every query which slips past
// dnsguard returns NXDOMAIN.
func TestNodeStubZone(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		const addr = "192.0.2.77"
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		stub, err := n.AddDNS(t.Context(), "stub", wildcardZone(t, "corp.test.", 0, addr))
		must(t, err)
		paths := n.clientPaths()
		paths[1].ns = n.addPod("default/tcp").Namespace // its SYN has to wait for a probe, too
		name := "wiki.corp.test."
		check := func(when, want string) {
			t.Helper()
			correct := 0
			for _, p := range paths {
				if got := p.resolve(f.clusterIP, name); got == want {
					correct++
				} else {
					t.Errorf("%s, %v: got %s, want %s", when, p, got, want)
				}
			}
			t.Logf("%s: %d of %d got %s", when, correct, len(paths), want)
		}
		check("without dnsguard", "NXDOMAIN")

		d := n.start("a", withShortLease(n, fmt.Sprintf("upstreams: [{zones: [corp.test], servers: [%q]}]", f.addr(stub.Pod)))...)
		defer d.stop()
		check("first query", addr)
		time.Sleep(idleTime)
		check("after the lease expired", addr)
		must(t, stub.Server.SetFaults(testbed.Faults{Delay: 900 * time.Millisecond}))
		check("stub server takes 0.9 s", addr)
		if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, f.clusterIP, "wiki.corp.test"); got != addr {
			t.Errorf("glibc: got %s, want %s", got, addr)
		}
		must(t, stub.Crash())
		check("stub server is down", addr) // stale
		name = "new.corp.test."
		check("stub server is down, new name", "NXDOMAIN") // fails open
	})
}

// TestNodeRefusedName checks that REFUSED, from the external resolver or from max_concurrent,
// affects only the name that was refused.
func TestNodeRefusedName(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNode(t, strings.Replace(testbed.KubeadmCorefile, "max_concurrent 1000", "max_concurrent 2", 1))
		n.external.Server.SetZones(testbed.ExternalZone())
		d := n.start("a", intercepting(n)...)
		defer d.stop()
		must(t, n.query(n.pod.Namespace, "udp", f.clusterIP, cachedName))
		before := n.upstreamQueries()

		for _, p := range n.clientPaths() {
			p.expect(t, f.clusterIP, "unknown.test.", "REFUSED")
		}
		must(t, n.external.Server.SetFaults(testbed.Faults{Delay: 500 * time.Millisecond}))
		burst, err := uncachedLoad(f.clusterIP, 1000, 40).Run(t.Context(), n.pod.Namespace)
		must(t, err)
		if burst.Rcodes[dns.RcodeRefused] == 0 || burst.Lost > 0 {
			t.Errorf("burst above max_concurrent: %v, want some refused and none lost", burst)
		}

		for range 5 {
			for _, p := range n.clientPaths() {
				p.expect(t, f.clusterIP, cachedName, "192.0.2.1")
			}
		}
		forwarded := n.upstreamQueries() - before
		t.Logf("after %d REFUSED, %d of 20 queries for a cached name reached CoreDNS", burst.Rcodes[dns.RcodeRefused], forwarded)
		if forwarded > 0 {
			t.Error("want none")
		}
	})
}

// TestNodeKernelCache checks that the kernel answers the third query for a name, and stops when
// the entry expires or is invalidated.
func TestNodeKernelCache(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		const ttl, oldAddr, newAddr = 3, "192.0.2.10", "192.0.2.11"
		n := newNode(t)
		n.setEndpoints(n.dns[0])
		serve := func(addr string) {
			for _, pod := range n.dns {
				pod.Server.SetZones(testbed.ClusterZone(), wildcardZone(t, "short.test.", ttl, addr), wildcardZone(t, "long.test.", 300, addr))
			}
		}
		serve(oldAddr)
		// A prefetch or an expired lease would hide an outdated kernel entry.
		settings := append(intercepting(n), "cache: {prefetch: false}", "intercept: {mode: cluster-ip, access: {check: false, lease: 2m}}")
		d := n.start("a", settings...)
		defer d.stop()
		p := clientPath{n.pod.Namespace, "udp"}
		for range 3 {
			p.expect(t, f.clusterIP, "a.short.test.", oldAddr)
			p.expect(t, f.clusterIP, "a.long.test.", oldAddr)
		}
		cached := time.Now()
		await(t, "two kernel hits", func() bool { return d.metric("dnsguard_responses_total", `source="kernel"`) == 2 })

		serve(newAddr)
		after(cached, ttl*time.Second)
		p.expect(t, f.clusterIP, "a.short.test.", newAddr)
		p.expect(t, f.clusterIP, "a.long.test.", oldAddr)
		if code, out := n.command("flush", "--control", d.control, "long.test"); code != exitOK {
			t.Fatalf("flush: code %d: %s", code, out)
		}
		p.expect(t, f.clusterIP, "a.long.test.", newAddr)
	})
}

// TestNodeExclude checks intercept.exclude and the annotations, which apply without a restart.
func TestNodeExclude(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	byAnnotation, byRange := n.addPod("default/by-annotation"), n.addPod("default/by-range")
	exclude := byRange.IP4.String() + "/32"
	if n.IPv6 {
		exclude += fmt.Sprintf(", %q", byRange.IP6.String()+"/128")
	}
	d := n.start("a", append(intercepting(n), "intercept: {mode: cluster-ip, exclude: ["+exclude+"]}")...)
	defer d.stop()
	for _, server := range n.servers() {
		if !n.intercepted(n.pod, server) || !n.intercepted(byAnnotation, server) {
			t.Errorf("queries to %v are not intercepted", server)
		}
		if n.intercepted(byRange, server) {
			t.Errorf("queries of an excluded client to %v are intercepted", server)
		}
	}
	n.update(func(c *cluster) { c.pods[1].annotations = `dnsguard.io/intercept: "false"` })
	for _, server := range n.servers() {
		await(t, "the annotated pod to be bypassed", func() bool { return !n.intercepted(byAnnotation, server) })
		if !n.intercepted(n.pod, server) {
			t.Errorf("%v: a pod without the annotation is bypassed", server)
		}
	}
	n.update(func(c *cluster) { c.pods[1].annotations = "" })
	for _, server := range n.servers() {
		await(t, "the pod to be intercepted", func() bool { return n.intercepted(byAnnotation, server) })
	}

	// On the DNS Service, the annotation turns interception off for all clients.
	n.update(func(c *cluster) { c.annotations = `dnsguard.io/intercept: "false"` })
	await(t, "the warning", func() bool { return strings.Contains(d.get("/readyz"), "warning: intercept-off: ") })
	for _, p := range n.clientPaths() {
		await(t, p.String()+" to be bypassed", func() bool {
			before := n.upstreamQueries()
			p.expect(t, clusterIP4, cachedName, "192.0.2.1")
			return n.upstreamQueries() > before
		})
	}
	d.awaitReady()
}

// TestNodeCleanup checks that "cleanup" stops the daemon and removes its tables, also after a crash,
// and that nft accepts the output of "rules".
func TestNodeCleanup(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", intercepting(n)...)
	code, text := n.command("rules", "--config", d.config)
	if code != exitOK {
		t.Fatalf("rules: exit code %d: %s", code, text)
	}
	nft(t, testenv.NewNamespace(t, "printed"), text)
	cleanup := func() {
		t.Helper()
		await(t, "a table to clean up", func() bool { return n.leftovers() != nil })
		if code, out := n.command("cleanup", "--config", d.config); code != exitOK {
			t.Errorf("cleanup: exit code %d: %s", code, out)
		}
		if left := n.leftovers(); left != nil {
			t.Errorf("tables after cleanup: %v", left)
		}
	}
	cleanup()
	d.exited()
	n.start("a", intercepting(n)...).kill()
	cleanup()
}

// TestNodeWithoutEBPF checks that a daemon that may not load eBPF names the remedy, leaves pods on
// the kube-proxy path, and still serves the host.
func TestNodeWithoutEBPF(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	var d *daemon
	confinement{Exe: n.exe, Drop: []uintptr{unix.CAP_BPF, unix.CAP_SYS_ADMIN}}.on(t, n, func() { d = n.launch("a", intercepting(n)...) })
	defer d.stop()
	await(t, "the remedy", func() bool { return strings.Contains(d.get("/readyz"), "capabilities BPF") })
	await(t, "the host to be served from the cache", func() bool {
		before := n.upstreamQueries()
		must(t, n.query(n.Node.Namespace, "udp", clusterIP4, cachedName))
		return n.upstreamQueries() == before
	})
	for _, server := range n.servers() {
		for _, p := range n.clientPaths() {
			p.expect(t, server, cachedName, "192.0.2.1")
		}
	}
	if body := d.get("/healthz"); body != "ok" {
		t.Errorf("/healthz = %q, want ok", body)
	}
}

// TestNodeSecondDaemon checks that a second dnsguard changes nothing until the first has exited.
func TestNodeSecondDaemon(t *testing.T) {
	t.Parallel()
	const otherAddr = "169.254.20.99"
	n := newNode(t)
	installed := func() bool {
		return strings.Contains(n.run("nft", "list", "ruleset")+n.run("ip", "address")+n.run("ss", "-lntu"), otherAddr)
	}
	first := n.start("a", intercepting(n)...)
	second := n.launch("b", append(intercepting(n), "listen: ["+otherAddr+"]")...)
	defer second.stop()
	await(t, "the second to wait", func() bool { return strings.Contains(second.get("/readyz"), "another dnsguard is running") })
	if !n.intercepted(n.pod, clusterIP4) {
		t.Error("the first stopped intercepting")
	}
	if installed() {
		t.Error("the second installed its address without the lock")
	}
	first.stop()
	second.awaitReady()
	if !n.intercepted(n.pod, clusterIP4) || !installed() {
		t.Error("the second did not take over")
	}
}
