//go:build linux && system

// dnsguard beside other network plugins, proxies and DNS servers.

package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// meshAnswers returns what the pod gets for various names, without TTLs.
func (n *node) meshAnswers(server netip.AddrPort) map[string]string {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), eventually)
	defer cancel()
	answers := map[string]string{}
	for name, qtype := range map[string]uint16{
		"cart.default.svc.cluster.local.":             dns.TypeA,
		"db.mesh.internal.":                           dns.TypeA,
		"db.mesh.internal.default.svc.cluster.local.": dns.TypeA,
		"echo.default.svc.cluster.local.":             dns.TypeAAAA,
		"db.pay.svc.cluster.local.":                   dns.TypeAAAA, // NODATA
		"_http._tcp.db.pay.svc.cluster.local.":        dns.TypeSRV,
		"6.7.96.10.in-addr.arpa.":                     dns.TypePTR,
		"www.example.com.":                            dns.TypeA, // CNAME
		"www.example.com.default.svc.cluster.local.":  dns.TypeA,
		"missing.example.com.":                        dns.TypeA,
		"text.example.com.":                           dns.TypeTXT, // truncated over UDP
	} {
		for _, network := range []string{"udp", "tcp"} {
			m, err := testbed.Query(ctx, n.pod.Namespace, network, server, name, qtype)
			must(n.t, err)
			for _, rr := range m.Answer {
				rr.Header().Ttl = 0
			}
			answers[network+" "+name] = fmt.Sprintf("%s tc=%t %v", dns.RcodeToString[m.Rcode], m.Truncated, m.Answer)
		}
	}
	for _, libc := range []testbed.Libc{testbed.Glibc, testbed.Musl} {
		for _, name := range []string{"cart", "echo", "db.pay", "db.mesh.internal", "api.example.com", "missing"} {
			answers[string(libc)+" "+name] = n.getaddrinfo(libc, n.pod.Namespace, server, name)
		}
	}
	return answers
}

// TestIstio runs a pod with Istio's traffic capture, with and without DNS capture,
// on a node with dnsguard and on a control node.
func TestIstio(t *testing.T) {
	t.Parallel()
	testenv.Require(t)
	for _, captureDNS := range []bool{true, false} {
		t.Run(fmt.Sprint("capture=", captureDNS), func(t *testing.T) {
			t.Parallel()
			forEachFamily(t, func(t *testing.T, f family) { testIstio(t, f.clusterIP, captureDNS) })
		})
	}
}

func testIstio(t *testing.T, server netip.AddrPort, captureDNS bool) {
	control := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.start("first", intercepting(n)...)
	control.injectSidecar(server, captureDNS)
	n.injectSidecar(server, captureDNS)

	want := control.meshAnswers(server)
	if got := want["glibc db.mesh.internal"]; (got == "240.240.0.1") != captureDNS {
		t.Fatalf("the ServiceEntry resolves to %s on the control node", got)
	}
	for _, cache := range []string{"cold", "warm"} {
		if diff := cmp.Diff(want, n.meshAnswers(server)); diff != "" {
			t.Errorf("answers with a %s cache (-control +dnsguard):\n%s", cache, diff)
		}
	}
	const repeated = "v4only.example.com."
	for _, network := range []string{"udp", "tcp"} {
		must(t, n.query(n.pod.Namespace, network, server, repeated))
		before := n.count(repeated, dns.TypeA)
		for range 20 {
			must(t, n.query(n.pod.Namespace, network, server, repeated))
		}
		if got := n.count(repeated, dns.TypeA) - before; got > extraQueries {
			t.Errorf("%d of 20 %s queries for a cached name reached CoreDNS", got, network)
		}
	}

	d.kill()
	if diff := cmp.Diff(want, n.meshAnswers(server)); diff != "" {
		t.Errorf("answers after a crash (-control +dnsguard):\n%s", diff)
	}
}

