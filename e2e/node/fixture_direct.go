//go:build linux

package node

import (
	"fmt"
	"net/netip"
	"testing"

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

// setNameservers sets the node's resolv.conf, for the CoreDNS and dnsguard processes that start afterwards.
func (n *node) setNameservers(addrs ...netip.Addr) {
	n.nameservers = addrs
	n.resolvConf = testbed.NodeResolvConf(addrs...)
}

// expectDirect checks that glibc and musl resolve new external names without CoreDNS being asked for them.
// Each call on a node needs another label.
func (n *node) expectDirect(from *testbed.Namespace, server netip.AddrPort, label string) {
	n.t.Helper()
	n.expectRoute(from, server, label, false)
}

// expectThroughCoreDNS is the opposite of expectDirect, for n.pod.
func (n *node) expectThroughCoreDNS(label string) {
	n.t.Helper()
	n.expectRoute(n.pod.Namespace, clusterIP4, label, true)
}

func (n *node) expectRoute(from *testbed.Namespace, server netip.AddrPort, label string, throughCoreDNS bool) {
	n.t.Helper()
	for _, libc := range libcs {
		name := fmt.Sprint(label, "-", libc, ".uncached.example.com")
		if got := n.getaddrinfo(libc, from, server, name); got != uncachedAddr {
			n.t.Errorf("%s = %s, want %s", name, got, uncachedAddr)
		}
		if asked := n.count(name+".", dns.TypeA); (asked > 0) != throughCoreDNS {
			n.t.Errorf("CoreDNS got %d queries for %s; want any: %t", asked, name, throughCoreDNS)
		}
	}
}
