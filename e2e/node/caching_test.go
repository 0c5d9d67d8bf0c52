//go:build linux && system

package node

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// shortTTL is that of the records in publish. CoreDNS's cache keeps nothing for less.
const shortTTL = 5 * time.Second

// publish replaces the external resolver's zone "test." with the given records.
func (n *node) publish(records string) {
	n.t.Helper()
	zone, err := testbed.ParseZone("test.", fmt.Sprintf("$TTL %[1]g\n@ SOA ns root 1 1 1 1 %[1]g\n%s\n", shortTTL.Seconds(), records))
	must(n.t, err)
	n.external.Server.SetZones(zone, testbed.RootZone())
}

// lag polls name until it resolves to want, and returns when the last query with another result was sent.
func (n *node) lag(name, want string) (lag time.Duration) {
	n.t.Helper()
	start := time.Now()
	awaitWithin(n.t, time.Minute, name+" = "+want, func() bool {
		sent := time.Since(start)
		got, _ := n.resolveA(clusterIP4, name)
		if got != want {
			lag = sent
		}
		return got == want
	})
	return lag
}

// serviceChange is what a Service in the namespace "default" resolves to before and after a change.
type serviceChange struct{ name, before, after string }

// expectFresh waits for CoreDNS to show the changes, and checks that dnsguard follows within maxLag.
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
	if t.Logf("%v behind CoreDNS", total); total > maxLag {
		t.Errorf("want at most %v", maxLag)
	}
}

// CoreDNS returns NOERROR without addresses if it cannot resolve an ExternalName's target.
func TestExternalNameWithFailingResolver(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		const services, addr = 12, "192.0.2.7"
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		n.publish("db A " + addr)
		n.update(func(c *cluster) {
			for i := range services {
				c.services[fmt.Sprint("default/ext", i)] = testbed.ServiceSpec{ExternalName: "db.test"}
			}
		})
		await(t, "CoreDNS to load the Services", func() bool { return n.coreDNSReturns(serviceName("ext11"), addr) })
		n.startIf(guarded)
		if failed := n.lookUpAll("ext%d", services, addr); failed > 0 {
			t.Fatalf("%d lookups failed before the fault", failed)
		}

		must(t, n.external.Server.SetFaults(testbed.Faults{Rcode: dns.RcodeServerFailure}))
		time.Sleep(shortTTL + time.Second)
		want := map[bool]int{false: services, true: 0}[guarded]
		if failed := n.lookUpAll("ext%d", services, addr); failed != want {
			t.Errorf("%d of %d lookups failed, want %d", failed, services, want)
		}

		n.publish("")
		must(t, n.external.Server.SetFaults(testbed.Faults{}))
		t.Logf("the deleted target disappeared after %v", n.lag(serviceName("ext0"), "NOERROR"))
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
		if got := n.count(name, dns.TypeA); got != 1 {
			t.Errorf("CoreDNS got %d queries, want 1", got)
		}

		must(t, n.dns[0].Crash())
		time.Sleep(shortTTL) // of the cached failure
		if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, name); got == addr {
			t.Error("the blocked name was served stale")
		}
	})
}

// A common way to switch IPv6 off returns NODATA without an SOA record.
func TestTemplateDeniesAAAA(t *testing.T) {
	t.Parallel()
	const lookups, name, steps = 300, "www.example.com", 4
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, strings.Replace(testbed.KubeadmCorefile, "errors", "errors\ntemplate ANY AAAA {\nrcode NOERROR\n}", 1))
		n.startIf(guarded)
		stub, err := testbed.StartStub(n.pod.Namespace, testbed.Command{Path: libcProgram(t, testbed.Glibc)}, testbed.ResolvConf(clusterIP4.Addr(), "default"))
		must(t, err)
		start := time.Now()
		for range lookups {
			if out, err := stub.Lookup(name); err != nil || strings.HasPrefix(out, "EAI") {
				t.Fatalf("got %q, %v", out, err)
			}
		}
		must(t, stub.Close())

		queries := 0
		for _, suffix := range []string{".default.svc.cluster.local", ".svc.cluster.local", ".cluster.local", ""} {
			queries += n.count(name+suffix, dns.TypeAAAA)
		}
		t.Logf("%d AAAA queries at CoreDNS", queries)
		if limit := 2 * steps * (1 + int(time.Since(start)/time.Second)); guarded && queries > limit || !guarded && queries < lookups {
			t.Errorf("want at most %d with dnsguard, and at least %d without", limit, lookups)
		}
	})
}

// dnsguard sees a change long before CoreDNS does, and must not keep the answers that it gets meanwhile.
func TestCoreDNSWatchLags(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.startIf(true)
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
			if got, ttl := n.resolveA(clusterIP4, serviceName(c.name)); got != c.before || ttl != 30 {
				t.Fatalf("%s = %s with TTL %d, want %s with CoreDNS's 30", c.name, got, ttl, c.before)
			}
		}
	}
	n.API.Release(testbed.CoreDNSUser)
	n.expectFresh(cases)
}

func TestPortChangeDuringOutage(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.corefile = "" // or the watch would supply the answer, whether or not it was still cached
	n.startIf(true)
	lookup := func(name string) string { return n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, name) }
	before := lookup("echo")
	lookup("cart")
	must(t, n.dns[0].Crash())
	must(t, n.dns[1].Crash())
	n.update(func(c *cluster) {
		c.services["default/echo"] = testbed.ServiceSpec{ClusterIPs: c.services["default/echo"].ClusterIPs, Port: 8080}
		delete(c.services, "default/cart")
	})
	await(t, "the deleted Service to disappear", func() bool { return lookup("cart") != "10.96.7.5" })
	if got := lookup("echo"); got != before || strings.HasPrefix(got, "EAI") {
		t.Errorf("got %s, before the change %s", got, before)
	}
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
			d := n.startIf(true)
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

// dnsguard cannot see the rules of a ConfigMap that is mounted only in CoreDNS.
func TestUnmountedConfigMaps(t *testing.T) {
	t.Parallel()
	importing := func(pattern string) string {
		return strings.Replace(testbed.KubeadmCorefile, "errors", "errors\nimport "+pattern, 1)
	}
	for name, tt := range map[string]struct {
		corefile, warning string
		mounted, serves   bool
	}{
		"imports":  {importing("/etc/acl/*.conf"), "Corefile:3: import /etc/acl/*.conf matches no available file", true, false},
		"k3s":      {importing("/etc/coredns/custom/*.override"), "", true, true},
		"Corefile": {testbed.KubeadmCorefile, "/etc/coredns/Corefile is not mounted", false, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, tt.corefile)
			if !tt.mounted {
				n.corefile = ""
			}
			ready := n.startIf(true).get("/readyz")
			if !strings.Contains(ready, tt.warning) || tt.warning == "" && strings.Contains(ready, "Corefile") {
				t.Errorf("/readyz: %s", ready)
			}
			if got := n.intercepted(n.pod, clusterIP4); got != tt.serves {
				t.Errorf("intercepted: %v", got)
			}
		})
	}
}

// These plugins do not make answers depend on the client. Most need a service that the test lacks,
// or are not in the standard build, so only dnsguard's copy of the Corefile has them.
func TestHarmlessPlugins(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.corefile = strings.Replace(n.corefile, "errors", "errors\nkubeapi\nk8s_event\nmulticluster clusterset.local\nnomad\nhttps\nhttps3\nquic\ngrpc_server", 1)
	if d := n.startIf(true); !n.intercepted(n.pod, clusterIP4) {
		t.Errorf("not intercepted; /readyz: %s", d.get("/readyz"))
	}
}
