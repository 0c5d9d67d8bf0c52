//go:build linux && (system || long)

// Guarantee: names under a Service change at most 2 s later than without a cache.
// These tests are in both suites, with a different maxLag.

package node

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestFreshness changes Services whose names are cached in the daemon and the kernel. The control
// is CoreDNS, queried directly.
func TestFreshness(t *testing.T) {
	t.Parallel()
	type spec = testbed.ServiceSpec
	type hosts = map[string]string
	cases := []struct{ what, name, before, after string }{
		{"StatefulSet pod moves", "db-0.db", "10.244.9.1", "10.244.9.2"},
		{"headless Service grows", "set", "10.244.9.3", "10.244.9.3 10.244.9.4"},
		{"new pod name", "b.set", "NXDOMAIN", "10.244.9.4"},
		{"Service deleted", "old", "10.96.8.1", "NXDOMAIN"},
		{"Service created", "new", "NXDOMAIN", "10.96.8.2"},
		{"ExternalName changes", "ext", "192.0.2.2", "192.0.2.3"},
		{"CNAME to a recreated Service", "to-cart", "10.96.7.5", "10.96.8.3"},
		{"CNAME to a new Service", "to-new", "NOERROR", "10.96.8.2"},
		{"CNAME to a headless Service", "to-db", "10.244.9.1", "10.244.9.2"},
	}
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		n.update(func(c *cluster) {
			c.services["default/db"] = spec{Hosts: hosts{"db-0": "10.244.9.1"}}
			c.services["default/set"] = spec{Hosts: hosts{"a": "10.244.9.3"}}
			c.services["default/old"] = spec{ClusterIPs: []string{"10.96.8.1"}}
			c.services["default/ext"] = spec{ExternalName: "api.example.com"}
			c.services["default/to-cart"] = spec{ExternalName: serviceName("cart")}
			c.services["default/to-new"] = spec{ExternalName: serviceName("new")}
			c.services["default/to-db"] = spec{ExternalName: serviceName("db")}
		})
		for _, c := range cases {
			await(t, "CoreDNS to load "+c.name, func() bool { return n.coreDNSReturns(serviceName(c.name), c.before) })
		}
		d := n.start("dnsguard", intercepting(n)...)
		n.awaitServiceWatch()
		lookup := func(name string) string {
			result, _ := n.resolveA(f.clusterIP, serviceName(name))
			return result
		}
		d.awaitKernelHit(func() { lookup("echo") })
		echoCached, echoQueries := time.Now(), n.count(serviceName("echo"), dns.TypeA)
		for _, c := range cases {
			d.awaitKernelHit(func() {
				if got := lookup(c.name); got != c.before {
					t.Fatalf("%s = %q, want %q", c.name, got, c.before)
				}
			})
		}

		n.update(func(c *cluster) {
			c.services["default/db"].Hosts["db-0"] = "10.244.9.2"
			c.services["default/set"].Hosts["b"] = "10.244.9.4"
			delete(c.services, "default/old")
			c.services["default/new"] = spec{ClusterIPs: []string{"10.96.8.2"}}
			c.services["default/ext"] = spec{ExternalName: "v4only.example.com"}
			c.services["default/cart"] = spec{ClusterIPs: []string{"10.96.8.3"}}
		})
		for _, c := range cases {
			await(t, "CoreDNS to update "+c.name, func() bool { return n.coreDNSReturns(serviceName(c.name), c.after) })
		}
		// lag is when the last query with an outdated answer was sent, so a slow host cannot
		// inflate it.
		control, lag := time.Now(), make([]time.Duration, len(cases))
		for sent := time.Duration(0); sent <= maxLag; time.Sleep(50 * time.Millisecond) {
			sent = time.Since(control)
			for i, c := range cases {
				if lookup(c.name) != c.after {
					lag[i] = sent
				}
			}
			lookup("echo")
		}
		const beforePrefetch = 25 * time.Second // of a 30 s TTL
		extra := n.count(serviceName("echo"), dns.TypeA) - echoQueries
		t.Logf("unchanged Service: %d further upstream queries in %v", extra, time.Since(echoCached).Round(time.Second))
		if extra > extraQueries+int(time.Since(echoCached)/beforePrefetch) {
			t.Error("an unchanged Service cost more than one query per TTL")
		}
		for i, c := range cases {
			t.Logf("%s: %.1f s behind CoreDNS", c.what, lag[i].Seconds())
			if lag[i] > maxLag {
				t.Errorf("%s: still outdated", c.what)
			}
			want := strings.ReplaceAll(c.after, "NXDOMAIN", "EAI_NONAME")
			if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, f.clusterIP, c.name); got != want {
				t.Errorf("getaddrinfo(%s) = %q, want %q", c.name, got, want)
			}
		}
	})
}

