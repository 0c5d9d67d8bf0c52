//go:build linux && system

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// Exit codes of dnsguard.
const (
	exitOK      = 0
	exitFailure = 1
)

// The DNS addresses that clients use.
var (
	listen4    = netip.MustParseAddrPort("172.30.0.2:53") // the node's address
	clusterIP4 = netip.MustParseAddrPort("10.96.0.10:53")
	clusterIP6 = netip.MustParseAddrPort("[fd00:10:96::a]:53")
	linkLocal4 = netip.MustParseAddrPort("169.254.20.10:53")
	linkLocal6 = netip.MustParseAddrPort("[fd53:dd:20::10]:53")
	loopback53 = netip.MustParseAddrPort("127.0.0.1:53")
)

// cachedName is a name in testbed.ExternalZone with a TTL of 300 s.
const cachedName = "www.example.com."

// node is a testbed with two DNS pods, a client pod and the API objects for them.
// dnsguard runs only after start, so an untouched node is a control.
type node struct {
	*testbed.Testbed
	t        *testing.T
	dns      []*testbed.DNSPod
	external *testbed.DNSPod // the resolver that CoreDNS forwards to; nil with fake DNS pods
	pod      *testbed.Pod    // default/client
	dir      string          // for configuration files and sockets
	exe      string          // the dnsguard binary
	cluster  cluster

	// These apply to dnsguard processes that are started afterwards.
	corefile     string   // mounted as /etc/coredns/Corefile, unless empty
	env          []string // additional environment variables
	noServiceEnv bool     // omit KUBE_DNS_SERVICE_HOST, as for a pod older than the Service
}

// newNode returns a node whose DNS pods are fakes that serve testbed.ClusterZone
// and testbed.ExternalZone.
func newNode(t *testing.T) *node {
	t.Helper()
	n := newEmptyNode(t)
	n.dns = testenv.AddDNS(t, n.Testbed, "dns-a", "dns-b")
	n.pod = n.addPod("default/client")
	n.setEndpoints(n.dns...)
	return n
}

// newCoreDNSNode returns a node whose DNS pods run CoreDNS with the given Corefile.
// They serve n.cluster, and their /etc/resolv.conf points to n.external. The changes
// are made before they start, so there is no need to wait for them.
func newCoreDNSNode(t *testing.T, corefile string, changes ...func(*cluster)) *node {
	t.Helper()
	n := newCoreDNSNodeWithoutPods(t, corefile, changes...)
	n.dns = []*testbed.DNSPod{n.addCoreDNS("dns-a"), n.addCoreDNS("dns-b")}
	n.setEndpoints(n.dns...)
	return n
}

// newCoreDNSNodeWithoutPods is newCoreDNSNode without the DNS pods.
func newCoreDNSNodeWithoutPods(t *testing.T, corefile string, changes ...func(*cluster)) *node {
	t.Helper()
	n := newEmptyNode(t)
	n.corefile = corefile
	n.cluster.services = map[string]testbed.ServiceSpec{
		"default/kubernetes": {ClusterIPs: []string{"10.96.0.1"}},
		"default/echo":       {ClusterIPs: []string{"10.96.7.1", "fd00:10:96::7:1"}},
		"default/cart":       {ClusterIPs: []string{"10.96.7.5"}},
		"pay/db":             {ClusterIPs: []string{"10.96.7.6"}},
	}
	for _, change := range changes {
		change(&n.cluster)
	}
	n.pod = n.addPod("default/client")
	var err error
	n.external, err = n.AddDNS(t.Context(), "external", testbed.ExternalZone(), testbed.RootZone())
	must(t, err)
	return n
}

// withPlugin returns kubeadm's Corefile with a plugin added, from line 3.
func withPlugin(plugin string) string {
	return strings.Replace(testbed.KubeadmCorefile, "errors", "errors\n"+plugin, 1)
}

// withOption returns kubeadm's Corefile with other options of the kubernetes plugin in place of
// "pods insecure".
func withOption(options string) string {
	return strings.Replace(testbed.KubeadmCorefile, "pods insecure", options, 1)
}

func newEmptyNode(t *testing.T) *node {
	t.Helper()
	testenv.Require(t)
	exe := built(t)
	dir, err := os.MkdirTemp("", "dg") //nolint:usetesting // t.TempDir is too long for a socket path
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	n := &node{
		Testbed: testenv.New(t), t: t, dir: dir, exe: exe,
		cluster: cluster{endpoints: map[string][]clusterEndpoint{}, services: map[string]testbed.ServiceSpec{}, namespaces: map[string]string{}},
	}
	must(t, os.WriteFile(n.kubeconfig(), []byte(testbed.Kubeconfig), 0o600))
	n.connectAPI()
	return n
}

// addCoreDNS starts a CoreDNS pod with n.corefile. It is not yet an endpoint.
func (n *node) addCoreDNS(name string) *testbed.DNSPod {
	n.t.Helper()
	d, err := n.AddCoreDNS(n.t.Context(), name, tool(n.t, "e2e/tools/coredns"), n.corefile, n.external.IP4)
	must(n.t, err)
	return d
}

