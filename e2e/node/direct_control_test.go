//go:build linux && (system || long)

// What clients and the resolver notice of direct forwarding, apart from the records. The control is
// plain CoreDNS.

package node

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// traits are what TestSameAsCoreDNS cannot see, because it compares sets of records.
type traits struct {
	minTTL, maxTTL uint32
	first          map[string]int // how often each address of a name came first
	udp, tcp       resolverLoad   // by the client's transport
}

// resolverLoad is what the resolver has received.
type resolverLoad struct{ packets, connections uint64 }

const (
	orderedQueries = 400
	newNames       = 200
	// connectionRate is below the 250 connections a second beyond which a pod's are bypassed.
	connectionRate = 200
)

func TestDirectSameAsCoreDNS(t *testing.T) {
	t.Parallel()
	control := newEKSNode(t, false).measureTraits()
	n := newEKSNode(t, true)
	got := n.measureTraits()
	t.Logf("CoreDNS:  %+v", control)
	t.Logf("dnsguard: %+v", got)

	if control.minTTL == 0 || got.minTTL == 0 || got.maxTTL > control.maxTTL {
		t.Error("want TTLs above 0, and none above CoreDNS's")
	}
	for _, first := range []map[string]int{control.first, got.first} {
		for addr, count := range first {
			if len(first) != 4 || count < orderedQueries/8 { // six standard deviations below a quarter
				t.Errorf("%s came first %d times, want each of four addresses about %d times", addr, count, orderedQueries/4)
			}
		}
	}
	// A slow host causes retransmissions and health checks, but not one connection for each name.
	if got.udp.connections+got.tcp.connections >= newNames {
		t.Error("want far fewer connections than names")
	}
	if realTime && (got.udp.packets > control.udp.packets*11/10 || got.tcp.packets > control.tcp.packets*11/10) {
		t.Error("want at most a tenth more packets than from CoreDNS")
	}
	n.expectNotForwarded(uncachedZone)
}

func (n *eksNode) measureTraits() traits {
	n.t.Helper()
	zone, err := testbed.ParseZone("test.", `
@     0    SOA   ns root 1 1 1 1 0
zero  0    A     192.0.2.1
two   2    A     192.0.2.1
long  3600 A     192.0.2.1
alias 3600 CNAME zero
$GENERATE 1-4 four 60 A 192.0.2.$
`)
	must(n.t, err)
	n.external.Server.SetZones(zone, testbed.ExternalZone(), testbed.RootZone())

	result := traits{minTTL: math.MaxUint32, first: map[string]int{}}
	for range 12 { // for long enough that entries expire in the daemon and in the kernel
		for _, network := range []string{"udp", "udp", "tcp"} {
			for _, label := range []string{"zero", "two", "long", "alias", "absent"} {
				m := n.reply(network, clusterIP4, label+".test.", dns.TypeA)
				for _, rr := range slices.Concat(m.Answer, m.Ns) {
					result.minTTL = min(result.minTTL, rr.Header().Ttl)
					result.maxTTL = max(result.maxTTL, rr.Header().Ttl)
				}
			}
		}
		time.Sleep(200 * time.Millisecond)
	}
	for i := range orderedQueries {
		m := n.reply([]string{"udp", "tcp"}[i%2], clusterIP4, "four.test.", dns.TypeA)
		result.first[dns.Field(m.Answer[0], 1)]++
		time.Sleep(time.Second / connectionRate)
	}
	result.udp = n.loadOfNewNames("udp")
	result.tcp = n.loadOfNewNames("tcp", "use-vc")
	return result
}

// loadOfNewNames resolves newNames with glibc.
func (n *eksNode) loadOfNewNames(label string, options ...string) resolverLoad {
	n.t.Helper()
	packets := countPackets(n.t, n.resolver.Namespace, label+"_packets", "input", "th dport 53")
	connections := countPackets(n.t, n.resolver.Namespace, label+"_connections", "input", "tcp dport 53 tcp flags == syn")
	// Over TCP, each of a lookup's five steps opens a connection.
	load := lookupLoad{label: label, count: newNames, rate: connectionRate / 5, libcs: []testbed.Libc{testbed.Glibc}, options: options}
	if got := n.lookUpNames(n.pod, load); got.failed > 0 {
		n.t.Errorf("%s: %v", label, got)
	}
	return resolverLoad{packets: packets(), connections: connections()}
}

// Health checks cannot show this fault.
func TestResolverDropsTheNodesQueries(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newEKSNode(t, guarded)
		denied := n.addPod("default/denied")
		n.denyEgress(denied.IP4)
		if guarded {
			n.daemon.awaitDenied(denied, clusterIP4)
		}
		n.dropsNode.Store(true)

		got := n.lookUpNames(n.pod, lookupLoad{label: "n", count: 40, rate: 20, libcs: libcs})
		t.Log(got)
		if got.failed > 0 || (realTime && got.late > 0) {
			t.Error("want no lookup to fail or be late")
		}
		n.expectNoNameOut(denied, "denied")
		if !guarded {
			return
		}
		n.expectCarriedByCoreDNS()

		// The host's queries fail, which is a limit. The pods must not get that failure from the
		// cache.
		const name = "shared.uncached.example.com."
		host := clientPath{n.Node.Namespace, "udp"}
		for range 2 { // a timeout is cached when it recurs
			_ = host.query(clusterIP4, name, answerTime)
		}
		clientPath{n.pod.Namespace, "udp"}.expect(t, clusterIP4, name, uncachedAddr)
	})
}

// Once the outage is known, slow names are not reinjected. The ICMP error would end glibc's lookup.
func TestSlowDirectNamesDuringOutage(t *testing.T) {
	t.Parallel()
	n := newEKSNode(t, true)
	for _, pod := range n.dns { // they remain endpoints
		must(t, pod.Crash())
	}
	n.daemon.awaitTotalOutage()
	n.slowNames()
	if got := n.lookUpNames(n.pod, lookupLoad{label: "n", count: 8, rate: 8, libcs: libcs}); got.failed > 0 {
		t.Error(got)
	}
}

// expectCarriedByCoreDNS checks that dnsguard has asked the resolver, that CoreDNS has answered in
// its place, and that the counters in docs/guide/eks.md show both.
func (n *eksNode) expectCarriedByCoreDNS() {
	n.t.Helper()
	if countUncached(n.t, n.dns...) == 0 {
		n.t.Error("CoreDNS got no query")
	}
	if n.daemon.metric("dnsguard_intercept_bypassed_total", `reason="early"`) == 0 {
		n.t.Error("no query was counted as reinjected early")
	}
	await(n.t, "the resolver's timeouts to be counted", func() bool {
		return n.daemon.metric("dnsguard_upstream_failures_total", n.resolver.IP4.String()+":", `reason="timeout"`) > 0
	})
}