// With these options of the kubernetes plugin, a name appears and disappears although the addresses
// of no Service change. The control is CoreDNS, queried directly.
func TestFreshnessBeyondServices(t *testing.T) {
	t.Parallel()
	const addr = "10.96.8.2"
	service := string(testbed.ServiceSpec{ClusterIPs: []string{addr}}.Manifest("default", "web"))
	for option, tt := range map[string]struct {
		name            string
		absent, present string // the API objects with which the name does not exist, and does
	}{
		"ignore empty_service": {serviceName("web"), service, service + `---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web, namespace: default, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: http, protocol: TCP, port: 80}]
endpoints: [{addresses: [10.244.9.1], conditions: {ready: true}}]
`},
		"labels exposed=true": {serviceName("web"), service, strings.Replace(service, "metadata: {", `metadata: {labels: {exposed: "true"}, `, 1)},
		"pods verified": {"10-96-8-2.default.pod.cluster.local.", "", `
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: default}
spec: {nodeName: node2, containers: [{name: app, image: app}]}
status: {phase: Running, podIP: 10.96.8.2, podIPs: [{ip: 10.96.8.2}]}
`},
	} {
		t.Run(option, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, withOption(option), func(c *cluster) { c.extra = tt.absent })
			d := n.startCache()
			d.cacheNXDomain(tt.name)
			for _, step := range []struct{ objects, want string }{{tt.present, addr}, {tt.absent, "NXDOMAIN"}} {
				n.update(func(c *cluster) { c.extra = step.objects })
				await(t, "CoreDNS to return "+step.want, func() bool { return n.coreDNSReturns(tt.name, step.want) })
				if lag := n.lag(tt.name, step.want); lag > maxLag {
					t.Errorf("%s came %v after CoreDNS's, want at most %v", step.want, lag, maxLag)
				}
				d.awaitKernelHit(func() { n.resolveA(clusterIP4, tt.name) })
			}
		})
	}
}

// TestServiceWatchLost changes Services after the API server has disconnected dnsguard, but not
// CoreDNS, which is the control. An outage follows.
func TestServiceWatchLost(t *testing.T) {
	t.Parallel()
	type spec = testbed.ServiceSpec
	cases := []serviceChange{
		{"new", "NXDOMAIN", "10.96.8.2"}, {"cart", "10.96.7.5", "10.96.8.3"}, {"ext", "192.0.2.2", "192.0.2.3"},
	}
	n := newCoreDNSNode(t, testbed.KubeadmCorefile, func(c *cluster) {
		c.services["default/ext"] = spec{ExternalName: "api.example.com"}
		c.services["pay/alias"] = spec{ExternalName: "api.example.com"}
	})
	d := n.startCache()
	n.awaitServiceWatch()
	for _, c := range cases {
		d.awaitKernelHit(func() {
			if got, _ := n.resolveA(clusterIP4, serviceName(c.name)); got != c.before {
				t.Fatalf("%s = %q, want %q", c.name, got, c.before)
			}
		})
	}
	// Only the cache has an ExternalName's addresses. The last known Services would supply a
	// ClusterIP.
	unchanged := map[string]string{"db.pay": "10.96.7.6", "alias.pay": "192.0.2.2"}
	checkUnchanged := func(when string) {
		for name, want := range unchanged {
			if got := n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, name); got != want {
				t.Errorf("%s: %s = %s, want %s", when, name, got, want)
			}
		}
	}
	d.prime(func() { checkUnchanged("before the disconnect") })

	n.disconnectAPI()
	n.update(func(c *cluster) {
		c.services["default/new"] = spec{ClusterIPs: []string{"10.96.8.2"}}
		c.services["default/cart"] = spec{ClusterIPs: []string{"10.96.8.3"}}
		c.services["default/ext"] = spec{ExternalName: "v4only.example.com"}
	})
	n.expectFresh(cases)

	n.hangAllDNS()
	d.awaitState("outage")
	checkUnchanged("during an outage after the disconnect")
}

// serviceChange is what a Service in the namespace "default" resolves to before and after a change.
type serviceChange struct{ name, before, after string }

