//go:build linux && system

// Which names are forwarded past CoreDNS, and for whom.

package node

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// notDirect starts the warning about a root zone that goes to kube-dns after all.
const notDirect = "external names go through kube-dns despite upstreams"

// corefileWithRules has a rule for one name of each label under uncached.example.com. $STUB is a
// server.
var corefileWithRules = strings.Replace(withPlugin(`
	hosts {
		192.0.2.77 hosts.uncached.example.com
		fallthrough
	}
	rewrite name rewrite.uncached.example.com api.example.com
	template ANY ANY template.uncached.example.com {
		rcode NXDOMAIN
	}
	acl acl.uncached.example.com {
		block
	}
	forward forward.uncached.example.com $STUB`), "max_concurrent", "except except.uncached.example.com\nmax_concurrent", 1) +
	"block.uncached.example.com {\nforward . $STUB\n}\n"

// The node's resolver could answer every name in this test, but gets only those that CoreDNS would
// send it.
func TestDirectFollowsTheCorefile(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNodeWithoutPods(t, "")
		stub, err := n.AddDNS(t.Context(), "stub", wildcardZone(t, "example.com.", 0, "192.0.2.88"))
		must(t, err)
		n.corefile = strings.ReplaceAll(corefileWithRules, "$STUB", f.addr(stub.Pod).String())
		n.setNameservers(f.addr(n.external.Pod))
		n.startCoreDNS()

		var serviceOnly []string
		for _, label := range []string{"hosts", "rewrite", "template", "acl", "forward", "except", "block"} {
			serviceOnly = append(serviceOnly, label+".uncached.example.com")
		}
		results := func() map[string]string {
			all := map[string]string{}
			for _, name := range serviceOnly {
				for _, libc := range libcs {
					all[fmt.Sprint(libc, " ", name)] = n.getaddrinfo(libc, n.pod.Namespace, f.clusterIP, name)
				}
			}
			return all
		}
		control := results()

		d := n.startCache(directRoot)
		n.awaitIntercepted(n.pod, f.clusterIP)
		if diff := cmp.Diff(control, results()); diff != "" {
			t.Errorf("results (-control +dnsguard):\n%s", diff)
		}
		n.expectDirect(n.pod.Namespace, f.clusterIP, "healthy")

		must(t, n.query(n.pod.Namespace, "udp", f.clusterIP, cartService))
		n.crashDNS()
		d.awaitTotalOutage()
		n.expectDirect(n.pod.Namespace, f.clusterIP, "outage")
		for _, name := range append(serviceOnly, "new.shop.svc.cluster.local", "1.0.96.10.in-addr.arpa") {
			for _, network := range []string{"udp", "tcp"} {
				n.tryQuery(n.pod, network, f.clusterIP, name+".", dns.TypeMX, pollTimeout)
			}
			for question, count := range n.external.Server.Counts() {
				if question.Name == name+"." {
					t.Errorf("the node's resolver got %d queries for %v", count, question)
				}
			}
		}
	})
}

// The name's TTL is longer than the test waits, so only an invalidation can change its answer.
func TestDirectFollowsCorefileEdits(t *testing.T) {
	t.Parallel()
	const name, unaffected = "api.example.com.", "v4only.example.com."
	withRule := withPlugin("hosts {\n192.0.2.77 " + name + "\nfallthrough\n}")
	n := newDirectNode(t, testbed.KubeadmCorefile)
	d := n.startCache(directRoot)
	n.awaitIntercepted(n.pod, clusterIP4)
	expect := func(want string) {
		t.Helper()
		d.awaitKernelHit(func() { clientPath{n.pod.Namespace, "udp"}.expect(t, clusterIP4, name, want) })
		n.expectLookups(resolvingPod{n.pod, "default", ""}, clusterIP4, map[string]string{name: want, unaffected: "192.0.2.3"})
	}
	expect("192.0.2.2")
	n.expectNotForwarded(name)

	for _, edit := range []struct{ corefile, want string }{{withRule, "192.0.2.77"}, {testbed.KubeadmCorefile, "192.0.2.2"}} {
		n.reloadCoreDNS(edit.corefile)
		must(t, d.proc.MountCorefile(edit.corefile))
		lag := n.lag(name, edit.want)
		t.Logf("%s after %v", edit.want, lag)
		if lag > maxLag {
			t.Errorf("the answer changed to %s after %v, want at most %v", edit.want, lag, maxLag)
		}
		expect(edit.want)
	}
	n.expectNotForwarded(unaffected)
}

