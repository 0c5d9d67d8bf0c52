//go:build linux && system

package node

import (
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// stream is the load of one client.
type stream struct {
	name   string
	ns     *testbed.Namespace
	load   testbed.Load
	result *testbed.LoadResult
}

// drive starts all streams. wait logs their results and returns the number of failed queries.
func drive(t *testing.T, streams []*stream) (wait func() (failed int)) {
	t.Helper()
	var wg sync.WaitGroup
	for _, s := range streams {
		wg.Go(func() {
			r, err := s.load.Run(t.Context(), s.ns)
			if err != nil {
				t.Errorf("%s: %v", s.name, err)
			}
			s.result = r
		})
	}
	return func() int {
		wg.Wait()
		sent, failed := 0, 0
		for _, s := range streams {
			t.Logf("%-22s %v", s.name, s.result)
			sent, failed = sent+s.result.Sent, failed+s.result.Failed()
		}
		t.Logf("%d of %d failed", failed, sent)
		return failed
	}
}

// after sleeps until d after start.
func after(start time.Time, d time.Duration) { time.Sleep(time.Until(start.Add(d))) }

// cachedLoad queries cachedName, with the timeout of libc.
func cachedLoad(server netip.AddrPort, rate, queries int) testbed.Load {
	return testbed.Load{Server: server, Names: []string{cachedName}, Rate: rate, Queries: queries, Timeout: 5 * time.Second}
}

// uncachedLoad is like cachedLoad with a new external name for each query.
func uncachedLoad(server netip.AddrPort, rate, queries int) testbed.Load {
	l := cachedLoad(server, rate, queries)
	l.Names, l.Unique = []string{"uncached.example.com."}, true
	return l
}

// uncachedQueries returns how many queries of an uncachedLoad have reached n.dns.
func (n *node) uncachedQueries() (sum int) {
	n.t.Helper()
	for _, pod := range n.dns {
		counts, err := pod.Counts()
		must(n.t, err)
		for q, count := range counts {
			if strings.HasSuffix(q.Name, ".uncached.example.com.") {
				sum += count
			}
		}
	}
	return sum
}

// streamsOver returns one stream of the load for each path.
func streamsOver(paths []clientPath, load testbed.Load) (streams []*stream) {
	for i, p := range paths {
		s := &stream{name: fmt.Sprintf("%v %v %s", p, load.Server.Addr(), load.Names[0]), ns: p.ns, load: load}
		s.load.TCP = p.network == "tcp"
		if load.Unique { // or the streams would share their upstream queries
			s.load.Names = []string{fmt.Sprint(i, ".", load.Names[0])}
		}
		streams = append(streams, s)
	}
	return streams
}

// TestNodeFailOpen checks that all clients reach kube-dns while the daemon is dead or hung, and
// that it intercepts again afterwards.
func TestNodeFailOpen(t *testing.T) {
	t.Parallel()
	const rate = 20
	for name, tt := range map[string]struct {
		fail     func(*daemon) // returns once the kernel must have failed open
		graceful bool          // otherwise queries sent until then may be lost
	}{
		"SIGTERM": {(*daemon).stop, true},
		"SIGKILL": {(*daemon).kill, false},
		"SIGSTOP": {func(d *daemon) { d.signal(syscall.SIGSTOP); time.Sleep(heartbeatTimeout * 5 / 4) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			forEachFamily(t, func(t *testing.T, f family) {
				n := newNode(t)
				d := n.start("a", intercepting(n)...)
				servers := []netip.AddrPort{f.clusterIP, f.linkLocal}
				var streams []*stream
				for _, server := range servers {
					hits := cachedLoad(server, rate, 4*rate)
					hits.Sockets = 4
					streams = append(streams, streamsOver(n.clientPaths()[:1], hits)...)
					streams = append(streams, streamsOver(n.clientPaths(), uncachedLoad(server, rate, 4*rate))...)
				}
				start := time.Now()
				wait := drive(t, streams)
				time.Sleep(500 * time.Millisecond)
				tt.fail(d)
				failedOpen := time.Since(start)
				for _, server := range servers {
					for _, p := range n.clientPaths() {
						p.expect(t, server, "api.example.com.", "192.0.2.2")
					}
				}
				if name == "SIGSTOP" {
					d.signal(syscall.SIGCONT)
				} else {
					d = n.start("b", intercepting(n)...)
				}
				defer d.stop()
				wait()
				for _, s := range streams {
					if late := s.result.FailedAfter(failedOpen); late > 0 || tt.graceful && s.result.Failed() > 0 {
						t.Errorf("%s: %d queries failed, %d of them after fail-open", s.name, s.result.Failed(), late)
					}
				}
				await(t, "interception to resume", func() bool { return n.intercepted(n.pod, f.clusterIP) })
			})
		})
	}
}

// TestNodeOneCoreDNSHangs checks that no query is lost while one of two endpoints is unresponsive:
// neither the first query of a pod, nor TCP, nor a miss from the host network.
func TestNodeOneCoreDNSHangs(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		var newPods []clientPath
		for i := range 8 {
			newPods = append(newPods, clientPath{testenv.AddPod(t, n.Testbed, fmt.Sprint("new-", i)).Namespace, []string{"udp", "tcp"}[i%2]})
		}
		first := cachedLoad(f.clusterIP, 1, 1)
		first.Names = []string{"cart.default.svc.cluster.local."}
		streams := append(streamsOver(newPods, first), streamsOver(n.clientPaths(), uncachedLoad(f.clusterIP, 5, 8))...)

		d := n.start("a", intercepting(n)...)
		must(t, n.dns[0].Hang())
		if failed := drive(t, streams)(); failed > 0 {
			t.Errorf("%d queries failed", failed)
		}
		d.stop()

		t.Log("without dnsguard:")
		for _, s := range streams {
			s.load.Timeout = time.Second
		}
		if drive(t, streams)() == 0 {
			t.Error("no query failed without dnsguard")
		}
	})
}

