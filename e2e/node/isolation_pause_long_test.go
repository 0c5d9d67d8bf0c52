//go:build linux && long

package node

import (
	"io"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestHitsSurviveFlood has one pod flood a daemon that has a small share of a busy core.
// Whether or not that pauses it, the neighbours keep most hits and lose no lookup.
func TestHitsSurviveFlood(t *testing.T) {
	const seconds = 7
	overTCP := func(name string) func(*node, *testbed.Pod) {
		return func(n *node, attacker *testbed.Pod) {
			queries := pipeline(n.t, name, dns.TypeA, 100)
			end := time.Now().Add(seconds * time.Second)
			var writers sync.WaitGroup
			defer writers.Wait()
			for range 8 {
				conn := clientPath{attacker.Namespace, "tcp"}.dial(n.t, clusterIP4).Conn
				must(n.t, conn.SetDeadline(end))
				writers.Go(func() { _, _ = io.Copy(io.Discard, conn) })
				writers.Go(func() {
					for time.Now().Before(end) {
						_, _ = conn.Write(queries) // the attacker may be reset
						time.Sleep(40 * time.Millisecond)
					}
					_ = conn.Close()
				})
			}
		}
	}
	for name, flood := range map[string]func(*node, *testbed.Pod){
		"new names": func(n *node, attacker *testbed.Pod) {
			const rate = 5000
			load := uncachedLoad(clusterIP4, rate, seconds*rate)
			load.Sockets = 8
			load.Timeout = time.Millisecond
			drive(n.t, streamsOver([]clientPath{{attacker.Namespace, "udp"}}, load))()
		},
		"small answers over TCP": overTCP("api.example.com."),
		"large answers over TCP": overTCP(hugeName),
	} {
		t.Run(name, func(t *testing.T) {
			core := newBusyCore(t)
			n := newCoreDNSNode(t, testbed.KubeadmCorefile)
			n.external.Server.SetZones(hugeZone(t), testbed.ExternalZone(), testbed.RootZone())
			attacker := n.addPod("evil/attacker")
			n.spareKubeDNS(attacker, "\x08000") // the sequence number
			n.bystanders(time.Second)()         // the control, without dnsguard or a flood

			d := n.startCache()
			must(t, n.query(attacker.Namespace, "tcp", clusterIP4, hugeName))
			core.request(t, d.scaledRequest())
			d.cacheInKernel(cachedName)
			defer core.starve(d)()
			defer d.expectHits(seconds, 50)()
			defer n.bystanders(seconds * time.Second)()
			flood(n, attacker)
		})
	}
}

// scaledRequest returns the CPU request, in millicores, with which the daemon handles a fixed
// number of misses a second on this host. It is at least the manifest's. A slower flood would not
// do on a slower host: any flood first fills its share of the queries in flight, which must end
// before the heartbeat expires.
func (d *daemon) scaledRequest() int {
	const (
		capacity   = 400 // misses a second, five times what the bystanders need
		sample     = 1000
		maxRequest = 800
	)
	before := d.metric("process_cpu_seconds_total")
	drive(d.t, []*stream{d.n.misses(clusterIP4, "calibration.uncached.example.com.", sample, sample)})()
	perMiss := (d.metric("process_cpu_seconds_total") - before) / sample
	request := max(manifestRequest, int(1000*capacity*perMiss))
	d.t.Logf("a miss takes %.0f µs of CPU time, so the request is %dm", 1e6*perMiss, request)
	if request > maxRequest {
		testenv.Inconclusive(d.t, "this host is too slow")
	}
	return request
}

func TestHitsSurviveStalls(t *testing.T) {
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.bystanders(time.Second)() // the control
	d := n.startCache()
	d.cacheInKernel(cachedName)
	defer d.expectHits(5, 90)()
	defer n.bystanders(5 * time.Second)()
	for range 3 {
		d.stall(500 * time.Millisecond)
		time.Sleep(1200 * time.Millisecond)
	}
	d.expectUnpaused()
}

// TestServiceChangesDuringPause checks that hits and open connections outlast the heartbeat timeout
// in a pause, and that a change ends the hits. The control is CoreDNS, queried directly.
func TestServiceChangesDuringPause(t *testing.T) {
	const newAddr = "10.96.8.3"
	name := serviceName("cart")
	core := newBusyCore(t)
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.startCache()
	n.awaitServiceWatch()
	d.cacheInKernel(cachedName)
	d.cacheInKernel(name)
	conns := []*dns.Conn{n.dialListener(n.pod.Namespace, clusterIP4), n.dialListener(n.Node.Namespace, clusterIP4)}
	d.freeze()
	defer core.starve(d)()

	d.expectHits(2, 90)()
	for _, conn := range conns {
		if !n.servedOn(conn) {
			t.Errorf("the open connection from %v is not served", conn.LocalAddr())
		}
	}
	if n.served(clientPath{n.pod.Namespace, "tcp"}, clusterIP4) {
		t.Error("new connections are served")
	}

	n.update(func(c *cluster) { c.services["default/cart"] = testbed.ServiceSpec{ClusterIPs: []string{newAddr}} })
	await(t, "CoreDNS to load the change", func() bool { return n.coreDNSReturns(name, newAddr) })
	lag := n.lag(name, newAddr)
	t.Logf("the old address was served for %v", lag)
	if lag > 2*time.Second {
		t.Error("want at most 2 s")
	}
	awaitWithin(t, maxLag, "hits to end", func() bool { return !n.intercepted(n.pod, clusterIP4) })
}

func (d *daemon) cacheInKernel(name string) {
	d.t.Helper()
	d.awaitKernelHit(func() { d.n.resolveA(clusterIP4, name) })
}

// expectHits has the node's client pod query cachedName. wait fails the test if a query is lost, or
// if less than percent of them are hits.
func (d *daemon) expectHits(seconds, percent int) (wait func()) {
	const rate = 100
	sent := seconds * rate
	before := d.n.upstreamQueries()
	done := drive(d.t, streamsOver([]clientPath{{d.n.pod.Namespace, "udp"}}, cachedLoad(clusterIP4, rate, sent)))
	return func() {
		d.t.Helper()
		failed := done()
		forwarded := d.n.upstreamQueries() - before
		d.t.Logf("%d pauses; of %d queries, %d failed and %d reached kube-dns", d.pauses(), sent, failed, forwarded)
		if failed > 0 || sent-forwarded < sent*percent/100 {
			d.t.Errorf("want no failure, and at least %d %% hits", percent)
		}
	}
}
