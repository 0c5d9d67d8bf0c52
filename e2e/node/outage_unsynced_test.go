//go:build linux && (system || long)

// Guarantee: pods keep resolving when CoreDNS restarts while the API server is down.

package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// newUnsyncedNode returns a node whose second DNS pod is unsynced, and not yet an endpoint.
func newUnsyncedNode(t *testing.T) *node {
	t.Helper()
	n := newCoreDNSNode(t, withOption("startup_timeout 1s"), func(c *cluster) {
		c.services["default/set"] = testbed.ServiceSpec{Hosts: map[string]string{"a": "10.244.9.3"}}
	})
	n.setEndpoints(n.dns[0])
	must(t, n.dns[1].CoreDNS.RestartUnsynced(t.Context()))
	await(t, "CoreDNS to sync", func() bool {
		got, _ := n.resolveA(clusterIP4, serviceName("a.set"))
		return got == "10.244.9.3"
	})
	return n
}

// loseAPI takes the API server away from the node, and leaves it only the unsynced DNS pod.
func (n *node) loseAPI() {
	n.t.Helper()
	n.setEndpoints(n.dns[1])
	must(n.t, n.dns[0].Crash())
	n.disconnectAPI()
}

func (d *daemon) unsynced() bool { return d.metric("dnsguard_intercept_state_info", `"unsynced"`) == 1 }

func (d *daemon) awaitUnsynced() {
	d.t.Helper()
	await(d.t, "the state unsynced", func() bool {
		d.n.tryQuery(d.n.pod, "udp", clusterIP4, serviceName("missing"), dns.TypeA, pollTimeout)
		return d.unsynced()
	})
}

func TestUnsyncedCoreDNS(t *testing.T) {
	t.Parallel()
	n := newUnsyncedNode(t)
	d := n.startCache()
	n.awaitCut(serviceName("org")) // the watch has synced
	d.prime(func() { n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, "a.set") })
	n.loseAPI()
	d.awaitWarning("cannot watch Services")
	d.awaitUnsynced()
	await(t, "the resolver to learn of that state", func() bool {
		got, _ := n.resolveA(clusterIP4, serviceName("missing"))
		return got == "NXDOMAIN"
	})

	lookUpAll := func(pod *testbed.Pod) {
		t.Helper()
		for name, want := range map[string]string{
			"a.set":           "10.244.9.3", // the only one that is cached
			"cart":            "10.96.7.5",
			"db.pay":          "10.96.7.6",
			"api.example.com": "192.0.2.2",
		} {
			for _, libc := range []testbed.Libc{testbed.Musl, testbed.Glibc} {
				if got := n.getaddrinfo(libc, pod.Namespace, clusterIP4, name); got != want {
					t.Errorf("%s in %s: %s = %s, want %s", libc, pod.Name, name, got, want)
				}
			}
		}
	}
	lookUpAll(n.pod)

	// Access probes still work.
	added := n.addPod("default/added")
	n.awaitIntercepted(added, clusterIP4)
	lookUpAll(added)
	denied := n.addPod("default/denied")
	n.denyEgress(denied.IP4)
	d.awaitDenied(denied, clusterIP4)

	if realTime { // otherwise the stall is too short for a pause
		d.stall(1500 * time.Millisecond)
		time.Sleep(200 * time.Millisecond) // for the next heartbeat
		lookUpAll(n.pod)
	}

	must(t, n.dns[1].CoreDNS.RestartSynced(t.Context()))
	d.awaitState("serving")
	await(t, "a fresh answer", func() bool {
		m := n.tryQuery(n.pod, "udp", clusterIP4, cartService, dns.TypeA, pollTimeout)
		return m != nil && len(m.Answer) == 1 && extendedError(m) < 0
	})
}

func TestUnsyncedCoreDNSWithoutDaemon(t *testing.T) {
	t.Parallel()
	n := newUnsyncedNode(t)
	n.loseAPI()
	for libc, name := range map[testbed.Libc]string{testbed.Glibc: "cart", testbed.Musl: "api.example.com"} {
		got := n.getaddrinfo(libc, n.pod.Namespace, clusterIP4, name, "timeout:1", "attempts:1")
		if !strings.HasPrefix(got, "EAI_") {
			t.Errorf("%s: %s = %s, want an error", libc, name, got)
		}
	}
}

// CoreDNS answers for ClusterIP Services as soon as it has listed them, but fails all other search
// steps.
func TestCoreDNSWithoutEndpointSlices(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, withOption("startup_timeout 1s"))
		n.setEndpoints(n.dns[0])
		d := n.startIf(guarded)
		if guarded {
			n.awaitCut(serviceName("org")) // the watch has synced
		}
		n.API.ForbidCoreDNS("endpointslices")
		must(t, n.dns[1].CoreDNS.RestartSynced(t.Context()))
		n.loseAPI()

		lookUp := func() string {
			return n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, "api.example.com", "timeout:1", "attempts:1")
		}
		if !guarded {
			await(t, "CoreDNS to list the Services", func() bool { return n.answers(n.pod.Namespace, "udp", clusterIP4, cartService) })
			if got := lookUp(); !strings.HasPrefix(got, "EAI_") {
				t.Errorf("got %s, want an error", got)
			}
			return
		}
		d.awaitWarning("cannot watch Services")
		d.awaitUnsynced()
		await(t, "musl to resolve an external name", func() bool { return lookUp() == "192.0.2.2" })
	})
}

// Half of the queries get SERVFAIL and start a check, which must not change the state.
func TestOneUnsyncedCoreDNS(t *testing.T) {
	t.Parallel()
	n := newUnsyncedNode(t)
	d := n.startCache()
	n.setEndpoints(n.dns...)
	var names int
	await(t, "several checks", func() bool {
		names++
		n.tryQuery(n.pod, "udp", clusterIP4, serviceName(fmt.Sprint("n", names)), dns.TypeA, pollTimeout)
		if d.unsynced() {
			t.Fatal("the state is unsynced")
		}
		return n.count("dnsguard-sync-check.kube-system.svc.cluster.local.", dns.TypeA) >= 6
	})
}