// TestNodeCoreDNSOutage checks that what getaddrinfo resolved before a total outage still resolves
// after all TTLs and leases have expired. That takes stale NXDOMAINs for the search list.
func TestNodeCoreDNSOutage(t *testing.T) {
	t.Parallel()
	hang := func(n *node) { must(n.t, n.dns[0].Hang()); must(n.t, n.dns[1].Hang()) }
	for name, tt := range map[string]struct {
		outage    func(*node)
		unmounted bool // without a Corefile every answer must come from the cache, and none from the watch
	}{
		"unresponsive":              {hang, false},
		"unresponsive, no Corefile": {hang, true},
		"no endpoints":              {func(n *node) { n.setEndpoints(); must(n.t, n.dns[0].Kill()); must(n.t, n.dns[1].Kill()) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			forEachFamily(t, func(t *testing.T, f family) {
				n := newCoreDNSNode(t, strings.NewReplacer("ttl 30", "ttl 2", "cache 30", "cache 2").Replace(testbed.KubeadmCorefile))
				if tt.unmounted {
					n.corefile = ""
				}
				idle := n.addPod("default/idle").Namespace
				// An answer that waited for CoreDNS or for the stale timer would exceed this timeout.
				noDelay := []string{"timeout:1", "attempts:1"}
				d := n.start("a", withShortLease(n)...)
				n.resolveAll("before the outage", f, []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace, idle})
				time.Sleep(idleTime)

				tt.outage(n)
				start := time.Now()
				n.resolveAll("at its start", f, []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace})
				after(start, 3*time.Second)
				n.resolveAll("after 3 s", f, []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace, idle}, noDelay...)

				d.stop()
				if got := n.getaddrinfo(testbed.Musl, n.pod.Namespace, f.clusterIP, "cart", noDelay...); got != "EAI_AGAIN" {
					t.Errorf("without dnsguard: cart = %s, want EAI_AGAIN", got)
				}
			})
		})
	}
}

