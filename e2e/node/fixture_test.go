//go:build linux && system

package node

import (
	"errors"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestFixture checks the fixture itself, without dnsguard: both C libraries resolve
// through kube-proxy and CoreDNS, query counts are exact, and faults take effect.
func TestFixture(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		pod := n.addPod("pay/web").Namespace
		host := n.Node.Namespace
		check := func(libc testbed.Libc, from *testbed.Namespace, name, want string, options ...string) {
			t.Helper()
			if got := n.getaddrinfo(libc, from, f.clusterIP, name, options...); got != want {
				t.Errorf("%s in %v: %s = %q, want %q", libc, from, name, got, want)
			}
		}
		for _, libc := range []testbed.Libc{testbed.Glibc, testbed.Musl} {
			check(libc, pod, "db", "10.96.7.6")
			check(libc, pod, "cart", "EAI_NONAME")
			check(libc, pod, "api.example.com", "192.0.2.2")
			check(libc, host, "echo", "10.96.7.1 fd00:10:96::7:1")
		}
		check(testbed.Glibc, pod, "db", "10.96.7.6", "use-vc")
		if got := n.count("db.pay.svc.cluster.local", dns.TypeAAAA); got != 3 {
			t.Errorf("counted %d AAAA queries for db, want 3", got)
		}

		n.update(func(c *cluster) {
			c.services["pay/set"] = testbed.ServiceSpec{Hosts: map[string]string{"a": "10.244.9.1", "b": "fd00::1"}}
			c.services["pay/db"] = testbed.ServiceSpec{ExternalName: "api.example.com"}
			delete(c.services, "default/cart")
		})
		for name, want := range map[string]string{
			"set":          "10.244.9.1 fd00::1",
			"a.set":        "10.244.9.1",
			"db":           "192.0.2.2",
			"cart.default": "EAI_NONAME",
		} {
			await(t, name+" to become "+want, func() bool {
				return n.getaddrinfo(testbed.Glibc, pod, f.clusterIP, name) == want
			})
		}

		must(t, errors.Join(n.dns[0].Kill(), n.dns[1].Hang()))
		n.setEndpoints(n.dns[1])
		n.run("conntrack", "-F") // or a lookup that reuses a source port would go to the killed pod
		check(testbed.Glibc, pod, "v4only.example.com.", "EAI_AGAIN", "timeout:1", "attempts:1")
		if got := n.count("v4only.example.com", dns.TypeA); got != 1 {
			t.Errorf("counted %d queries while CoreDNS hung, want 1", got)
		}
		must(t, n.dns[1].Resume())
		check(testbed.Glibc, pod, "v4only.example.com.", "192.0.2.3")
	})
}
