//go:build linux && long

package node

import (
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestNodeGuardOwnSockets kills a DNS pod that dnsguard forwards to while kube-proxy
// lags. Every query must be answered within its timeout of 2 s: its last attempt during the lag
// may still go to the dead pod, and the next follows 1 s later.
func TestNodeGuardOwnSockets(t *testing.T) {
	n := newNode(t)
	dead, alive := n.dns[0], n.dns[1]
	d := n.start("a", guardOnly()...)
	defer d.stop()
	load := &stream{name: "own sockets", ns: n.Node.Namespace, load: testbed.Load{
		Server: loopback53, Rate: 300, Queries: 900, Sockets: 4,
		Names: []string{"uncached.svc.cluster.local.", "uncached.example.com."}, Unique: true, Timeout: 2 * time.Second,
	}}
	start := time.Now()
	wait := drive(t, []*stream{load})
	after(start, time.Second)
	n.Node.Proxy.Hold()
	if err := dead.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := n.DNS.SetEndpoints(testbed.Endpoints(alive)...); err != nil {
		t.Fatal(err)
	}
	n.update(func(c *cluster) { c.removeEndpoint(dead) })
	d.awaitLog("deleted=true")
	<-time.After(500 * time.Millisecond)
	if err := n.Node.Proxy.Release(); err != nil {
		t.Fatal(err)
	}
	if lost := wait(); lost > 0 {
		t.Errorf("%d queries failed", lost)
	}
	t.Logf("the longest wait %v; %v flows deleted, %v recreated; %v retries", load.result.Percentile(100),
		d.metric("dnsguard_guard_deleted_total"), d.metric("dnsguard_guard_recreated_total"), d.metric("dnsguard_upstream_retries_total"))
}

// A sweep of a large table must not pause a daemon that has the manifest's CPU request on a busy core.
func TestSweepOnBusyCore(t *testing.T) {
	const seconds = 6
	core := newBusyCore(t)
	must(t, core.workload.Request(900)) // leaves the daemon exactly its request
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	must(t, n.Node.FillConntrack(115_000))
	n.bystanders(time.Second)() // the control, which also creates flows to both DNS pods

	d := n.startCache()
	d.awaitLog("state=guarding")
	d.cacheInKernel(cachedName)
	defer core.starve(d)()
	waitForHits := d.expectHits(seconds, 90)
	waitForMisses := n.bystanders(seconds * time.Second)
	n.setEndpoints(n.dns[1])
	waitForHits()
	waitForMisses()

	await(t, "the sweep to end", func() bool { return d.metric("dnsguard_guard_flows", `verdict="stale"`) > 0 })
	d.expectUnpaused()
}

// A minute after an endpoint's removal, the guard has forgotten it and no sweep is due. A client
// that kube-proxy's outdated rules send there must still recover as soon as they are updated.
func TestNodeGuardLateClient(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.start("a", guardOnly()...)
	defer d.stop()
	d.awaitProbed()
	n.killBehindLaggingProxy(n.dns[0], n.dns[1])
	time.Sleep(time.Minute)

	conn := clientPath{n.pod.Namespace, "udp"}.dial(t, clusterIP4)
	answered := func() bool {
		_, err := queryOn(conn, 200*time.Millisecond)
		return err == nil
	}
	await(t, "a recreated flow to be deleted", func() bool {
		if answered() {
			t.Fatal("the rules are not outdated")
		}
		return d.logged("deleted=true", "by_event=true", conn.LocalAddr().String()) != ""
	})
	must(t, n.Node.Proxy.Release())
	awaitWithin(t, time.Second+ctguard.GracePeriod, "an answer", answered)
}