// addPod creates the pod "namespace/name" and its API object. metadata holds
// additional fields in YAML flow style, such as "labels: {app: web}".
func (n *node) addPod(name string, metadata ...string) *testbed.Pod {
	n.t.Helper()
	namespace, name, ok := strings.Cut(name, "/")
	if !ok {
		n.t.Fatalf("addPod(%q): want namespace/name", namespace)
	}
	pod := testenv.AddPod(n.t, n.Testbed, name)
	n.update(func(c *cluster) {
		c.pods = append(c.pods, clusterPod{name: name, namespace: namespace, pod: pod, metadata: strings.Join(metadata, ", ")})
	})
	return pod
}

// setEndpoints makes the pods the only endpoints of kube-dns, first in kube-proxy
// and then in the API.
func (n *node) setEndpoints(pods ...*testbed.DNSPod) {
	n.t.Helper()
	must(n.t, n.DNS.SetEndpoints(testbed.Endpoints(pods...)...))
	n.update(func(c *cluster) {
		for kind := range c.endpoints {
			c.endpoints[kind] = nil
		}
		for _, d := range pods {
			c.setEndpoint(d, "")
		}
	})
}

// update changes the API objects, for both CoreDNS and dnsguard. It does not wait
// for them to notice, and does not reprogram kube-proxy.
func (n *node) update(change func(*cluster)) {
	n.t.Helper()
	change(&n.cluster)
	must(n.t, n.API.SetObjects(n.cluster.manifest()))
}

// connectAPI makes the API server reachable from the node, as it is on a new one.
func (n *node) connectAPI() {
	n.t.Helper()
	_, err := n.API.Listen(n.Node.Namespace)
	must(n.t, err)
}

// disconnectAPI ends dnsguard's watches and refuses new ones. CoreDNS keeps its own.
func (n *node) disconnectAPI() { n.API.Disconnect(n.Node.Namespace) }

func (n *node) kubeconfig() string { return filepath.Join(n.dir, "kubeconfig") }

// family holds the DNS addresses of one IP family.
type family struct{ clusterIP, linkLocal netip.AddrPort }

// addr returns the pod's address in this family.
func (f family) addr(pod *testbed.Pod) netip.Addr {
	if f.clusterIP.Addr().Is4() {
		return pod.IP4
	}
	return pod.IP6
}

// forEachFamily runs test as parallel subtests for IPv4 and IPv6.
func forEachFamily(t *testing.T, test func(*testing.T, family)) {
	t.Helper()
	testenv.Require(t)
	t.Run("IPv4", func(t *testing.T) {
		t.Parallel()
		test(t, family{clusterIP4, linkLocal4})
	})
	t.Run("IPv6", func(t *testing.T) {
		t.Parallel()
		if _, err := os.Stat("/proc/sys/net/ipv6"); err != nil {
			testenv.Missing(t, err)
		}
		test(t, family{clusterIP6, linkLocal6})
	})
}

// withControl runs test as two parallel subtests. Each should create a node, and
// start dnsguard on it only if guarded is true.
func withControl(t *testing.T, test func(t *testing.T, guarded bool)) {
	t.Helper()
	testenv.Require(t)
	for _, name := range []string{"control", "dnsguard"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, name == "dnsguard")
		})
	}
}

// getaddrinfo resolves name in a new process with the search list of the pod, or
// of the namespace "default" on the host. options are added to resolv.conf. It returns
// the sorted addresses separated by spaces, or an error code such as "EAI_AGAIN".
// Calls may run concurrently with each other, but not with addPod.
func (n *node) getaddrinfo(libc testbed.Libc, from *testbed.Namespace, server netip.AddrPort, name string, options ...string) string {
	n.t.Helper()
	namespace := "default"
	for _, p := range n.cluster.pods {
		if p.pod.Namespace == from {
			namespace = cmp.Or(p.namespace, namespace)
		}
	}
	var out string
	stub, err := testbed.StartStub(from, testbed.Command{Path: libcProgram(n.t, libc)}, testbed.ResolvConf(server.Addr(), namespace, options...))
	if err == nil {
		out, err = stub.Lookup(name)
		err = errors.Join(err, stub.Close())
	}
	if err != nil {
		n.t.Errorf("%s in %v: %v", libc, from, err)
	}
	result, _, _ := strings.Cut(out, "\n")
	return result
}

// count returns how many queries for a name and type have reached n.dns.
func (n *node) count(name string, qtype uint16) int {
	n.t.Helper()
	sum := 0
	for _, d := range n.dns {
		counts, err := d.Counts()
		if err != nil {
			n.t.Error(err)
		}
		sum += counts[testbed.Question{Name: dns.CanonicalName(name), Type: qtype}]
	}
	return sum
}

// upstreamQueries returns how many A queries for cachedName have reached n.dns.
func (n *node) upstreamQueries() int { return n.count(cachedName, dns.TypeA) }