// The chart's preset, with the Corefile of EKS.
func TestEKSPreset(t *testing.T) {
	t.Parallel()
	const private = "db.corp.example"
	values, err := os.ReadFile(filepath.Join(root, "deploy/helm/dnsguard/presets/eks.yaml"))
	must(t, err)
	_, preset, _ := strings.Cut(string(values), "\nconfig:\n")

	for name, tt := range map[string]struct{ blocks, want string }{
		"default":   {"", "EAI_NONAME"},
		"stub zone": {"corp.example:53 {\nerrors\ncache 30\nforward . $STUB\nreload\n}\n", "10.9.9.9"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNodeWithoutPods(t, "")
			stub, err := n.AddDNS(t.Context(), "stub", wildcardZone(t, "corp.example.", 30, "10.9.9.9"))
			must(t, err)
			n.corefile = eksCorefile(t) + strings.ReplaceAll(tt.blocks, "$STUB", stub.IP4.String())
			n.resolvConf = eksResolvConf(n.external.IP4)
			n.startCoreDNS()
			d := n.startCache(preset)
			n.awaitIntercepted(n.pod, clusterIP4)

			n.expectLookups(resolvingPod{n.pod, "default", eksDomain}, clusterIP4,
				map[string]string{"cart": "10.96.7.5", "api.example.com": "192.0.2.2", private: tt.want})
			for _, name := range []string{"api.example.com.", "api.example.com." + eksDomain + "."} {
				n.expectNotForwarded(name)
				if askedOf(t, n.external, name) == 0 {
					t.Errorf("the resolver got no query for %s", name)
				}
			}
			n.expectDirect(n.pod.Namespace, clusterIP4, "preset")
			if leaked := askedOf(t, n.external, private+".") > 0; leaked != (tt.blocks == "") {
				t.Errorf("the node's resolver was asked for %s: %t", private, leaked)
			}
			if body := d.get("/readyz"); strings.Contains(body, "corefile") {
				t.Errorf("/readyz: %s", body)
			}
		})
	}
}

// Where served and bypassed clients could disagree about any name, the configuration is not
// followed.
func TestRootStaysWithKubeDNS(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		change func(*node) // after CoreDNS has started
		reason string
	}{
		"no Corefile":      {func(n *node) { n.corefile = "" }, "Corefile is not mounted"},
		"AAAA template":    {func(n *node) { n.corefile = withPlugin("template ANY AAAA {\nrcode NOERROR\n}") }, "aaaa: nodata"},
		"other resolver":   {func(n *node) { n.corefile = strings.Replace(n.corefile, "/etc/resolv.conf", "192.0.2.53", 1) }, "which does not include"},
		"only cluster DNS": {func(n *node) { n.setNameservers(linkLocal4.Addr(), clusterIP4.Addr()) }, "no nameservers in"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newDirectNode(t, testbed.KubeadmCorefile)
			tt.change(n)
			d := n.startCache(directRoot)
			n.awaitIntercepted(n.pod, clusterIP4)
			n.expectThroughCoreDNS("new")
			if body := d.get("/readyz"); !containsAll(body, []string{notDirect, tt.reason}) {
				t.Errorf("/readyz lacks a warning with %q: %s", tt.reason, body)
			}
		})
	}
}