// TestPodsBehindGateway checks a node whose routes to its pods, including CoreDNS, do not lead to
// their veths. Kube-OVN has a logical router in between, and EKS with security groups the VPC.
func TestPodsBehindGateway(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		n.declareLocal(n.dns...)
		n.routeThroughGateway()
		if guarded {
			n.startCache()
			n.awaitCached(n.pod)
		}
		servers := append(testbed.Endpoints(n.dns...), clusterIP4)
		if n.IPv6 {
			servers = append(servers, clusterIP6)
		}
		for _, server := range servers {
			for _, p := range n.clientPaths()[:2] {
				p.expect(t, server, cachedName, "192.0.2.1")
			}
		}
		for _, libc := range []testbed.Libc{testbed.Glibc, testbed.Musl} {
			for _, from := range []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace} {
				if got := n.getaddrinfo(libc, from, clusterIP4, "cart"); got != "10.96.7.5" {
					t.Errorf("%s in %v: cart = %q", libc, from, got)
				}
			}
		}
	})
}

// kube-router's service proxy assigns every ClusterIP to kube-dummy-if, and no socket is bound to
// them. The node's DNAT rules stand in for IPVS.
func TestKubeRouterServiceProxy(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.run("ip", "link", "add", "kube-dummy-if", "up", "type", "bridge")
	n.run("ip", "address", "add", clusterIP4.Addr().String(), "dev", "kube-dummy-if")
	n.run("ip", "route", "replace", "local", clusterIP4.Addr().String(), "dev", "kube-dummy-if", "table", "local", "src", n.Node.IP4.String())
	for _, p := range n.clientPaths() { // the control
		p.expect(t, clusterIP4, cachedName, "192.0.2.1")
	}
	d := n.start("a", intercepting(n)...)
	n.awaitServed("running", everyPath)
	if line := d.logged("kube-dummy-if"); line != "" {
		t.Errorf("want no warning: %s", line)
	}
	d.stop()
	n.awaitServed("stopped", noPath)
}

// kube-dns on GKE is dnsmasq, which accepts 20 TCP connections from the whole cluster.
func TestDnsmasq(t *testing.T) {
	t.Parallel()
	n := newEmptyNode(t)
	exe, err := exec.LookPath("dnsmasq")
	if err != nil {
		hostenv.Missing(t, err)
	}
	kubeDNS := &testbed.DNSPod{Pod: testenv.AddPod(t, n.Testbed, "dnsmasq")}
	_, err = kubeDNS.Start(testbed.Command{Path: exe, Args: []string{"--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--address=/cluster.local/10.96.7.7", "--local=/cluster.local/"}})
	must(t, err)
	n.pod = n.addPod("default/client")
	n.setEndpoints(kubeDNS)
	const name = "db.pay.svc.cluster.local."
	await(t, "dnsmasq", func() bool { return n.answers(n.pod.Namespace, "tcp", clusterIP4, name) })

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

// newIPv6OnlyNode is like newCoreDNSNode, but the DNS Service has only its IPv6 address.
func newIPv6OnlyNode(t *testing.T, corefile string) *node {
	t.Helper()
	n := newCoreDNSNode(t, corefile)
	if !n.IPv6 {
		hostenv.Missing(t, errors.New("the kernel has no IPv6"))
	}
	n.update(func(c *cluster) { c.clusterIPs = []netip.AddrPort{clusterIP6} })
	n.noServiceEnv = true
	n.env = []string{"KUBE_DNS_SERVICE_HOST=" + clusterIP6.Addr().String()}
	return n
}

// kops adds dns64 to the Corefile of IPv6 clusters. It synthesizes addresses only for queries over
// IPv6.
func TestDNS64(t *testing.T) {
	t.Parallel()
	n := newIPv6OnlyNode(t, strings.Replace(testbed.KubeadmCorefile, "errors", "errors\ndns64", 1))
	lookUp := func(when string) {
		for _, libc := range []testbed.Libc{testbed.Glibc, testbed.Musl} {
			if got, want := n.getaddrinfo(libc, n.pod.Namespace, clusterIP6, "v4only.example.com"), "192.0.2.3 64:ff9b::c000:203"; got != want {
				t.Errorf("%s: %s got %s, want %s", when, libc, got, want)
			}
		}
	}
	lookUp("without dnsguard")
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	lookUp("with dnsguard")
	n.awaitIntercepted(n.pod, clusterIP6)

	n.update(func(c *cluster) { c.clusterIPs = nil })
	d.awaitWarning("Corefile:3: dns64")
	if got, want := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, "v4only.example.com"), "192.0.2.3"; got != want {
		t.Errorf("over IPv4 in a dual-stack cluster: got %s, want %s", got, want)
	}
}

