//go:build linux && (system || long)

// How dnsguard uses the node's resolvers while it forwards past CoreDNS.

package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// newNodeWithTwoResolvers returns a node that forwards to n.external and a second resolver.
func newNodeWithTwoResolvers(t *testing.T) (n *node, second *testbed.DNSPod) {
	t.Helper()
	n = newCoreDNSNodeWithoutPods(t, testbed.KubeadmCorefile)
	second = n.addResolver("second")
	n.setNameservers(n.external.IP4, second.IP4)
	n.startCoreDNS()
	n.startCache(directRoot)
	n.awaitIntercepted(n.pod, clusterIP4)
	return n, second
}

// uncachedZone contains the names of lookUpNew.
const uncachedZone = "uncached.example.com."

// countUncached returns how many queries for the names of lookUpNew the servers have received.
func countUncached(t *testing.T, servers ...*testbed.DNSPod) (sum int) {
	t.Helper()
	for _, server := range servers {
		counts, err := server.Counts()
		must(t, err)
		for question, count := range counts {
			if strings.HasSuffix(question.Name, "."+uncachedZone) {
				sum += count
			}
		}
	}
	return sum
}

// lookUpNew resolves new external names from n.pod, one at a time and with glibc and musl in turn.
// None may fail or, in a long test, take a second.
func (n *node) lookUpNew(count int, pause time.Duration) {
	n.t.Helper()
	var failed int
	var slowest time.Duration
	for i := range count {
		start := time.Now()
		name := fmt.Sprint("n", i, ".uncached.example.com")
		if got := n.getaddrinfo(libcs[i%len(libcs)], n.pod.Namespace, clusterIP4, name); got != uncachedAddr {
			n.t.Errorf("%s = %s, want %s", name, got, uncachedAddr)
			failed++
		}
		slowest = max(slowest, time.Since(start))
		after(start, pause)
	}
	n.t.Logf("%d of %d lookups failed, and the slowest took %v", failed, count, slowest.Round(time.Millisecond))
	if realTime && slowest >= time.Second {
		n.t.Errorf("a lookup took %v, want under 1 s", slowest)
	}
}

// lookUpNewOverTCP resolves new external names from n.pod, with glibc over TCP. Those queries are
// never reinjected, so CoreDNS does not hide a failure of dnsguard's own forwarding.
func (n *node) lookUpNewOverTCP() {
	n.t.Helper()
	for i := range 10 {
		n.expectUncachedAddr(testbed.Glibc, n.pod.Namespace, clusterIP4, fmt.Sprint("tcp", i, ".", uncachedZone), "use-vc")
	}
}

func TestHealthyResolversShareQueries(t *testing.T) {
	t.Parallel()
	n, second := newNodeWithTwoResolvers(t)
	// On a slow host, one can overtake the other, which is then avoided for a few seconds.
	stream := 0
	await(t, "each resolver to get a quarter of the queries", func() bool {
		first0, second0 := countUncached(t, n.external), countUncached(t, second)
		stream++
		if failed := n.lookUpAll(fmt.Sprint("s", stream, "-%d.uncached.example.com"), 40, uncachedAddr); failed > 0 {
			t.Fatalf("%d lookups failed", failed)
		}
		a, b := countUncached(t, n.external)-first0, countUncached(t, second)-second0
		t.Logf("the resolvers got %d and %d queries", a, b)
		return 4*min(a, b) >= a+b
	})
	n.expectNotForwarded(uncachedZone)
}

func TestOneResolverFails(t *testing.T) {
	t.Parallel()
	for name, faults := range map[string]testbed.Faults{
		"dead": {BlockUDP: true, BlockTCP: true},
		// These still answer dnsguard's probes.
		"hung":     {Zone: "example.com.", Unresponsive: true},
		"SERVFAIL": {Zone: "example.com.", Rcode: dns.RcodeServerFailure},
		"REFUSED":  {Zone: "example.com.", Rcode: dns.RcodeRefused},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, _ := newNodeWithTwoResolvers(t)
			must(t, n.external.Server.SetFaults(faults))
			n.lookUpNew(80, 0)
			n.lookUpNewOverTCP()
			n.expectNotForwarded(uncachedZone)
		})
	}
}

