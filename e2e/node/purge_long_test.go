//go:build linux && long

package node

import (
	"cmp"
	"slices"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestGuardFreesOwnSockets kills a DNS pod that dnsguard forwards to while kube-proxy
// lags. Every query must be answered within its timeout of 2 s: its last attempt during the lag
// may still go to the dead pod, and the next follows 1 s later.
func TestGuardFreesOwnSockets(t *testing.T) {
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

// A sweep of a large table must cost no lookup, and few hits, if the daemon has the manifest's CPU
// request on a busy core. Whether it causes a pause depends on the host's speed.
func TestSweepOnBusyCore(t *testing.T) {
	const seconds = 6
	core := newBusyCore(t)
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
	awaitWithin(t, maxPause, "any pause to end", func() bool { return d.resumed(clusterIP4) })
}

// A minute after an endpoint's removal, the guard has forgotten it and no sweep is due. A client
// that kube-proxy's outdated rules send there must still recover as soon as they are updated.
func TestGuardFreesLateClient(t *testing.T) {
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

// newDelayedNode returns a node whose DNS pods take a while to answer. Real CoreDNS can be delayed
// only for external names, so allNames selects fake pods.
func newDelayedNode(t *testing.T, delay time.Duration, allNames bool) *node {
	t.Helper()
	if !allNames {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		must(t, n.external.Server.SetFaults(testbed.Faults{Delay: delay}))
		return n
	}
	n := newNode(t)
	for _, pod := range n.dns {
		must(t, pod.Server.SetFaults(testbed.Faults{Delay: delay}))
	}
	return n
}

// TestGuardSparesNewFlows looks up names while kube-proxy uses DNS pods that answer, although
// dnsguard's watch shows them as unready or removed.
func TestGuardSparesNewFlows(t *testing.T) {
	oneUnready := func(n *node) { n.setUnready(n.dns[0]) }
	bothUnready := func(n *node) { n.setUnready(n.dns...) }
	bothRemoved := func(n *node) { n.setEndpoints() }
	for _, tt := range []struct {
		name      string
		leave     func(*node)
		returns   bool // unseen by dnsguard
		cache     bool
		noEvents  bool
		replyTime time.Duration // 0 means usualReplyTime
	}{
		{name: "one unready", leave: oneUnready},
		{name: "one unready, slow replies", leave: oneUnready, replyTime: 500 * time.Millisecond},
		{name: "one unready, no events", leave: oneUnready, noEvents: true, replyTime: 500 * time.Millisecond},
		{name: "both unready", leave: bothUnready},
		{name: "both unready, very slow replies", leave: bothUnready, replyTime: 1800 * time.Millisecond},
		{name: "both unready, with the cache", leave: bothUnready, cache: true},
		{name: "both return", leave: bothRemoved, returns: true},
		{name: "both return, with the cache", leave: bothRemoved, returns: true, cache: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withControl(t, func(t *testing.T, guarded bool) {
				// With the cache, dnsguard's own probes must be as slow as the queries.
				n := newDelayedNode(t, cmp.Or(tt.replyTime, usualReplyTime), tt.cache)
				if tt.noEvents {
					must(t, n.Node.Sysctl("net.netfilter.nf_conntrack_events", "0"))
				}
				settings := guardOnly()
				if tt.cache {
					settings = nil
				}
				d := n.startIf(guarded, settings...)
				n.pod = n.addPod("default/new")

				tt.leave(n)
				time.Sleep(300 * time.Millisecond) // for the first sweep
				if tt.returns {
					n.API.Hold(testbed.DaemonUser)
					n.setEndpoints(n.dns...)
				}

				// Each query has its own port. One that got a closed socket's would continue that
				// flow, which TestKeptSocketsWhileProxyLags covers.
				load := uncachedLoad(clusterIP4, 50, 100)
				load.Sockets = load.Queries
				wait := drive(t, []*stream{{name: "new sockets", ns: n.pod.Namespace, load: load}})
				// With one attempt, a lost reply fails the lookup.
				const name = "libc.uncached.example.com"
				if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, name, "attempts:1"); got != uncachedAddr {
					t.Errorf("%s = %s, want %s", name, got, uncachedAddr)
				}
				if lost := wait(); lost > 0 {
					t.Errorf("%d queries were lost", lost)
				}
				if guarded && d.metric("dnsguard_intercept_state_info", `"outage"`) > 0 {
					t.Error("dnsguard reports an outage")
				}
			})
		})
	}
}

// TestKeptSocketsWhileProxyLags logs what busy sockets lose while kube-proxy still uses a removed
// pod. A grace period after it has caught up, they must all be with the other pod.
func TestKeptSocketsWhileProxyLags(t *testing.T) {
	const (
		removal = time.Second
		synced  = removal + 5*time.Second
		freed   = synced + ctguard.GracePeriod + 200*time.Millisecond
	)
	for _, tt := range []struct {
		name      string
		dead      bool
		replyTime time.Duration
	}{
		{"dead", true, usualReplyTime},
		{"alive", false, usualReplyTime},
		{"slow", false, 500 * time.Millisecond},
		{"very slow", false, 2 * time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withControl(t, func(t *testing.T, guarded bool) {
				n := newNode(t) // CoreDNS would not wait 2 s for its resolver
				leaving := n.dns[0]
				must(t, leaving.Server.SetFaults(testbed.Faults{Delay: tt.replyTime}))
				n.startIf(guarded, guardOnly()...)
				kept := &stream{name: "50 sockets", ns: n.pod.Namespace, load: cachedLoad(clusterIP4, 500, 5000)}
				kept.load.Sockets = 50
				start := time.Now()
				wait := drive(t, []*stream{kept})

				after(start, removal)
				n.Node.Proxy.Hold()
				if tt.dead {
					must(t, leaving.Kill())
				}
				n.setEndpoints(n.dns[1])
				after(start, synced)
				must(t, n.Node.Proxy.Release())

				after(start, freed)
				pinned := slices.ContainsFunc(n.flowsFrom(n.pod.IP4), func(f testbed.Flow) bool {
					return f.Endpoint.Addr() == leaving.IP4
				})
				if pinned == guarded {
					t.Errorf("a socket is pinned: %t, want %t", pinned, !guarded)
				}
				wait()
				if lost := kept.result.FailedAfter(freed); guarded && lost > 0 {
					t.Errorf("%d queries were lost after the sockets had moved", lost)
				}
			})
		})
	}
}