// The manifests' default for listen is an IPv4 address.
func TestIPv6OnlyWithDefaultListen(t *testing.T) {
	t.Parallel()
	n := newIPv6OnlyNode(t, testbed.KubeadmCorefile)
	d := n.start("a", "intercept: {mode: cluster-ip}", "listen: [169.254.20.10]")
	defer d.stop()
	for _, from := range []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace} {
		for _, libc := range []testbed.Libc{testbed.Glibc, testbed.Musl} {
			if got, want := n.getaddrinfo(libc, from, clusterIP6, "echo"), "10.96.7.1 fd00:10:96::7:1"; got != want {
				t.Errorf("%s in %v: got %s, want %s", libc, from, got, want)
			}
		}
	}
	n.awaitIntercepted(n.pod, clusterIP6)
	await(t, "readiness without a warning", func() bool { return d.get("/readyz") == "ok" })
}

// TestListenerBesideNodeLocal kills the daemon, which leaves dnsguard0 behind, while NodeLocal
// DNSCache is running, removed and returning.
func TestListenerBesideNodeLocal(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	zones := []*testbed.Zone{wildcardZone(t, "nodelocal.example.", 0, nodeLocalAnswer), testbed.ClusterZone()}
	listen := func(addrs ...netip.AddrPort) *testbed.DNSServer {
		server, err := testbed.NewDNSServer(t.Context(), n.Node.Namespace, zones, addrs...)
		must(t, err)
		return server
	}

	// An address looks abandoned until NodeLocal has bound it. The daemon ends each takeover
	// separately, and for host-network clients nothing else does.
	d := n.start("a", intercepting(n)...)
	n.addNodeLocalInterface("nodelocaldns")
	d.awaitWarningAbout("NodeLocal DNSCache is not running", n.servers()...)
	var servers []*testbed.DNSServer
	for _, addr := range n.servers() {
		servers = append(servers, listen(addr))
		d.awaitWarningAbout("such as NodeLocal DNSCache", addr)
	}
	d.kill()
	n.expectNodeLocal("running", n.clientPaths())

	for _, server := range servers {
		must(t, server.Close())
	}
	n.run("ip", "link", "del", "nodelocaldns")
	nft(t, n.Node.Namespace, "delete table inet nodelocal")
	n.awaitServed("NodeLocal removed", noPath)

	n.start("b", intercepting(n)...).kill()
	n.addNodeLocalInterface("nodelocaldns")
	returned := listen(n.servers()...)
	n.expectNodeLocal("returned", n.clientPaths())
	must(t, returned.Close())
}

// awaitWarningAbout waits until one line of /readyz has the text and all of the servers' addresses.
func (d *daemon) awaitWarningAbout(text string, servers ...netip.AddrPort) {
	d.t.Helper()
	texts := []string{text}
	for _, server := range servers {
		texts = append(texts, server.Addr().String())
	}
	await(d.t, fmt.Sprintf("a warning with %q", texts), func() bool {
		lines := strings.Split(d.get("/readyz"), "\n")
		return slices.ContainsFunc(lines, func(line string) bool { return containsAll(line, texts) })
	})
}

// Only NodeLocal DNSCache resolves this name, so an answer shows that the query was not diverted.
const nodeLocalName, nodeLocalAnswer = "a.nodelocal.example.", "192.0.2.9"

