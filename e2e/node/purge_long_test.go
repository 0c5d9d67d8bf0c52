//go:build linux && long

package node

import (
	"testing"
	"time"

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