// This is the only reason for force_tcp that changes answers.
func TestDirectResolverWithoutUDP(t *testing.T) {
	t.Parallel()
	n := newDirectNode(t, strings.Replace(testbed.KubeadmCorefile, "max_concurrent", "force_tcp\nmax_concurrent", 1))
	must(t, n.external.Server.SetFaults(testbed.Faults{BlockUDP: true}))
	d := n.startCache(directRoot)
	n.awaitIntercepted(n.pod, clusterIP4)
	n.lookUpNew(40, 0)
	n.lookUpNewOverTCP()
	n.expectNotForwarded(uncachedZone)
	d.expectReady()
}

// Consul's records have TTL 0, and any record has it in its last second in a resolver's cache.
func TestBusyNameWithoutTTL(t *testing.T) {
	t.Parallel()
	const name, lookups = "busy.uncached.example.com.", 500 // for each libc
	n := newDirectNode(t, testbed.KubeadmCorefile)
	n.startCache(directRoot)
	n.awaitIntercepted(n.pod, clusterIP4)
	zone, err := testbed.ParseZone(name, "$TTL 0\n@ SOA ns root 1 1 1 1 0\n@ A "+uncachedAddr+"\n@ AAAA 2001:db8::5\n")
	must(t, err)
	n.external.Server.SetZones(zone, testbed.RootZone())

	start := time.Now()
	for _, libc := range libcs {
		program := testbed.Command{Path: libcProgram(t, libc)}
		stub, err := testbed.StartStub(n.pod.Namespace, program, testbed.ResolvConf(clusterIP4.Addr(), "default"))
		must(t, err)
		for range lookups {
			if out, err := stub.Lookup(name); err != nil || !strings.HasPrefix(out, uncachedAddr) {
				t.Fatalf("%s: got %q and the error %v", libc, out, err)
			}
			time.Sleep(4 * time.Millisecond)
		}
		must(t, stub.Close())
	}
	elapsed := time.Since(start)

	for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
		asked := n.external.Server.Counts()[testbed.Question{Name: name, Type: qtype}]
		t.Logf("%d %v queries for %d lookups in %v", asked, dns.Type(qtype), 2*lookups, elapsed.Round(time.Millisecond))
		if limit := int(1.5*elapsed.Seconds()) + 1 + extraQueries; asked > limit || asked < 2 {
			t.Error("want about one a second")
		}
	}
	n.expectNotForwarded(uncachedZone)
}

func TestOnlyResolverDies(t *testing.T) {
	t.Parallel()
	const name = "api.example.com"
	n := newDirectNode(t, testbed.KubeadmCorefile)
	d := n.startCache(directRoot, `cache: {zones: {".": {positive: 1s, negative: 1s}}}`)
	n.awaitIntercepted(n.pod, clusterIP4)
	d.prime(func() {
		n.expectLookups(resolvingPod{n.pod, "default", ""}, clusterIP4, map[string]string{name: "192.0.2.2"})
	})

	must(t, n.external.Server.SetFaults(testbed.Faults{BlockUDP: true, BlockTCP: true}))
	await(t, "the resolver to be down", func() bool {
		n.tryQuery(n.pod, "udp", clusterIP4, "detect.example.com.", dns.TypeA, 200*time.Millisecond)
		return d.metric("dnsguard_upstream_up", n.external.IP4.String()+":") == 0
	})
	var slowest time.Duration
	for i := range 20 {
		start := time.Now()
		if got := n.getaddrinfo(libcs[i%len(libcs)], n.pod.Namespace, clusterIP4, name); got != "192.0.2.2" {
			t.Errorf("%s = %s, want its stale address", name, got)
		}
		slowest = max(slowest, time.Since(start))
		after(start, 300*time.Millisecond)
	}
	t.Logf("the slowest lookup took %v", slowest.Round(time.Millisecond))
	if realTime && slowest > 300*time.Millisecond {
		t.Errorf("a lookup took %v, want under 0.3 s", slowest)
	}
	d.expectReady()
}