// addNodeLocalInterface assigns the nameserver addresses to a new interface and exempts them from
// tracking, as NodeLocal DNSCache does before it listens.
func (n *node) addNodeLocalInterface(iface string) {
	n.t.Helper()
	n.run("ip", "link", "add", iface, "type", "bridge")
	for _, server := range n.servers() {
		n.run("ip", "address", "add", server.Addr().String(), "dev", iface, "nodad")
		must(n.t, n.Node.AwaitAddresses(server.Addr()))
	}
	nft(n.t, n.Node.Namespace, `table inet nodelocal {
		chain pre { type filter hook prerouting priority raw; th dport 53 fib daddr type local notrack; }
		chain out { type filter hook output priority raw; th dport 53 fib daddr type local notrack; th sport 53 notrack; }
	}`)
}

// addNodeLocal adds NodeLocal DNSCache's interface, and a policy that lets n.pod reach nothing
// else. The result starts CoreDNS on the node, bound to the wildcard address.
func (n *node) addNodeLocal(iface string) (start func() *testbed.Process) {
	n.t.Helper()
	zone := wildcardZone(n.t, "nodelocal.example.", 0, nodeLocalAnswer)
	stub, err := n.AddDNS(n.t.Context(), "stub", zone, testbed.ClusterZone())
	must(n.t, err)
	n.addNodeLocalInterface(iface)
	nft(n.t, n.Node.Namespace, fmt.Sprintf(`table inet nodelocal {
		chain netpol { type filter hook forward priority 0; iifname %q drop; }
	}`, n.pod.HostLink()))
	return func() *testbed.Process {
		return n.startNodeCache(fmt.Sprintf(".:53 {\nbind 0.0.0.0\nforward . %v\n}\n", stub.IP4))
	}
}

// expectNodeLocal checks that NodeLocal DNSCache answers on each path, at every nameserver address.
func (n *node) expectNodeLocal(when string, paths []clientPath) {
	n.t.Helper()
	var answered atomic.Int32
	var queries sync.WaitGroup
	for _, server := range n.servers() {
		for _, p := range paths {
			queries.Go(func() {
				if got := p.resolve(server, nodeLocalName); got == nodeLocalAnswer {
					answered.Add(1)
				} else {
					n.t.Errorf("%s: %v to %v: got %s", when, p, server, got)
				}
			})
		}
	}
	queries.Wait()
	n.t.Logf("%s: NodeLocal answered %d of %d queries", when, answered.Load(), len(paths)*len(n.servers()))
}

// A cache that binds the wildcard address keeps its queries, also after dnsguard has stopped.
func TestBesideWildcardNodeLocal(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ mode, iface string }{
		"observe":         {"observe", "nodelocaldns"},
		"cluster-ip":      {"cluster-ip", "nodelocaldns"},
		"other interface": {"cluster-ip", "dnscache0"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.addNodeLocal(tt.iface)()
			n.expectNodeLocal("control", n.clientPaths())
			d := n.start("a", append(intercepting(n), "intercept: {mode: "+tt.mode+"}")...)
			n.expectNodeLocal("running", n.clientPaths())
			if line := d.logged("is not running"); line != "" {
				t.Errorf("dnsguard takes a working cache for a leftover: %s", line)
			}
			d.stop()
			n.expectNodeLocal("stopped", n.clientPaths())
		})
	}
}

// The takeover from a killed NodeLocal outlives dnsguard. Pods still reach NodeLocal when it
// returns.
func TestPodsReturnToNodeLocalWithoutDaemon(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	start := n.addNodeLocal("nodelocaldns")
	nodeLocal := start()
	pod, host := n.clientPaths()[:2], n.clientPaths()[2:]
	n.expectNodeLocal("control", pod)
	d := n.start("a", intercepting(n)...)
	nodeLocal.Kill()
	d.awaitWarning("NodeLocal DNSCache is not running")
	d.stop()
	for _, p := range host {
		p.expect(t, linkLocal4, cachedName, "192.0.2.1")
	}
	start()
	n.expectNodeLocal("returned", pod)
}