// expectFresh waits for CoreDNS to show the changes, and checks that dnsguard follows within
// maxLag.
func (n *node) expectFresh(changes []serviceChange) {
	t := n.t
	t.Helper()
	for _, c := range changes {
		await(t, "CoreDNS to update "+c.name, func() bool { return n.coreDNSReturns(serviceName(c.name), c.after) })
	}
	var total time.Duration
	for _, c := range changes {
		total += n.lag(serviceName(c.name), c.after)
	}
	t.Logf("%v behind CoreDNS", total)
	if total > maxLag {
		t.Errorf("want at most %v", maxLag)
	}
}

// dnsguard sees a change long before CoreDNS does, and must not keep the answers that it gets
// meanwhile.
func TestCoreDNSWatchLags(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.startCache()
	cases := []serviceChange{
		{"cart", "10.96.7.5", "10.96.8.3"}, {"echo", "10.96.7.1", "NXDOMAIN"}, {"new", "NXDOMAIN", "10.96.8.2"},
	}
	n.API.Hold(testbed.CoreDNSUser)
	n.update(func(c *cluster) {
		c.services["default/cart"] = testbed.ServiceSpec{ClusterIPs: []string{"10.96.8.3"}}
		c.services["default/new"] = testbed.ServiceSpec{ClusterIPs: []string{"10.96.8.2"}}
		delete(c.services, "default/echo")
	})
	for start := time.Now(); time.Since(start) < 15*time.Second; time.Sleep(200 * time.Millisecond) {
		for _, c := range cases {
			await(t, fmt.Sprintf("%s = %s with CoreDNS's TTL", c.name, c.before), func() bool {
				got, ttl := n.resolveA(clusterIP4, serviceName(c.name))
				if got != c.before || (realTime && ttl != 30) {
					t.Fatalf("%s = %s with TTL %d", c.name, got, ttl)
				}
				return ttl == 30
			})
		}
	}
	n.API.Release(testbed.CoreDNSUser)
	n.expectFresh(cases)
}

// The Corefile says which zones hold the cluster's Services.
func TestClusterZones(t *testing.T) {
	t.Parallel()
	for zones, mismatch := range map[string]bool{"cluster.local prod.example": false, "prod.example": true} {
		t.Run(zones, func(t *testing.T) {
			t.Parallel()
			const name = "db-0.db.default.svc.prod.example."
			corefile := strings.Replace(testbed.KubeadmCorefile, "kubernetes cluster.local", "kubernetes "+zones, 1)
			n := newCoreDNSNode(t, strings.ReplaceAll(corefile, " cluster.local\n", " prod.example\n"))
			move := func(addr string) {
				n.update(func(c *cluster) {
					c.services["default/db"] = testbed.ServiceSpec{Hosts: map[string]string{"db-0": addr}}
				})
				await(t, "CoreDNS to return "+addr, func() bool { return n.coreDNSReturns(name, addr) })
			}
			move("10.244.9.1")
			d := n.startCache()
			d.awaitKernelHit(func() { n.resolveA(clusterIP4, name) })
			move("10.244.9.2")
			if lag := n.lag(name, "10.244.9.2"); lag > maxLag {
				t.Errorf("%v behind CoreDNS, want at most %v", lag, maxLag)
			}
			if ready := d.get("/readyz"); strings.Contains(ready, "serves [prod.example], but clusterDomain is cluster.local") != mismatch {
				t.Errorf("/readyz: %s", ready)
			}
		})
	}
}

// A Service is created just after its cut was cached. One of its pods' names is in the kernel, one
// only in the daemon, and one has not been queried.
func TestServiceCreatedBelowCut(t *testing.T) {
	t.Parallel()
	const addr = "10.244.9.3"
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.startCache()
	inKernel, inDaemon := n.awaitCut(serviceName("set")), n.awaitCut(serviceName("set"))
	d.cacheNXDomain(serviceName(inKernel + ".set"))

	n.update(func(c *cluster) {
		c.services["default/set"] = testbed.ServiceSpec{Hosts: map[string]string{inKernel: addr, inDaemon: addr, "new": addr}}
	})
	n.expectFresh([]serviceChange{{inKernel + ".set", "NXDOMAIN", addr}, {inDaemon + ".set", "NXDOMAIN", addr}, {"new.set", "NXDOMAIN", addr}})
}