func TestDirectWithoutCorefile(t *testing.T) {
	t.Parallel()
	n := newDirectNode(t, testbed.KubeadmCorefile)
	n.corefile = ""
	d := n.startCache(directRoot)
	n.awaitIntercepted(n.pod, clusterIP4)
	annotate := func(annotations string, wantWarning bool) {
		n.update(func(c *cluster) { c.annotations = annotations })
		await(t, "the annotation to apply", func() bool { return strings.Contains(d.get("/readyz"), notDirect) == wantWarning })
	}

	annotate(`dnsguard.io/skip-safety-checks: "true"`, false)
	n.expectDirect(n.pod.Namespace, clusterIP4, "annotated")
	annotate("", true)
	n.expectThroughCoreDNS("plain")
}

// In AWS's DynamoDB outage, the resolver itself answered that a name had no address.
func TestPreferPositive(t *testing.T) {
	t.Parallel()
	const name, addr = "db.test.", "192.0.2.9"
	withControl(t, func(t *testing.T, guarded bool) {
		n := newDirectNode(t, strings.Replace(testbed.KubeadmCorefile, "cache 30 {",
			"cache 1 {\nserve_stale 1h verify\nserve_stale_policy prefer_positive", 1))
		n.setEndpoints(n.dns[0]) // each CoreDNS pod keeps only what it has seen itself
		n.publish("db A " + addr)
		if d := n.startIf(guarded, directRoot); guarded {
			d.awaitKernelHit(func() { n.resolveA(clusterIP4, cartService) })
			if body := d.get("/readyz"); !containsAll(body, []string{notDirect, "prefer_positive"}) {
				t.Errorf("/readyz lacks the warning: %s", body)
			}
		}
		expect := func() {
			n.expectLookups(resolvingPod{n.pod, "default", ""}, clusterIP4, map[string]string{name: addr})
		}
		expect()
		if n.count(name, dns.TypeA) == 0 {
			t.Error("CoreDNS was not asked")
		}

		n.publish("db TXT empty")
		asked := askedOf(t, n.external, name)
		await(t, "two empty answers from the resolver", func() bool {
			expect()
			return t.Failed() || askedOf(t, n.external, name) >= asked+2
		})
		expect()
	})
}

// A resolver may admit only the nodes that run CoreDNS.
func TestResolverRejectsTheNode(t *testing.T) {
	t.Parallel()
	for _, verdict := range []string{"drop", "reject"} {
		t.Run(verdict, func(t *testing.T) {
			t.Parallel()
			n := newDirectNode(t, testbed.KubeadmCorefile)
			nft(t, n.external.Namespace, fmt.Sprintf(`table ip allowlist { chain input {
				type filter hook input priority 0; ip saddr != { %v, %v } %s
			}; }`, n.dns[0].IP4, n.dns[1].IP4, verdict))
			d := n.startCache(directRoot)
			warning := "no response from " + n.external.IP4.String()
			d.awaitWarning(warning)
			d.expectReady()
			n.awaitIntercepted(n.pod, clusterIP4) // so CoreDNS's answers are cached
			n.expectThroughCoreDNS("rejected")

			nft(t, n.external.Namespace, "delete table ip allowlist")
			await(t, "the warning to end", func() bool { return !strings.Contains(d.get("/readyz"), warning) })
			n.expectDirect(n.pod.Namespace, clusterIP4, "admitted")
		})
	}
}

