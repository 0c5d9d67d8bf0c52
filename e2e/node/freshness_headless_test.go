//go:build linux && (system || long)

// Guarantee: where CoreDNS does not cache a headless Service, dnsguard only absorbs bursts.

package node

import (
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

const (
	burstLifetime = 100 * time.Millisecond
	databaseAddr  = "10.244.9.1"
	noPod         = "NXDOMAIN" // in place of an address
)

// databaseNames are the names that lead to the pod of withDatabase.
var databaseNames = []string{"db", "db-0.db", "to-db"}

// withDatabase adds a headless Service whose only pod has addr, unless that is noPod, and an alias.
func withDatabase(addr string) func(*cluster) {
	return func(c *cluster) {
		hosts := map[string]string{}
		if addr != noPod {
			hosts["db-0"] = addr
		}
		c.services["default/db"] = testbed.ServiceSpec{Hosts: hosts}
		c.services["default/to-db"] = testbed.ServiceSpec{ExternalName: serviceName("db")}
	}
}

// The names are busy, so the kernel has each old response when CoreDNS changes its own.
func TestHeadlessFollowsPod(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile, withDatabase(databaseAddr))
		d := n.startIf(guarded)
		if guarded {
			n.awaitServiceWatch()
		}
		for _, libc := range libcs {
			for _, name := range databaseNames {
				for _, addr := range []string{noPod, "10.244.9.2", databaseAddr} {
					lag := n.moveDatabase(d, libc, name, addr)
					t.Logf("%s: %s = %s, %v behind CoreDNS", libc, name, addr, lag.Round(time.Millisecond))
					if lag > maxHeadlessLag {
						t.Errorf("want at most %v", maxHeadlessLag)
					}
				}
			}
		}
	})
}

// moveDatabase gives the database's pod another address, and returns by how much the lookups of name
// lag behind CoreDNS. d is nil on a control.
func (n *node) moveDatabase(d *daemon, libc testbed.Libc, name, addr string) time.Duration {
	n.t.Helper()
	lookUp := func() string {
		got := n.getaddrinfo(libc, n.pod.Namespace, clusterIP4, name)
		if got == "EAI_NONAME" || got == "EAI_NODATA" { // the alias gets NODATA
			return noPod
		}
		return got
	}
	if d != nil {
		d.awaitKernelHit(func() { n.resolveA(clusterIP4, serviceName(name)) })
	}
	n.update(withDatabase(addr))
	await(n.t, "CoreDNS to return "+addr, func() bool {
		lookUp() // keeps the name busy
		return n.coreDNSReturns(serviceName("db"), addr)
	})
	return n.lagUntil(name+" = "+addr, func() bool { return lookUp() == addr })
}

func TestHeadlessInOutage(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile, withDatabase(databaseAddr))
		d := n.startIf(guarded)
		expect := func(want string, options ...string) {
			for _, libc := range libcs {
				for _, name := range databaseNames {
					if got := n.getaddrinfo(libc, n.pod.Namespace, clusterIP4, name, options...); got != want {
						t.Errorf("%s: %s = %s, want %s", libc, name, got, want)
					}
				}
			}
		}
		if guarded {
			n.awaitRefreshes("db")
		}
		d.prime(func() { expect(databaseAddr) })

		n.crashDNS()
		if !guarded {
			expect("EAI_AGAIN", "timeout:1", "attempts:1")
			return
		}
		d.awaitState("outage")
		time.Sleep(burstLifetime)
		expect(databaseAddr)
	})
}

// The Corefile changes from EKS's, which caches the cluster's names, to kubeadm's.
func TestHeadlessUpstreamQueries(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, eksCorefile(t), withDatabase(databaseAddr))
	d := n.startCache()
	n.awaitServiceWatch()
	name := serviceName("db")
	expectOneQueryPer := func(interval time.Duration) {
		d.awaitKernelHit(func() { n.resolveA(clusterIP4, name) })
		start := time.Now()
		before := n.count(name, dns.TypeA)
		for range 400 {
			n.resolveA(clusterIP4, name)
			time.Sleep(10 * time.Millisecond)
		}
		got := n.count(name, dns.TypeA) - before
		took := time.Since(start)
		t.Logf("%d upstream queries in %v", got, took.Round(time.Millisecond))
		refreshes := 1 + int(took/interval)
		if limit := refreshes * (1 + extraQueries); got > limit {
			t.Errorf("want at most %d", limit)
		}
	}
	expectOneQueryPer(time.Second) // a response from CoreDNS's cache may have only 1 s left

	n.reloadCoreDNS(testbed.KubeadmCorefile)
	d.remountCorefile(testbed.KubeadmCorefile)
	expectOneQueryPer(burstLifetime)

	// Unlike a lag, this shows the lifetime of each kind of response on a slow host too.
	for _, addr := range []string{databaseAddr, noPod} {
		n.update(withDatabase(addr))
		for _, name := range databaseNames {
			n.awaitRefreshes(name)
		}
	}
}

// awaitRefreshes waits until several queries for a Service's name, burstLifetime apart, all reach
// CoreDNS and get its TTL.
func (n *node) awaitRefreshes(service string) {
	n.t.Helper()
	name := serviceName(service)
	await(n.t, name+" to be refreshed after "+burstLifetime.String(), func() bool {
		for range 4 {
			time.Sleep(burstLifetime)
			before := n.count(name, dns.TypeA)
			_, ttl := n.resolveA(clusterIP4, name)
			if ttl != 30 || n.count(name, dns.TypeA) == before {
				return false
			}
		}
		return true
	})
}
