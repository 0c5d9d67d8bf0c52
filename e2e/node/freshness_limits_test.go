//go:build linux && system

package node

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// Without permission to watch all Services, dnsguard is ready, warns, and caches their names for
// 2 s.
func TestServiceWatchForbidden(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.API.Forbid("/api/v1/services")
	d := n.start("dnsguard", intercepting(n)...)
	t.Log(d.awaitLog("WARN", "cannot watch Services", "grant list and watch on services"))
	await(t, "an external name to stay cached", func() bool { return n.staysCached(cachedName) })
	for _, name := range []string{"cart", "missing"} {
		if n.staysCached(serviceName(name)) {
			t.Errorf("%s stays cached", name)
		}
	}
	age := func() float64 { return d.metric("dnsguard_snapshot_age_seconds") }
	await(t, "the watch's age in the metrics", func() bool { return age() > 2 })

	n.API.Forbid()
	n.awaitServiceWatch()
	await(t, "the age to reset", func() bool { return age() == 0 })
	await(t, "the warning to clear", func() bool { return !strings.Contains(d.get("/readyz"), "cannot watch Services") })
}

// While dnsguard's watch is behind without an error, names that are not cached get CoreDNS's
// answer. Only the siblings of a denied name do not, until one of them is flushed.
func TestStalledWatch(t *testing.T) {
	t.Parallel()
	const addr = "10.244.9.3"
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.startCache()
	n.awaitCut(serviceName("denied"))

	n.API.Hold(testbed.DaemonUser)
	n.update(func(c *cluster) {
		c.services["default/new"] = testbed.ServiceSpec{ClusterIPs: []string{"10.96.8.2"}}
		c.services["default/cart"] = testbed.ServiceSpec{ClusterIPs: []string{"10.96.8.3"}}
		c.services["default/set"] = testbed.ServiceSpec{Hosts: map[string]string{"a": addr}}
		c.services["default/denied"] = testbed.ServiceSpec{Hosts: map[string]string{"a": addr, "b": addr}}
		delete(c.services, "default/echo")
	})
	check := func(name, want string) {
		t.Helper()
		if got, _ := n.resolveA(clusterIP4, serviceName(name)); got != want {
			t.Errorf("%s = %s, want %s", name, got, want)
		}
	}
	for name, want := range map[string]string{"new": "10.96.8.2", "cart": "10.96.8.3", "a.set": addr, "echo": "NXDOMAIN"} {
		await(t, "CoreDNS to update "+name, func() bool { return n.coreDNSReturns(serviceName(name), want) })
		check(name, want)
	}

	await(t, "CoreDNS to update a.denied", func() bool { return n.coreDNSReturns(serviceName("a.denied"), addr) })
	d.cacheNXDomain(serviceName("a.denied"))
	if code, out := n.command("flush", "--control", d.controlSocket, serviceName("a.denied")); code != exitOK {
		t.Fatalf("flush: code %d: %s", code, out)
	}
	check("a.denied", addr)
	check("b.denied", addr)
}

// TestEditedRecords checks the default TTL caps. CoreDNS gives hosts entries a TTL of an hour, and
// so does the zone for negative responses.
func TestEditedRecords(t *testing.T) {
	t.Parallel()
	const maxTTL = 30 * time.Second
	dir := t.TempDir()
	write := func(name, text string) {
		must(t, os.WriteFile(filepath.Join(dir, "new"), []byte(text), 0o600))
		must(t, os.Rename(filepath.Join(dir, "new"), filepath.Join(dir, name)))
	}
	write("hosts", "192.0.2.1 db.corp.test\n")
	write("zone", corpZone)
	n := newCoreDNSNode(t, testbed.KubeadmCorefile+
		fmt.Sprintf("corp.test {\nhosts %[1]s/hosts {\nreload 100ms\nfallthrough\n}\nfile %[1]s/zone {\nreload 100ms\n}\n}\n", dir))
	n.setEndpoints(n.dns[0])
	d := n.start("dnsguard", intercepting(n)...)
	edited := func(server netip.AddrPort) (count int) {
		for want, q := range map[string]dns.Question{
			"192.0.2.20": {Name: "db.corp.test.", Qtype: dns.TypeA, Qclass: dns.ClassINET},
			"token":      {Name: "_acme-challenge.corp.test.", Qtype: dns.TypeTXT, Qclass: dns.ClassINET},
		} {
			count += strings.Count(fmt.Sprint(n.describeResponse("udp", server, q)), want)
		}
		return count
	}
	d.awaitKernelHit(func() { edited(clusterIP4) })

	write("hosts", "192.0.2.20 db.corp.test\n")
	write("zone", strings.Replace(corpZone, "root 1", "root 2", 1)+"_acme-challenge TXT token\n")
	await(t, "CoreDNS to reload", func() bool { return edited(netip.AddrPortFrom(n.dns[0].IP4, 53)) == 2 })
	start := time.Now()
	if edited(clusterIP4) != 0 {
		t.Fatal("the old responses were not cached")
	}
	for sent := start; edited(clusterIP4) != 2; sent = time.Now() {
		if sent.Sub(start) > maxTTL {
			t.Fatalf("still outdated after %v", maxTTL)
		}
		time.Sleep(200 * time.Millisecond)
	}
	t.Logf("%.1f s behind CoreDNS", time.Since(start).Seconds())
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
		if code, out := n.command(append([]string{"flush", "--control", d.controlSocket}, args...)...); code != exitOK || !strings.Contains(out, want) {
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