// dnsmasq answers its own names, and nothing else without its uplink. Whether that includes the
// name of dnsguard's probe depends on its hosts file.
func TestAirGappedResolver(t *testing.T) {
	t.Parallel()
	const name = "db.internal.example."
	for title, tt := range map[string]struct {
		hosts       string
		uplinkWorks bool // until dnsguard is ready
	}{
		"with localhost":     {"127.0.0.1 localhost\n", false},
		"without localhost":  {"", false},
		"uplink fails later": {"", true},
	} {
		t.Run(title, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNodeWithoutPods(t, testbed.KubeadmCorefile)
			must(t, n.external.Server.SetFaults(testbed.Faults{Unresponsive: !tt.uplinkWorks}))
			dnsmasq, setHosts := n.addDnsmasq(tt.hosts + "10.9.0.1 " + name)
			n.setNameservers(dnsmasq.IP4)
			n.startCoreDNS()
			d := n.startCache(directRoot)
			d.awaitKernelHit(func() { n.resolveA(clusterIP4, cartService) })
			n.expectLookups(resolvingPod{n.pod, "default", ""}, clusterIP4, map[string]string{name: "10.9.0.1"})

			must(t, n.external.Hang())
			for i := range 5 {
				n.tryQuery(n.pod, "udp", clusterIP4, fmt.Sprint("n", i, ".uncached.example.com."), dns.TypeA, time.Second)
			}
			setHosts(tt.hosts + "10.9.0.2 " + name)
			for _, libc := range libcs {
				await(t, "the new address", func() bool { return n.getaddrinfo(libc, n.pod.Namespace, clusterIP4, name) == "10.9.0.2" })
			}
			if tt.hosts != "" { // dnsmasq answers the probe
				n.expectNotForwarded(name)
			}
			d.expectReady()
		})
	}
}

// addDnsmasq starts dnsmasq with a hosts file for internal.example, and n.external as its uplink.
func (n *node) addDnsmasq(hosts string) (pod *testbed.Pod, setHosts func(string)) {
	n.t.Helper()
	exe, err := exec.LookPath("dnsmasq")
	if err != nil {
		hostenv.Missing(n.t, err)
	}
	pod = testenv.AddPod(n.t, n.Testbed, "dnsmasq")
	p, err := pod.Start(testbed.Command{
		Path: exe,
		Args: []string{
			"--keep-in-foreground", "--user=root", "--pid-file=", "--log-facility=-", // --no-daemon would not fork for TCP
			"--conf-file=/dev/null", "--no-resolv", "--server=" + n.external.IP4.String(), "--cache-size=0",
			"--no-hosts", "--addn-hosts=/run/hosts", "--local=/internal.example/", "--local-ttl=1",
		},
		Files: map[string][]byte{"hosts": []byte(hosts + "\n")},
	})
	must(n.t, err)
	await(n.t, "dnsmasq", func() bool {
		return n.tryQuery(pod, "udp", pod.Endpoints()[0], "internal.example.", dns.TypeA, pollTimeout) != nil
	})
	return pod, func(hosts string) {
		must(n.t, os.WriteFile(p.ScratchPath("hosts"), []byte(hosts+"\n"), 0o600))
		must(n.t, p.Signal(syscall.SIGHUP))
	}
}

// The rows for external names in docs/concepts/outages.md, and the pods that must get no name out.
func TestDirectDuringOutage(t *testing.T) {
	t.Parallel()
	for name, outage := range map[string]func(*node){"no endpoints": (*node).crashDNS, "unresponsive": (*node).hangAllDNS} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newDirectNode(t, testbed.KubeadmCorefile)
			denied, unprobed := n.addPod("default/denied"), n.addPod("default/unprobed")
			for _, addr := range denied.Endpoints() {
				n.denyEgress(addr.Addr())
			}
			d := n.startCache(directRoot, `cache: {zones: {".": {positive: 1s, negative: 1s}}}`)
			known := map[string]string{"api.example.com": "192.0.2.2", "cart": "10.96.7.5"}
			d.prime(func() { n.expectLookups(resolvingPod{n.pod, "default", ""}, clusterIP4, known) })
			n.awaitIntercepted(n.pod, clusterIP4)
			d.awaitDenied(denied, clusterIP4)
			n.expectNoNameOut(denied, "before")

			outage(n)
			d.awaitTotalOutage()
			n.expectDirect(n.pod.Namespace, clusterIP4, "pod")
			n.expectDirect(n.Node.Namespace, clusterIP4, "host")
			n.expectLookups(resolvingPod{unprobed, "default", ""}, clusterIP4, known)
			n.expectNoNameOut(unprobed, "unprobed")
			n.expectNoNameOut(denied, "denied")
		})
	}
}

