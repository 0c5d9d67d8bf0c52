//go:build linux && system

package node

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// maxLag is the guaranteed 2 s, plus the time that an answer from CoreDNS may take on a loaded host.
const maxLag = 3 * time.Second

// resolveA sends one A query from n.pod. It returns the sorted addresses, or else the rcode, and
// the largest TTL in the response.
func (n *node) resolveA(server netip.AddrPort, name string) (result string, ttl uint32) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), eventually)
	defer cancel()
	reply, err := testbed.Query(ctx, n.pod.Namespace, "udp", server, name, dns.TypeA)
	must(n.t, err)
	var addrs []string
	for _, rr := range slices.Concat(reply.Answer, reply.Ns) {
		ttl = max(ttl, rr.Header().Ttl)
		if a, ok := rr.(*dns.A); ok {
			addrs = append(addrs, a.A.String())
		}
	}
	if addrs == nil {
		return dns.RcodeToString[reply.Rcode], ttl
	}
	slices.Sort(addrs)
	return strings.Join(addrs, " "), ttl
}

func serviceName(name string) string { return name + ".default.svc.cluster.local." }

// coreDNSReturns reports whether every CoreDNS pod returns want. Queries to a pod's own address are
// not intercepted.
func (n *node) coreDNSReturns(name, want string) bool {
	return !slices.ContainsFunc(n.dns, func(d *testbed.DNSPod) bool {
		got, _ := n.resolveA(netip.AddrPortFrom(d.IP4, 53), name)
		return got != want
	})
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
		lookup("echo")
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
		// lag is when the last query with an outdated answer was sent, so a slow host cannot inflate it.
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
		if extra > int(time.Since(echoCached)/beforePrefetch) {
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

// With these options of the kubernetes plugin, a name appears and disappears although the addresses of
// no Service change. The control is CoreDNS, queried directly.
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
			d := n.startIf(true)
			d.cacheDenial(tt.name)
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

// awaitKernelHit repeats a query until the kernel answers it.
func (d *daemon) awaitKernelHit(query func()) {
	d.t.Helper()
	hits := func() float64 { return d.metric("dnsguard_responses_total", `source="kernel"`) }
	before := hits()
	await(d.t, "a kernel hit", func() bool {
		query()
		return hits() > before
	})
}

// Without permission to watch all Services, dnsguard is ready, warns, and caches their names for 2 s.
func TestServiceWatchForbidden(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.API.Forbid("/api/v1/services")
	d := n.start("dnsguard", intercepting(n)...)
	t.Log(d.awaitLog("WARN", "cannot watch Services", "grant list and watch on services"))
	for name, want := range map[string]bool{serviceName("cart"): false, serviceName("missing"): false, cachedName: true} {
		if got := n.staysCached(name); got != want {
			t.Errorf("%s stays cached: %v", name, got)
		}
	}
	age := func() float64 { return d.metric("dnsguard_snapshot_age_seconds") }
	await(t, "the watch's age in the metrics", func() bool { return age() > 2 })

	n.API.Forbid()
	n.awaitServiceWatch()
	await(t, "the age to reset", func() bool { return age() == 0 })
	await(t, "the warning to clear", func() bool { return !strings.Contains(d.get("/readyz"), "cannot watch Services") })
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
	d := n.startIf(true)
	n.awaitServiceWatch()
	for _, c := range cases {
		d.awaitKernelHit(func() {
			if got, _ := n.resolveA(clusterIP4, serviceName(c.name)); got != c.before {
				t.Fatalf("%s = %q, want %q", c.name, got, c.before)
			}
		})
	}
	// Only the cache has an ExternalName's addresses. The last known Services would supply a ClusterIP.
	unchanged := map[string]string{"db.pay": "10.96.7.6", "alias.pay": "192.0.2.2"}
	checkUnchanged := func(when string) {
		for name, want := range unchanged {
			if got := n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, name); got != want {
				t.Errorf("%s: %s = %s, want %s", when, name, got, want)
			}
		}
	}
	checkUnchanged("before the disconnect")

	n.disconnectAPI()
	n.update(func(c *cluster) {
		c.services["default/new"] = spec{ClusterIPs: []string{"10.96.8.2"}}
		c.services["default/cart"] = spec{ClusterIPs: []string{"10.96.8.3"}}
		c.services["default/ext"] = spec{ExternalName: "v4only.example.com"}
	})
	n.expectFresh(cases)

	for _, pod := range n.dns {
		must(t, pod.Hang())
	}
	checkUnchanged("during an outage after the disconnect")
}

// TestFlush changes external records that have a TTL of an hour. CoreDNS only forwards, so dnsguard
// is the only cache.
func TestFlush(t *testing.T) {
	t.Parallel()
	const before, after = "192.0.2.1", "192.0.2.2"
	n := newCoreDNSNode(t, ".:53 {\n ready\n kubernetes cluster.local\n forward . /etc/resolv.conf\n}\n")
	publish := func(addr, more string) {
		zone, err := testbed.ParseZone("test.", "$TTL 3600\n@ SOA ns root 1 1 1 1 3600\nalias CNAME db.corp\n"+
			"corp A "+addr+"\ndb.corp A "+addr+"\nnotcorp A "+addr+"\n"+more)
		must(t, err)
		n.external.Server.SetZones(zone)
	}
	publish(before, "")
	d := n.start("dnsguard", intercepting(n)...)
	check := func(want string, names ...string) {
		t.Helper()
		for _, name := range names {
			d.awaitKernelHit(func() {
				if got, ttl := n.resolveA(clusterIP4, name+".test."); got != want || ttl > 30 {
					t.Fatalf("%s = %s with TTL %d, want %s with at most 30", name, got, ttl, want)
				}
			})
		}
	}
	flush := func(want string, args ...string) {
		t.Helper()
		if code, out := n.command(append([]string{"flush", "--control", d.control}, args...)...); code != exitOK || !strings.Contains(out, want) {
			t.Fatalf("flush %v: code %d: %s", args, code, out)
		}
	}
	check(before, "corp", "db.corp", "alias", "notcorp")
	check("NXDOMAIN", "new.corp")

	publish(after, "new.corp A "+after+"\n")
	flush("removed: 4", "Corp.test")
	check(after, "corp", "db.corp", "alias", "new.corp")
	check(before, "notcorp")
	flush("removed: 5")
	check(after, "notcorp")
}

// CoreDNS answers the AAAA query for an IPv4-only ExternalName without an SOA record. musl needs
// that response during an outage too.
func TestStaleExternalName(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.update(func(c *cluster) { c.services["default/ext"] = testbed.ServiceSpec{ExternalName: "v4only.example.com"} })
	await(t, "CoreDNS to load the Service", func() bool { return n.coreDNSReturns(serviceName("ext"), "192.0.2.3") })
	n.start("dnsguard", intercepting(n)...)
	check := func(when string) {
		if got := n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, "ext"); got != "192.0.2.3" {
			t.Errorf("%s the outage: %s", when, got)
		}
	}
	check("before")
	for _, d := range n.dns {
		must(t, d.Hang())
	}
	check("during")
}
