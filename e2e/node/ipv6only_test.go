//go:build linux && system

package node

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// newIPv6OnlyNode is like newCoreDNSNode, but the DNS Service has only its IPv6 address.
func newIPv6OnlyNode(t *testing.T, corefile string) *node {
	t.Helper()
	n := newCoreDNSNode(t, corefile)
	if !n.IPv6 {
		testenv.Missing(t, errors.New("the kernel has no IPv6"))
	}
	n.update(func(c *cluster) { c.clusterIPs = []netip.AddrPort{clusterIP6} })
	n.noServiceEnv, n.env = true, []string{"KUBE_DNS_SERVICE_HOST=" + clusterIP6.Addr().String()}
	return n
}

// kops adds dns64 to the Corefile of IPv6 clusters. It synthesizes addresses only for queries over IPv6.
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
	if !n.intercepted(n.pod, clusterIP6) {
		t.Errorf("queries are not intercepted: %s", d.get("/readyz"))
	}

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
	if ready := d.get("/readyz"); ready != "ok" || !n.intercepted(n.pod, clusterIP6) {
		t.Errorf("want interception without a warning; /readyz: %s", ready)
	}
}