// resolveAll looks up four names from each namespace: with glibc over UDP and TCP, and with musl.
func (n *node) resolveAll(when string, f family, from []*testbed.Namespace, options ...string) {
	n.t.Helper()
	names := map[string]string{"cart": "10.96.7.5", "db.pay": "10.96.7.6", "db.pay.svc.cluster.local": "10.96.7.6", "api.example.com": "192.0.2.2"}
	var (
		wg              sync.WaitGroup
		mu              sync.Mutex
		resolved, total int
		slowest         time.Duration
	)
	lookup := func(libc testbed.Libc, ns *testbed.Namespace, options ...string) {
		for name, want := range names {
			start := time.Now()
			got := n.getaddrinfo(libc, ns, f.clusterIP, name, options...)
			mu.Lock()
			total, slowest = total+1, max(slowest, time.Since(start))
			if got == want {
				resolved++
			} else {
				n.t.Errorf("%s: %s %v in %v: %s = %s, want %s", when, libc, options, ns, name, got, want)
			}
			mu.Unlock()
		}
	}
	for _, ns := range from {
		wg.Go(func() { lookup(testbed.Glibc, ns, options...) })
		wg.Go(func() { lookup(testbed.Glibc, ns, append([]string{"use-vc"}, options...)...) })
		wg.Go(func() { lookup(testbed.Musl, ns, options...) })
	}
	wg.Wait()
	n.t.Logf("%s: %d of %d resolved, the slowest in %v", when, resolved, total, slowest.Round(time.Millisecond))
}

// TestNodeDeadForwarder kills the resolver behind CoreDNS while a neighbour queries new names. An
// expired name must be served stale. CoreDNS itself is healthy, so leases must still be revoked.
func TestNodeDeadForwarder(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNode(t, strings.Replace(testbed.KubeadmCorefile, "cache 30", "cache 1", 1))
		neighbour := n.addPod("default/neighbour")
		d := n.start("a", withShortLease(n)...)
		defer d.stop()
		must(t, n.query(n.pod.Namespace, "udp", f.clusterIP, cachedName))
		must(t, n.external.Hang())

		noise := uncachedLoad(f.clusterIP, 10, 110)
		noise.Timeout = time.Second
		defer drive(t, streamsOver([]clientPath{{neighbour.Namespace, "udp"}}, noise))()
		// CoreDNS times out at first, and returns SERVFAIL from 6 s on.
		if failed := drive(t, streamsOver(n.clientPaths(), cachedLoad(f.clusterIP, 5, 40)))(); failed > 0 {
			t.Errorf("%d queries for the cached name failed", failed)
		}
		n.checkRevocation(f)
	})
}

// TestNodeCutOff breaks only the node's path to CoreDNS. Stale answers would then be worse than no
// cache, so pods must be bypassed.
func TestNodeCutOff(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		const name, oldAddr, newAddr = "a.moving.test", "192.0.2.10", "192.0.2.11"
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		n.external.Server.SetZones(testbed.ExternalZone(), wildcardZone(t, "moving.test.", 5, oldAddr))
		d := n.start("a", intercepting(n)...)
		defer d.stop()
		lookups := 0
		moved := func(options ...string) bool {
			lookups++
			got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, f.clusterIP, name, append(options, "attempts:1")...)
			if got != oldAddr && got != newAddr {
				t.Errorf("lookup %d %v failed: %s", lookups, options, got)
			}
			return got == newAddr
		}
		moved()

		restore := n.admitOnlyPods()
		n.external.Server.SetZones(testbed.ExternalZone(), wildcardZone(t, "moving.test.", 5, newAddr))
		took := await(t, "the new address", func() bool {
			time.Sleep(200 * time.Millisecond)
			overTCP := moved("use-vc")
			return moved() && overTCP
		})
		t.Logf("the new address after %v and %d lookups", took.Round(100*time.Millisecond), lookups)
		if took > 10*time.Second {
			t.Error("want it within 10 s")
		}
		await(t, "/readyz to name the cause", func() bool { return strings.Contains(d.get("/readyz"), "answers pods but not this node") })

		restore()
		d.awaitReady()
		await(t, "interception to resume", func() bool { return n.intercepted(n.pod, f.clusterIP) })
	})
}

// TestNodeSlowCoreDNS checks that no query fails if CoreDNS is slower than the probes' timeout.
func TestNodeSlowCoreDNS(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", withShortLease(n)...)
	defer d.stop()
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
	for _, pod := range n.dns {
		must(t, pod.Server.SetFaults(testbed.Faults{Delay: 1600 * time.Millisecond}))
	}
	if failed := drive(t, streamsOver(n.clientPaths(), uncachedLoad(clusterIP4, 5, 25)))(); failed > 0 {
		t.Errorf("%d queries failed", failed)
	}
	t.Logf("CoreDNS received %d", n.uncachedQueries())
}
