//go:build linux

package node

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// directRoot is the setting that forwards external names to the node's nameservers.
const directRoot = "upstreams: [{servers: [/etc/resolv.conf]}]"

// newDirectNode is like newCoreDNSNode, and gives dnsguard the same resolv.conf as CoreDNS.
func newDirectNode(t *testing.T, corefile string) *node {
	t.Helper()
	n := newCoreDNSNode(t, corefile)
	n.setNameservers(n.external.IP4)
	return n
}

// setNameservers sets the node's resolv.conf, for the CoreDNS and dnsguard processes that start
// afterwards.
func (n *node) setNameservers(addrs ...netip.Addr) {
	n.nameservers = addrs
	n.resolvConf = testbed.NodeResolvConf(addrs...)
}

// expectNotForwarded checks that dnsguard has not asked CoreDNS for a name, or for any below it.
//
// On a slow host, dnsguard reinjects or bypasses n.pod's queries, which then reach CoreDNS from the
// pod's address. The gate allows those, and the long suite does not.
func (n *node) expectNotForwarded(name string) {
	n.t.Helper()
	asked := map[netip.Addr]int{} // by source
	for _, server := range n.dns {
		queries, err := server.CoreDNS.Queries()
		must(n.t, err)
		for _, q := range queries {
			if dns.IsSubDomain(name, q.Name) {
				asked[q.Client.Addr()]++
			}
		}
	}
	if !realTime {
		delete(asked, n.pod.IP4)
		delete(asked, n.pod.IP6)
	}
	for source, count := range asked {
		n.t.Errorf("CoreDNS got %d queries for %s from %v, want none", count, name, source)
	}
}

// expectDirect checks that glibc and musl resolve new external names without CoreDNS being asked
// for them. If a query was reinjected, it tries another name. Each call on a node needs another
// label.
func (n *node) expectDirect(from *testbed.Namespace, server netip.AddrPort, label string) {
	n.t.Helper()
	for _, libc := range libcs {
		attempt := 0
		await(n.t, "a lookup that does not reach CoreDNS", func() bool {
			attempt++
			name := fmt.Sprint(label, attempt, "-", libc, ".uncached.example.com")
			n.expectUncachedAddr(libc, from, server, name)
			n.expectNotForwarded(name + ".")
			return n.t.Failed() || n.count(name, dns.TypeA) == 0
		})
	}
}

// expectThroughCoreDNS is the opposite of expectDirect, for n.pod.
func (n *node) expectThroughCoreDNS(label string) {
	n.t.Helper()
	for _, libc := range libcs {
		name := fmt.Sprint(label, "-", libc, ".uncached.example.com")
		n.expectUncachedAddr(libc, n.pod.Namespace, clusterIP4, name)
		if n.count(name, dns.TypeA) == 0 {
			n.t.Errorf("CoreDNS got no query for %s", name)
		}
	}
}

// expectUncachedAddr checks the result of getaddrinfo for a name below uncached.example.com.
func (n *node) expectUncachedAddr(
	libc testbed.Libc, from *testbed.Namespace, server netip.AddrPort, name string, options ...string,
) {
	n.t.Helper()
	if got := n.getaddrinfo(libc, from, server, name, options...); got != uncachedAddr {
		n.t.Errorf("%s = %s, want %s", name, got, uncachedAddr)
	}
}

// expectNoNameOut sends 60 queries for new names, and checks that none is answered or reaches the
// resolver.
func (n *node) expectNoNameOut(pod *testbed.Pod, label string) {
	n.t.Helper()
	var queries sync.WaitGroup
	for i := range 60 {
		queries.Go(func() {
			name := fmt.Sprint(label, i, ".uncached.example.com.")
			network, server := []string{"udp", "tcp"}[i%2], []netip.AddrPort{clusterIP4, linkLocal4}[i/2%2]
			m := n.tryQuery(pod, network, server, name, dns.TypeA, pollTimeout)
			if asked := askedOf(n.t, n.external, name); asked > 0 || !isFailure(m) {
				n.t.Errorf("%s over %s to %v reached the resolver %d times, and got\n%v",
					name, network, server, asked, m)
			}
		})
	}
	queries.Wait()
}

// eksDomain is the search domain of an EKS node, so a lookup of an external name sends the resolver
// four queries.
const eksDomain = "ec2.internal"

func eksCorefile(t *testing.T) string {
	t.Helper()
	corefile, err := os.ReadFile(filepath.Join(root, "internal/corefile/testdata/eks"))
	must(t, err)
	return string(corefile)
}

