//go:build linux

package node

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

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

// uncachedQueries returns how many queries of an uncachedLoad have reached n.dns.
func (n *node) uncachedQueries() (sum int) {
	n.t.Helper()
	for _, pod := range n.dns {
		counts, err := pod.Counts()
		must(n.t, err)
		for q, count := range counts {
			if strings.HasSuffix(q.Name, ".uncached.example.com.") {
				sum += count
			}
		}
	}
	return sum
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
		flows := n.flowsFrom(source.Addr().Unmap())
		return slices.ContainsFunc(flows, func(f testbed.Flow) bool { return f.Client.Port() == source.Port() })
	}
	if tracked() { // an earlier query had the same port
		return n.intercepted(pod, server)
	}
	reply, err := queryOn(&dns.Conn{Conn: conn}, clientTimeout)
	if err != nil || len(reply.Answer) == 0 {
		n.t.Errorf("query from %v to %v: %v, %v", pod, server, reply, err)
	}
	return !tracked()
}

// awaitIntercepted waits until dnsguard answers the pod's UDP queries to each server. The pod then
// has a lease, and cachedName is cached. One query would not do: after 300 ms it is reinjected.
func (n *node) awaitIntercepted(pod *testbed.Pod, servers ...netip.AddrPort) {
	n.t.Helper()
	for _, server := range servers {
		what := fmt.Sprintf("%v to be intercepted at %v", pod, server)
		await(n.t, what, func() bool { return n.intercepted(pod, server) })
	}
}

// served reports whether dnsguard answers on a path. Either way the queries must succeed.
func (n *node) served(p clientPath, server netip.AddrPort) bool {
	n.t.Helper()
	p.expect(n.t, server, cachedName, "192.0.2.1")
	before := n.upstreamQueries()
	p.expect(n.t, server, cachedName, "192.0.2.1")
	return n.upstreamQueries() == before
}

// selector picks combinations of client, transport and server.
type selector func(pod, tcp bool, server netip.AddrPort) bool

func everyPath(bool, bool, netip.AddrPort) bool { return true }

func noPath(bool, bool, netip.AddrPort) bool { return false }

// servedDiff compares the paths that dnsguard serves with those wanted. The host is never
// served on a kernel without table owners.
func (n *node) servedDiff(want selector) string {
	n.t.Helper()
	got := map[string]bool{}
	wanted := map[string]bool{}
	for _, server := range n.servers() {
		for _, p := range n.clientPaths() {
			key := fmt.Sprint(p, " to ", server)
			pod := p.ns == n.pod.Namespace
			got[key] = n.served(p, server)
			wanted[key] = want(pod, p.network == "tcp", server) && (pod || testenv.HasKernel(n.t, 5, 13))
		}
	}
	return cmp.Diff(wanted, got)
}

// awaitServed waits until dnsguard serves exactly the wanted paths. No query may fail meanwhile.
func (n *node) awaitServed(when string, want selector) {
	n.t.Helper()
	awaitNoError(n.t, func() error {
		if diff := n.servedDiff(want); diff != "" {
			return fmt.Errorf("%s: served by dnsguard (-want +got):\n%s", when, diff)
		}
		return nil
	})
}

// servedOn is like served, for an open connection and a warm cache.
func (n *node) servedOn(c *dns.Conn) bool {
	n.t.Helper()
	before := n.upstreamQueries()
	answersOn(n.t, c, cachedName)
	return n.upstreamQueries() == before
}

// dialListener returns a TCP connection that dnsguard serves.
func (n *node) dialListener(from *testbed.Namespace, server netip.AddrPort) (c *dns.Conn) {
	n.t.Helper()
	await(n.t, "a connection to the listener", func() bool {
		if c != nil {
			must(n.t, c.Close())
		}
		c = clientPath{from, "tcp"}.dial(n.t, server)
		return n.servedOn(c)
	})
	return c
}

