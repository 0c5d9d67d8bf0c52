//go:build linux

package node

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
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
	t           *testing.T
	dns         []*testbed.DNSPod
	external    *testbed.DNSPod // the resolver that CoreDNS forwards to; nil with fake DNS pods
	nameservers []netip.Addr    // of CoreDNS pods that are started afterwards; at first, external's
	pod         *testbed.Pod    // default/client
	dir         string          // for configuration files and sockets
	exe         string          // the dnsguard binary
	cluster     cluster

	// These apply to dnsguard processes that are started afterwards.
	corefile     string   // mounted as /etc/coredns/Corefile, unless empty
	resolvConf   string   // mounted as /etc/resolv.conf, unless empty
	env          []string // additional environment variables
	launcher     []string // a command that executes its arguments, such as unshare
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
	n.startCoreDNS()
	return n
}

// startCoreDNS starts two CoreDNS pods, and makes them the endpoints of kube-dns.
func (n *node) startCoreDNS() {
	n.t.Helper()
	n.dns = []*testbed.DNSPod{n.addCoreDNS("dns-a"), n.addCoreDNS("dns-b")}
	n.setEndpoints(n.dns...)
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
	n.external = n.addResolver("external")
	n.nameservers = []netip.Addr{n.external.IP4}
	return n
}

// newEmptyNode returns a node without any pods.
func newEmptyNode(t *testing.T) *node {
	t.Helper()
	testenv.Require(t)
	exe := built(t)
	if realTime {
		testenv.RealTime(t)
	}
	dir := hostenv.SocketDir(t)
	n := &node{
		Testbed: testenv.New(t),
		t:       t,
		dir:     dir,
		exe:     exe,
		cluster: cluster{
			endpoints:  map[string][]clusterEndpoint{},
			services:   map[string]testbed.ServiceSpec{},
			namespaces: map[string]string{},
		},
	}
	must(t, os.WriteFile(n.kubeconfig(), []byte(testbed.Kubeconfig), 0o644))
	n.connectAPI()
	return n
}

// addCoreDNS starts a CoreDNS pod with n.corefile. It is not yet an endpoint.
func (n *node) addCoreDNS(name string) *testbed.DNSPod {
	n.t.Helper()
	d, err := n.AddCoreDNS(n.t.Context(), name, tool(n.t, "e2e/tools/coredns"), n.corefile, n.nameservers...)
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
		c.pods = append(c.pods, clusterPod{
			name:      name,
			namespace: namespace,
			pod:       pod,
			metadata:  strings.Join(metadata, ", "),
		})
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
		test(t, family{clusterIP: clusterIP4, linkLocal: linkLocal4})
	})
	t.Run("IPv6", func(t *testing.T) {
		t.Parallel()
		if _, err := os.Stat("/proc/sys/net/ipv6"); err != nil {
			hostenv.Missing(t, err)
		}
		test(t, family{clusterIP: clusterIP6, linkLocal: linkLocal6})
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

// servers returns the ClusterIP and the link-local address of each family.
func (n *node) servers() []netip.AddrPort {
	if n.IPv6 {
		return []netip.AddrPort{clusterIP4, linkLocal4, clusterIP6, linkLocal6}
	}
	return []netip.AddrPort{clusterIP4, linkLocal4}
}

// eventually is the timeout for events that must happen. It allows for a loaded host. It must stay
// below 30 s, the default TTL and lease, so that their expiry does not hide a missing invalidation.
const eventually = 20 * time.Second

// await polls until ok returns true and returns how long that took. It fails the test
// on a timeout.
func await(t *testing.T, what string, ok func() bool) time.Duration {
	t.Helper()
	return awaitWithin(t, eventually, what, ok)
}

// awaitWithin is await with another timeout. ok is called once more after that has passed, in case
// the host was stalled.
func awaitWithin(t *testing.T, timeout time.Duration, what string, ok func() bool) time.Duration {
	t.Helper()
	start := time.Now()
	for {
		expired := time.Since(start) > timeout
		if ok() {
			return time.Since(start)
		}
		if expired {
			t.Fatalf("timed out waiting for: %s", what)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// awaitNoError is like await, and reports the last error if it times out.
func awaitNoError(t *testing.T, check func() error) {
	t.Helper()
	var err error
	defer func() {
		if err != nil {
			t.Log(err)
		}
	}()
	await(t, "a check to pass", func() bool {
		err = check()
		return err == nil
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// uncachedAddr is the address of every name under uncached.example.com.
const uncachedAddr = "192.0.2.5"

// usualReplyTime is the latency of a nearby resolver. The guard can delete a flow much sooner.
const usualReplyTime = 20 * time.Millisecond

// serviceName returns the full name of a Service in the namespace "default".
func serviceName(name string) string { return name + ".default.svc.cluster.local." }

const (
	cartPod     = "shop/cart-7d4b9-x2x9k"
	cartService = "cart.default.svc.cluster.local."
	deadDomain  = "broken.test:53 {\n    forward . 127.0.0.1:9\n}\n" // a server block
	statusFine  = "DNS on this node is fine."
)