func eksResolvConf(resolver netip.Addr) string {
	return fmt.Sprintf("search %s\nnameserver %v\n", eksDomain, resolver)
}

// eksNode is a node with the Corefile and resolv.conf of EKS. Its resolver passes queries on to
// external, whose zones, faults and counts therefore apply.
type eksNode struct {
	*node
	daemon   *daemon // nil on a control
	resolver *testbed.Pod

	dropsNode    atomic.Bool // the resolver does not answer the node's address queries, but does answer its probes
	failsCoreDNS atomic.Bool // it answers CoreDNS with SERVFAIL
}

// newEKSNode returns a node on which dnsguard forwards directly, or a control.
func newEKSNode(t *testing.T, guarded bool) *eksNode {
	t.Helper()
	n := &eksNode{node: newCoreDNSNodeWithoutPods(t, eksCorefile(t))}
	var err error
	n.resolver, err = n.AddRemotePod("resolver")
	must(t, err)
	serveDNS(t, n.resolver.Namespace, n.resolver.Endpoints()[0], n)
	n.nameservers = []netip.Addr{n.resolver.IP4}
	n.resolvConf = eksResolvConf(n.resolver.IP4)
	n.startCoreDNS()
	n.daemon = n.startIf(guarded, directRoot)
	if guarded {
		n.awaitIntercepted(n.pod, clusterIP4)
	}
	return n
}

func (n *eksNode) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	fromNode := netip.MustParseAddrPort(w.RemoteAddr().String()).Addr() == n.Node.IP4
	qtype := query.Question[0].Qtype
	isAddress := qtype == dns.TypeA || qtype == dns.TypeAAAA
	switch {
	case fromNode && isAddress && n.dropsNode.Load():
		n.external.Server.ServeDNS(discardingWriter{w}, query)
	case !fromNode && n.failsCoreDNS.Load():
		_ = w.WriteMsg(new(dns.Msg).SetRcode(query, dns.RcodeServerFailure)) // CoreDNS may have disconnected
	default:
		n.external.Server.ServeDNS(w, query)
	}
}

type discardingWriter struct{ dns.ResponseWriter }

func (discardingWriter) WriteMsg(*dns.Msg) error { return nil }

// slowNames makes the resolver take 700 ms for the names of lookUpNames, so that they are
// reinjected early.
func (n *eksNode) slowNames() {
	n.t.Helper()
	must(n.t, n.external.Server.SetFaults(testbed.Faults{Zone: "example.com.", Delay: 700 * time.Millisecond}))
}

// lookups are the results of eksNode.lookUpNames.
type lookups struct {
	failed, late int // late ones succeeded after a second or more
	failedWith   map[testbed.Libc]int
	took         []time.Duration
}

func (l lookups) String() string {
	return fmt.Sprintf("%d of %d failed (glibc %d, musl %d) and %d were late; the median took %v, the slowest %v",
		l.failed, len(l.took), l.failedWith[testbed.Glibc], l.failedWith[testbed.Musl], l.late,
		l.took[len(l.took)/2].Round(time.Millisecond), l.took[len(l.took)-1].Round(time.Millisecond))
}

// lookupLoad describes lookups of new external names, at a fixed rate.
type lookupLoad struct {
	label       string // of the names, which must be new on the node
	count, rate int
	libcs       []testbed.Libc // in turn
	options     []string       // of resolv.conf
}

// lookUpNames runs a load from a pod in the namespace "default".
func (n *eksNode) lookUpNames(pod *testbed.Pod, load lookupLoad) lookups {
	resolvConf := resolvingPod{pod, "default", eksDomain}.resolvConf(clusterIP4, load.options...)
	for _, libc := range load.libcs {
		libcProgram(n.t, libc) // compiling it would delay the first lookups
	}
	result := lookups{failedWith: map[testbed.Libc]int{}}
	var mu sync.Mutex
	var wg sync.WaitGroup
	start := time.Now()
	for i := range load.count {
		after(start, time.Duration(i)*time.Second/time.Duration(load.rate))
		wg.Go(func() {
			began := time.Now()
			name := fmt.Sprint(load.label, i, ".uncached.example.com")
			libc := load.libcs[i%len(load.libcs)]
			got := n.getaddrinfoWith(resolvConf, libc, pod.Namespace, name)
			took := time.Since(began)

			mu.Lock()
			defer mu.Unlock()
			result.took = append(result.took, took)
			if got != uncachedAddr {
				result.failed++
				result.failedWith[libc]++
			} else if took >= time.Second {
				result.late++
			}
		})
	}
	wg.Wait()
	slices.Sort(result.took)
	return result
}