// A hosts entry is added below a cached cut. kubelet updates the two mounts in either order.
func TestCorefileChangesBelowCut(t *testing.T) {
	t.Parallel()
	const cut, addr = "corp.cluster.local.", "192.0.2.7"
	// If dnsguard reloads first, it caches CoreDNS's last NXDOMAIN for this TTL.
	ttl := strings.NewReplacer("ttl 30", "ttl 2")
	for _, first := range []string{"CoreDNS", "dnsguard"} {
		t.Run(first+" first", func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, ttl.Replace(testbed.KubeadmCorefile), func(c *cluster) {
				c.services["default/set"] = testbed.ServiceSpec{Hosts: map[string]string{"a": "10.244.9.3"}}
			})
			d := n.startCache()
			checkKnown := func(when string) { // the watch can supply neither answer
				for name, want := range map[string]string{"a.set": "10.244.9.3", "api.example.com": "192.0.2.2"} {
					if got := n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, name); got != want {
						t.Errorf("%s: %s = %s, want %s", when, name, got, want)
					}
				}
			}
			names := []string{n.awaitCut(cut) + "." + cut, n.awaitCut(cut) + "." + cut, "new." + cut}
			d.prime(func() { checkKnown("before the change") })
			d.cacheNXDomain(names[0])

			corefile := ttl.Replace(withPlugin(fmt.Sprintf("hosts {\n%s %s\nfallthrough\n}", addr, strings.Join(names, " "))))
			if first == "CoreDNS" {
				n.reloadCoreDNS(corefile)
				d.remountCorefile(corefile)
			} else {
				d.remountCorefile(corefile)
				d.cacheNXDomain(names[0])
				n.reloadCoreDNS(corefile)
			}
			for _, name := range names {
				if lag := n.lag(name, addr); lag > maxLag {
					t.Errorf("%s was denied for %v after both had reloaded, want at most %v", name, lag, maxLag)
				}
			}

			for _, pod := range n.dns {
				must(t, pod.Crash())
			}
			d.awaitState("outage")
			checkKnown("in an outage after the change")
		})
	}
}

// A terminating CoreDNS keeps answering but no longer watches Services, so no flow may stay with
// it.
func TestServiceCreatedDuringLameduck(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, strings.Replace(testbed.KubeadmCorefile, "lameduck 5s", "lameduck 30s", 1))
		old, replacement := n.dns[0], n.dns[1]
		n.setEndpoints(old)
		n.startIf(guarded)
		lookUp := func(name string) string { return n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, name) }
		defer drive(t, []*stream{n.misses(clusterIP4, "uncached.example.com.", 20, 60)})() // keeps sockets in use
		lookUp("new")

		n.setEndpoints(replacement)
		must(t, old.CoreDNS.Signal(syscall.SIGTERM))
		await(t, "the lameduck period", func() bool { return strings.Contains(old.CoreDNS.Log.String(), "lameduck") })
		n.update(func(c *cluster) { c.services["default/new"] = testbed.ServiceSpec{ClusterIPs: []string{"10.96.7.9"}} })
		// A socket may stay with the old pod for 1 s, and its NXDOMAIN is then cached for 1 s.
		t.Logf("resolved after %v", awaitWithin(t, maxLag, "the new Service", func() bool { return lookUp("new") == "10.96.7.9" }))
	})
}

func TestNewlyBlockedName(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		const name, addr = "bad.test.", "192.0.2.7"
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		n.publish("bad A " + addr)
		n.startIf(guarded)
		if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, name); got != addr {
			t.Fatalf("got %s before the block", got)
		}
		expires := time.Now().Add(shortTTL)

		n.corefile = strings.Replace(n.corefile, "errors", "errors\nacl "+name+" {\nblock\n}", 1)
		old := n.dns
		n.dns = []*testbed.DNSPod{n.addCoreDNS("dns-c")}
		n.setEndpoints(n.dns...)
		must(t, errors.Join(old[0].Crash(), old[1].Crash()))
		time.Sleep(time.Until(expires))
		if got, _ := n.resolveA(clusterIP4, name); got != "REFUSED" {
			t.Errorf("got %s after the TTL", got)
		}
		if got := n.count(name, dns.TypeA); got == 0 || got > 1+extraQueries {
			t.Errorf("CoreDNS got %d queries, want 1 to %d", got, 1+extraQueries)
		}

		must(t, n.dns[0].Crash())
		time.Sleep(shortTTL) // of the cached failure
		if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, name); got == addr {
			t.Error("the blocked name was served stale")
		}
	})
}