// A forwarder on the node, such as systemd-resolved, may send its queries to an intercepted
// address. They bypass dnsguard, so the forwarder never sees its own query again.
func TestDirectThroughLocalForwarder(t *testing.T) {
	t.Parallel()
	const name = "new.uncached.example.com."
	stub := netip.MustParseAddrPort("127.0.0.53:53")
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	conn, err := n.Node.ListenPacket(t.Context(), "udp", stub.String())
	must(t, err)
	forwarder := &dns.Server{PacketConn: conn, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, m *dns.Msg) {
		q := m.Question[0]
		for _, server := range []netip.AddrPort{linkLocal4, clusterIP4, netip.AddrPortFrom(n.external.IP4, 53)} {
			ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
			reply, err := testbed.Query(ctx, n.Node.Namespace, "udp", server, q.Name, q.Qtype)
			if cancel(); err == nil && reply.Rcode != dns.RcodeServerFailure {
				reply.Id = m.Id
				_ = w.WriteMsg(reply) // a lost reply fails the lookup below
				return
			}
		}
	})}
	go func() { _ = forwarder.ActivateAndServe() }() // ends with an error when conn is closed
	defer conn.Close()

	d := n.startCache(fmt.Sprintf("upstreams: [{zones: [uncached.example.com], servers: [%v]}]", stub.Addr()))
	n.awaitIntercepted(n.pod, clusterIP4)
	n.crashDNS()
	d.awaitTotalOutage()
	await(t, "an answer from the forwarder's last server", func() bool {
		return n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, name) == uncachedAddr
	})
	for _, server := range []netip.AddrPort{linkLocal4, clusterIP4} {
		if n.answers(n.Node.Namespace, "udp", server, cachedName) {
			t.Errorf("dnsguard answered the node's query to %v, so the forwarder's could loop", server)
		}
	}
	if body := d.get("/readyz"); !strings.HasPrefix(body, "ok\n") || !strings.Contains(body, "127.0.0.53 runs on this node") {
		t.Errorf("/readyz: %s", body)
	}
}

// A daemon that kube-dns has never answered cannot tell an outage from a cut-off, so it serves only
// the host.
func TestStartWhileKubeDNSIsUnreachable(t *testing.T) {
	t.Parallel()
	for name, upstreams := range map[string]string{
		"root":      directRoot,
		"stub zone": "upstreams: [{zones: [example.com], servers: [/etc/resolv.conf]}]",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newDirectNode(t, testbed.KubeadmCorefile)
			denied := n.addPod("default/denied")
			for _, addr := range denied.Endpoints() {
				n.denyEgress(addr.Addr())
			}
			restore := n.admitOnlyPods()
			d := n.launch("a", append(intercepting(n), upstreams)...)
			defer d.stop()

			host := n.Node.Namespace
			await(t, "an answer for the host", func() bool { return n.answers(host, "udp", linkLocal4, "first.uncached.example.com.") })
			for i := range 10 {
				name := fmt.Sprint("n", i, ".uncached.example.com.")
				if got := n.getaddrinfo(testbed.Glibc, host, linkLocal4, name); got != uncachedAddr {
					t.Errorf("%s = %s, want %s", name, got, uncachedAddr)
				}
			}
			must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cartService))
			n.expectUnserved(denied)
			if body := d.get("/readyz"); strings.HasPrefix(body, "ok") {
				t.Errorf("the daemon is ready: %s", body)
			}
			// The outage alert depends on these two.
			if d.metric("dnsguard_intercept_state_info", `"waiting"`) != 1 || d.metric("dnsguard_dns_service_failing") != 0 {
				t.Error("the daemon is not waiting, or reports an outage")
			}

			restore()
			d.awaitReady()
			n.awaitIntercepted(n.pod, clusterIP4)
		})
	}
}
