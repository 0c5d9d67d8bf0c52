//go:build linux && system

package node

import (
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// crashDNS stops all DNS pods and then removes their endpoints, as for pods in a crash loop.
func (n *node) crashDNS() {
	n.t.Helper()
	for _, d := range n.dns {
		must(n.t, d.Crash())
	}
	n.setEndpoints()
}

// With serve_stale, CoreDNS answers with TTL 0 whenever a name is queried less often than it expires.
func TestOutageAfterServeStale(t *testing.T) {
	t.Parallel()
	const ttl = time.Second
	n := newCoreDNSNode(t, strings.Replace(testbed.KubeadmCorefile, "cache 30 {", "cache 1 {\nserve_stale", 1))
	n.setEndpoints(n.dns[0]) // so that every query meets the same cache
	n.startIf(true)
	names := map[string]string{"api.example.com": "192.0.2.2", "v4only.example.com": "192.0.2.3", "www.example.com": "192.0.2.1 2001:db8::1"}
	lookUp := func(when string, libc testbed.Libc) {
		for name, want := range names {
			if got := n.getaddrinfo(libc, n.pod.Namespace, clusterIP4, name); got != want {
				t.Errorf("%s: %s: %s = %s, want %s", when, libc, name, got, want)
			}
		}
	}
	lookUp("at first", testbed.Glibc)
	time.Sleep(2 * ttl)
	lookUp("after the TTL", testbed.Glibc)

	n.crashDNS()
	lookUp("in the outage", testbed.Glibc)
	lookUp("in the outage", testbed.Musl)
}

// The template plugin returns NOERROR and a bare CNAME record if it cannot resolve the target.
func TestAliasWithFailingResolver(t *testing.T) {
	t.Parallel()
	const template = `template IN ANY corp {
		answer "{{ .Name }} 1 IN CNAME db.test."
	}
	errors`
	withControl(t, func(t *testing.T, guarded bool) {
		const aliases, addr = 2, "192.0.2.7"
		n := newCoreDNSNode(t, strings.NewReplacer("errors", template, "cache 30", "cache 1").Replace(testbed.KubeadmCorefile))
		n.publish("db A " + addr)
		n.startIf(guarded)
		if failed := n.lookUpAll("db%d.corp", aliases, addr); failed > 0 {
			t.Fatalf("%d lookups failed before the fault", failed)
		}

		must(t, n.external.Server.SetFaults(testbed.Faults{Rcode: dns.RcodeServerFailure}))
		time.Sleep(2 * time.Second) // for CoreDNS's cache, and then dnsguard's
		want := map[bool]int{false: aliases, true: 0}[guarded]
		if failed := n.lookUpAll("db%d.corp", aliases, addr); failed != want {
			t.Errorf("%d of %d lookups failed, want %d", failed, aliases, want)
		}
	})
}
