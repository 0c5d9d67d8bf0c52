//go:build linux

package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// The interfaces by which dnsguard recognizes a dataplane.
const (
	cilium = "cilium_host"
	calico = "bpfin.cali"
)

const (
	besideDataplane = "intercept: {mode: cluster-ip, ebpfDataplane: true}"
	// ciliumLease is how late a policy may apply to a running pod.
	ciliumLease = 5 * time.Second
)

// dataplaneLayout is a configuration of the model, and the place of the DNS pods.
type dataplaneLayout struct {
	testbed.DataplaneConfig
	remoteDNS bool
}

func (l dataplaneLayout) String() string {
	place := "local"
	if l.remoteDNS {
		place = "remote"
	}
	name := fmt.Sprintf("%v,%v,%s", l.Translation, l.Transport, place)
	if l.Legacy {
		name += ",legacy"
	}
	return name
}

func ciliumWith(translation testbed.Translation, transport testbed.Transport) dataplaneLayout {
	config := testbed.DataplaneConfig{Interface: cilium, Translation: translation, Transport: transport}
	return dataplaneLayout{DataplaneConfig: config, remoteDNS: true}
}

// forEachDataplane is withControl for both translations, with and without a tunnel, and with local
// and remote DNS pods. One more layout delivers through the veths' egress hooks.
func forEachDataplane(t *testing.T, test func(t *testing.T, l dataplaneLayout, guarded bool)) {
	t.Helper()
	legacy := ciliumWith(testbed.InTC, testbed.Native)
	legacy.Legacy = true
	layouts := []dataplaneLayout{legacy}
	for _, translation := range []testbed.Translation{testbed.AtSocket, testbed.InTC} {
		for _, transport := range []testbed.Transport{testbed.Native, testbed.VXLAN} {
			remote := ciliumWith(translation, transport)
			local := remote
			local.remoteDNS = false
			layouts = append(layouts, remote, local)
		}
	}
	for _, l := range layouts {
		t.Run(l.String(), func(t *testing.T) {
			t.Parallel()
			withControl(t, func(t *testing.T, guarded bool) { test(t, l, guarded) })
		})
	}
}

// newDataplaneNode returns a node on the model, with two CoreDNS pods.
func newDataplaneNode(t *testing.T, l dataplaneLayout) (*node, *testbed.Dataplane) {
	t.Helper()
	n := newCoreDNSNodeWithoutPods(t, testbed.KubeadmCorefile)
	n.addDNSPods(l.remoteDNS, func(name string) (*testbed.DNSPod, error) {
		add := n.AddCoreDNS
		if l.remoteDNS {
			add = n.AddRemoteCoreDNS
		}
		return add(t.Context(), name, tool(t, "e2e/tools/coredns"), n.corefile, n.external.IP4)
	})
	return n, testenv.StartDataplane(t, n.Testbed, l.DataplaneConfig)
}

// newRemoteDNSNode is like newNode, but the fake DNS pods are on another node.
func newRemoteDNSNode(t *testing.T) *node {
	t.Helper()
	n := newEmptyNode(t)
	n.corefile = testbed.KubeadmCorefile
	n.pod = n.addPod("default/client")
	n.addDNSPods(true, func(name string) (*testbed.DNSPod, error) {
		return n.AddRemoteDNS(t.Context(), name, testbed.ClusterZone(), testbed.ExternalZone())
	})
	return n
}

func (n *node) addDNSPods(remote bool, add func(name string) (*testbed.DNSPod, error)) {
	n.t.Helper()
	for _, name := range []string{"dns-a", "dns-b"} {
		d, err := add(name)
		must(n.t, err)
		n.dns = append(n.dns, d)
	}
	n.setEndpoints(n.dns...)
	if !remote {
		n.declareLocal(n.dns...)
	}
}

// families returns the IP families of the testbed.
func (n *node) families() []family {
	if n.IPv6 {
		return []family{{clusterIP: clusterIP4, linkLocal: linkLocal4}, {clusterIP: clusterIP6, linkLocal: linkLocal6}}
	}
	return []family{{clusterIP: clusterIP4, linkLocal: linkLocal4}}
}

// servedFromCache sends a UDP query for cachedName in each family, and reports whether all were
// answered without reaching kube-dns.
func (n *node) servedFromCache(pod *testbed.Pod) bool {
	before := n.upstreamQueries()
	for _, f := range n.families() {
		if !n.answers(pod.Namespace, "udp", f.clusterIP, cachedName) {
			return false
		}
	}
	return n.upstreamQueries() == before
}

func (n *node) awaitServedFromCache(pod *testbed.Pod) {
	n.t.Helper()
	await(n.t, pod.Name+" to be served from the cache", func() bool { return n.servedFromCache(pod) })
}

// expectUncached requires that each of the pod's queries is answered by kube-dns. They take long
// enough for a series of probes.
func (n *node) expectUncached(pod *testbed.Pod) {
	n.t.Helper()
	const queries = 20
	var streams []*stream
	for _, f := range n.families() {
		streams = append(streams, &stream{
			name: pod.Name,
			ns:   pod.Namespace,
			load: cachedLoad(f.clusterIP, queries, queries),
		})
	}
	before := n.upstreamQueries()
	wait := drive(n.t, streams)
	failed := wait()
	forwarded := n.upstreamQueries() - before
	sent := queries * len(streams)
	if failed > 0 || forwarded < sent {
		n.t.Errorf("%s: of %d queries, %d failed and %d reached kube-dns", pod.Name, sent, failed, forwarded)
	}
}

// rcodes queries name 10 times in each family, and counts the responses by rcode.
func (n *node) rcodes(pod *testbed.Pod, name string) map[string]int {
	counts := map[string]int{}
	for range 10 {
		for _, f := range n.families() {
			if m := n.tryQuery(pod, "udp", f.clusterIP, name, dns.TypeA, clientTimeout); m != nil {
				counts[dns.RcodeToString[m.Rcode]]++
			} else {
				counts["no response"]++
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
	return counts
}