// query sends one A query from a new socket. It returns an error unless a positive
// answer arrives within 2 s.
func (n *node) query(from *testbed.Namespace, network string, server netip.AddrPort, name string) error {
	ctx, cancel := context.WithTimeout(n.t.Context(), 2*time.Second)
	defer cancel()
	reply, err := testbed.Query(ctx, from, network, server, name, dns.TypeA)
	switch {
	case err != nil:
		return err
	case reply.Rcode != dns.RcodeSuccess || len(reply.Answer) == 0:
		return fmt.Errorf("answer to %s: %v", name, reply)
	}
	return nil
}

// tryQuery returns the response to one query, or nil if there is none. Calls may run concurrently.
func (n *node) tryQuery(from *testbed.Pod, network string, server netip.AddrPort, name string, qtype uint16, timeout time.Duration) *dns.Msg {
	ctx, cancel := context.WithTimeout(n.t.Context(), timeout)
	defer cancel()
	m, err := testbed.Query(ctx, from.Namespace, network, server, name, qtype)
	if err != nil {
		return nil
	}
	return m
}

// isFailure reports whether a result of tryQuery says nothing about the name.
func isFailure(m *dns.Msg) bool { return m == nil || m.Rcode == dns.RcodeServerFailure }

// servers returns the ClusterIP and the link-local address of each family.
func (n *node) servers() []netip.AddrPort {
	if n.IPv6 {
		return []netip.AddrPort{clusterIP4, linkLocal4, clusterIP6, linkLocal6}
	}
	return []netip.AddrPort{clusterIP4, linkLocal4}
}

// flowsFrom returns the node's UDP/53 conntrack entries for one client.
func (n *node) flowsFrom(addr netip.Addr) []testbed.Flow {
	n.t.Helper()
	all, err := n.Node.Flows()
	if err != nil {
		n.t.Fatal(err)
	}
	var out []testbed.Flow
	for _, f := range all {
		if f.Client.Addr() == addr {
			out = append(out, f)
		}
	}
	return out
}

// intercepting returns the settings that make dnsguard intercept the ClusterIP.
func intercepting(n *node) []string {
	addrs := linkLocal4.Addr().String()
	if n.IPv6 {
		addrs += fmt.Sprintf(", %q", linkLocal6.Addr())
	}
	return []string{"intercept: {mode: cluster-ip}", "listen: [" + addrs + "]"}
}

// nft runs nft in a namespace, with a script or with arguments.
func nft(t *testing.T, ns *testbed.Namespace, script string, args ...string) string {
	t.Helper()
	if script != "" {
		args = []string{"-f", "-"}
	}
	out, err := ns.Run(t.Context(), script, "nft", args...)
	testenv.Must(t, err)
	return out
}

// intercepted reports whether dnsguard answers a UDP query of the pod, in which case
// the query creates no conntrack entry. Access probes do, but from other ports.
func (n *node) intercepted(pod *testbed.Pod, server netip.AddrPort) bool {
	n.t.Helper()
	conn, err := pod.Dial(n.t.Context(), "udp", server.String())
	must(n.t, err)
	defer func() { _ = conn.Close() }()
	source := conn.LocalAddr().(*net.UDPAddr).AddrPort()
	tracked := func() bool {
		return slices.ContainsFunc(n.flowsFrom(source.Addr().Unmap()), func(f testbed.Flow) bool { return f.Client.Port() == source.Port() })
	}
	if tracked() { // an earlier query had the same port
		return n.intercepted(pod, server)
	}
	reply, _, err := new(dns.Client).ExchangeWithConn(new(dns.Msg).SetQuestion(cachedName, dns.TypeA), &dns.Conn{Conn: conn})
	if err != nil || len(reply.Answer) == 0 {
		n.t.Errorf("query from %v to %v: %v, %v", pod, server, reply, err)
	}
	return !tracked()
}

// leftovers returns dnsguard's interface and nftables tables on the node.
func (n *node) leftovers() (out []string) {
	n.t.Helper()
	if strings.Contains(n.run("ip", "link"), "dnsguard0") {
		out = append(out, "interface dnsguard0")
	}
	for line := range strings.Lines(nft(n.t, n.Node.Namespace, "", "list", "tables")) {
		if strings.Contains(line, "dnsguard") {
			out = append(out, strings.TrimSpace(line))
		}
	}
	return out
}

// run runs a program on the node and returns what it prints.
func (n *node) run(name string, args ...string) string {
	n.t.Helper()
	out, err := n.Node.Run(n.t.Context(), "", name, args...)
	testenv.Must(n.t, err)
	return out
}

// eventually is the timeout for events that must happen. It allows for a loaded host.
const eventually = 20 * time.Second

// await polls until ok returns true and returns how long that took. It fails the test
// on a timeout.
func await(t *testing.T, what string, ok func() bool) time.Duration {
	t.Helper()
	return awaitWithin(t, eventually, what, ok)
}

func awaitWithin(t *testing.T, timeout time.Duration, what string, ok func() bool) time.Duration {
	t.Helper()
	start := time.Now()
	for !ok() {
		if time.Since(start) > timeout {
			t.Fatalf("timed out waiting for: %s", what)
		}
		time.Sleep(20 * time.Millisecond)
	}
	return time.Since(start)
}