// queryEach queries each server for cachedName, over UDP and over TCP in each round. It returns how
// many queries were answered, and how many reached kube-dns.
func (n *node) queryEach(pod *testbed.Pod, servers []netip.AddrPort, rounds int) (answered, forwarded int) {
	before := n.upstreamQueries()
	for range rounds {
		for _, server := range servers {
			for _, network := range []string{"udp", "tcp"} {
				if n.answers(pod.Namespace, network, server, cachedName) {
					answered++
				}
			}
		}
	}
	return answered, n.upstreamQueries() - before
}

// expectUnserved checks that a pod gets no response for a cached name or a Service, at any address
// and over either transport.
func (n *node) expectUnserved(pod *testbed.Pod) {
	var queries sync.WaitGroup
	for _, server := range n.servers() {
		for _, network := range []string{"udp", "tcp"} {
			for _, name := range []string{cachedName, cartService} {
				queries.Go(func() {
					if m := n.tryQuery(pod, network, server, name, dns.TypeA, pollTimeout); m != nil {
						n.t.Errorf("%v got a response from %v over %s:\n%v", pod, server, network, m)
					}
				})
			}
		}
	}
	queries.Wait()
}

// awaitCached waits until the pod is served from the cache, at every address and over both
// transports.
func (n *node) awaitCached(pod *testbed.Pod) {
	n.t.Helper()
	await(n.t, pod.Name+" to be served from the cache", func() bool {
		answered, forwarded := n.queryEach(pod, n.servers(), 1)
		return answered == 2*len(n.servers()) && forwarded == 0
	})
}

// awaitCut queries new names below cut until one gets NXDOMAIN without reaching CoreDNS. It returns
// that name's first label.
func (n *node) awaitCut(cut string) (label string) {
	n.t.Helper()
	await(n.t, "an NXDOMAIN from the cut "+cut, func() bool {
		label = fmt.Sprint("n", rand.Uint32())
		got, _ := n.resolveA(clusterIP4, label+"."+cut)
		return got == "NXDOMAIN" && n.count(label+"."+cut, dns.TypeA) == 0
	})
	return label
}

// staysCached reports whether a name is served for more than 2 s without an upstream query.
func (n *node) staysCached(name string) bool {
	n.resolveA(clusterIP4, name)
	before := n.count(name, dns.TypeA)
	time.Sleep(2100 * time.Millisecond)
	n.resolveA(clusterIP4, name)
	return n.count(name, dns.TypeA) == before
}

// awaitServiceWatch waits until dnsguard trusts its watch.
func (n *node) awaitServiceWatch() {
	awaitWithin(n.t, time.Minute, "the Service watch", func() bool { return n.staysCached(serviceName("kubernetes")) })
}

// checkRevocation denies the node's client pod, and checks that its UDP answers and its open TCP
// connection end. The daemon must use shortLease.
func (d *daemon) checkRevocation(f family) {
	n := d.n
	t := d.t
	t.Helper()

	conn := n.dialListener(n.pod.Namespace, f.clusterIP)

	n.denyEgress(f.addr(n.pod))
	d.awaitDenied(n.pod, f.clusterIP)
	if _, err := queryOn(conn, pollTimeout); err == nil {
		t.Error("the denied pod is answered on its open connection")
	}
	if n.answers(n.pod.Namespace, "udp", f.clusterIP, cachedName) {
		t.Error("the denied pod is answered over UDP")
	}
}

// lag polls name until it resolves to want, and returns when the last query with another result was
// sent.
func (n *node) lag(name, want string) time.Duration {
	n.t.Helper()
	return n.lagUntil(name+" = "+want, func() bool {
		got, _ := n.resolveA(clusterIP4, name)
		return got == want
	})
}

// lagUntil polls ok until it is true, and returns when the last call that was false began.
func (n *node) lagUntil(what string, ok func() bool) (lag time.Duration) {
	n.t.Helper()
	start := time.Now()
	awaitWithin(n.t, time.Minute, what, func() bool {
		began := time.Since(start)
		if ok() {
			return true
		}
		lag = began
		return false
	})
	return lag
}
