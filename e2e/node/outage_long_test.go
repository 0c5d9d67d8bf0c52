//go:build linux && long

package node

import (
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mdlayher/netlink"
	"github.com/miekg/dns"
	"github.com/ti-mo/conntrack"
	"github.com/ti-mo/netfilter"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestHungEndpointLosesNoQuery checks that no query is lost while one of two endpoints is
// unresponsive: neither the first query of a pod, nor TCP, nor a miss from the host network.
func TestHungEndpointLosesNoQuery(t *testing.T) {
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

// One of two DNS pods returns SERVFAIL for everything. No lookup fails, and the status names that
// pod.
func TestUpstreamFailingPod(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	must(t, n.dns[0].Server.SetFaults(testbed.Faults{Rcode: dns.RcodeServerFailure}))
	d := n.start("a")
	defer d.stop()
	if failed := drive(t, []*stream{
		n.misses(listen4, "uncached.svc.cluster.local.", 50, 200), n.misses(listen4, "uncached.example.com.", 50, 200),
	})(); failed > 0 {
		t.Errorf("%d lookups failed", failed)
	}
	if _, out := n.command("status", "--control", d.controlSocket); !strings.Contains(out, "DNS pod dns-a returned SERVFAIL") || strings.Contains(out, "DNS pod dns-b") {
		t.Errorf("the status should blame only dns-a:\n%s", out)
	}
}

// What resolved before survives an outage, also if one IP family was already broken or the daemon
// stalls.
func TestOutageAfterOtherTrouble(t *testing.T) {
	t.Parallel()
	dropIPv6 := func(n *node, match string) {
		for _, pod := range n.dns {
			nft(n.t, pod.Namespace, "table ip6 broken { chain input { type filter hook input priority 0; meta l4proto { tcp, udp } th dport 53 "+match+" drop; }; }")
		}
	}
	stallTwice := func(d *daemon) { // without an outage, this causes a pause
		for range 2 {
			d.stall(heartbeatTimeout * 6 / 10)
			time.Sleep(heartbeatTimeout / 10)
		}
	}
	for name, tt := range map[string]struct {
		server netip.AddrPort
		before func(*node)
		during func(*daemon)
		rate   int
	}{
		"IPv6 is broken":              {clusterIP4, func(n *node) { dropIPv6(n, "") }, func(*daemon) {}, 10},
		"IPv6 is broken for the node": {clusterIP6, func(n *node) { dropIPv6(n, fmt.Sprint("ip6 saddr != ", n.pod.IP6)) }, func(*daemon) {}, 10},
		"the daemon stalls":           {clusterIP4, func(*node) {}, stallTwice, 400},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, strings.Replace(testbed.KubeadmCorefile, "cache 30", "cache 1", 1))
			tt.before(n)
			d := n.start("a", withShortLease(n)...)
			defer d.stop()
			must(t, n.query(n.pod.Namespace, "udp", tt.server, cachedName))
			time.Sleep(idleTime)

			must(t, errors.Join(n.dns[0].Kill(), n.dns[1].Kill()))
			pod := n.clientPaths()[:1]
			failed := drive(t, streamsOver(pod, cachedLoad(tt.server, 10, 20)))()
			wait := drive(t, streamsOver(pod, cachedLoad(tt.server, tt.rate, 2*tt.rate)))
			tt.during(d)
			if failed += wait(); failed > 0 {
				t.Errorf("%d lookups failed", failed)
			}
		})
	}
}

// A node with busy pods adds little to the load of a hung CoreDNS.
func TestProbesDuringOutage(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	const seconds, rate = 19, 2
	var streams []*stream
	for i := range 6 {
		ns := n.addPod(fmt.Sprint("default/busy-", i)).Namespace
		streams = append(streams, streamsOver([]clientPath{{ns, "udp"}}, cachedLoad(n.servers()[i%len(n.servers())], rate, seconds*rate))...)
	}
	n.startCache()
	wait := drive(t, streams)
	time.Sleep(time.Second)
	must(t, n.dns[0].Hang())
	must(t, n.dns[1].Hang())
	misses := n.misses(clusterIP4, "uncached.example.com.", rate, 10*rate)
	drive(t, []*stream{misses})() // takes more than 10 s

	before, start := n.count("cluster.local", dns.TypeSOA), time.Now()
	if failed := wait(); failed > 0 {
		t.Errorf("%d queries for a cached name failed", failed)
	}
	time.Sleep(5*time.Second - time.Since(start))
	perSecond := float64(n.count("cluster.local", dns.TypeSOA)-before) / time.Since(start).Seconds()
	t.Logf("%.1f probes a second", perSecond)
	// A poll is two probes. With jitter, 5 s can hold seven polls of the lead path and one of each
	// other.
	const most = 2 * (7 + 3) / 5.0
	if perSecond == 0 || perSecond > most {
		t.Errorf("want some, and at most %v", most)
	}

	must(t, n.dns[0].Resume())
	must(t, n.dns[1].Resume())
	for i, p := range n.clientPaths() {
		must(t, n.query(p.ns, p.network, clusterIP4, fmt.Sprintf("new%d.uncached.example.com.", i)))
	}
}

// The default exceeds CoreDNS's TCP idle timeout and a pod's first lease.
var conntrackFullFor = flag.Duration("node.conntrackfull", 12*time.Second,
	"how long TestSurvivesFullConntrackTable keeps the table full")

// With the conntrack table full, running pods still resolve: intercepted queries need no entry, and
// misses use the existing upstream connection.
func TestSurvivesFullConntrackTable(t *testing.T) {
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.start("a", append(intercepting(n), "cache: {zones: {cluster.local: {positive: 1s, stale: 0s}}}")...)
	defer d.stop()
	// The testbed has one node. Exempt CoreDNS's own forwarding, as if it ran on another.
	nft(t, n.Node.Namespace, fmt.Sprintf(`table ip remote { chain raw {
		type filter hook prerouting priority raw; ip saddr %[1]v notrack; ip daddr %[1]v notrack; }; }`, n.external.IP4))
	must(t, n.external.Server.SetFaults(testbed.Faults{Delay: 30 * time.Millisecond}))
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
	limit := int(d.metric("dnsguard_conntrack_limit"))
	if limit == 0 || limit > 600_000 {
		hostenv.Missing(t, fmt.Errorf("a conntrack table of %d entries takes too long to fill", limit))
	}
	n.fillConntrack(0, limit)

	const rate = 10
	queries := rate * int(conntrackFullFor.Seconds())
	external, cluster := n.misses(clusterIP4, "uncached.example.com.", rate, queries), n.misses(clusterIP4, "db.pay.svc.cluster.local.", rate, queries)
	cluster.load.Unique = false
	control := n.misses(netip.AddrPortFrom(n.dns[0].IP4, 53), "uncached.example.com.", rate, queries)
	control.name, control.load.Sockets, control.load.Timeout = "direct to CoreDNS", 0, time.Second
	wait := drive(t, []*stream{external, cluster, control})
	for i := range queries { // take the place of entries that expire
		n.fillConntrack(limit+32*i, 32)
		time.Sleep(time.Second / rate)
	}
	wait()
	if control.result.Failed() < queries*9/10 {
		t.Error("the control was answered, so the table was not full")
	}
	for _, s := range []*stream{external, cluster} {
		if failed := s.result.Failed(); failed > queries/20 {
			t.Errorf("%s: %d of %d lookups failed, want at most 5 %%", s.name, failed, queries)
		}
	}
	if got := d.metric("dnsguard_conntrack_entries"); got < float64(limit)*0.99 {
		t.Errorf("dnsguard_conntrack_entries = %v, want about %d", got, limit)
	}
}

// fillConntrack creates count unrelated conntrack entries, numbered from the given
// index, in batches.
func (n *node) fillConntrack(from, count int) {
	n.t.Helper()
	var conn *netlink.Conn
	err := n.Node.Do(func() (err error) {
		conn, err = netlink.Dial(unix.NETLINK_NETFILTER, nil)
		return err
	})
	if err != nil {
		n.t.Fatal(err)
	}
	defer conn.Close()
	var batch []netlink.Message
	for i := from; i < from+count; i++ { // errors from a full table are expected and not read
		src := netip.AddrFrom4([4]byte{198, 18, byte(i >> 16), byte(i >> 8)})
		client := netip.AddrPortFrom(src, uint16(1024+i&0xff))
		batch = append(batch, assuredFlow(n.t, client, netip.MustParseAddrPort("192.0.2.1:443")))
		if len(batch) < 256 && i < from+count-1 {
			continue
		}
		if _, err := conn.SendMessages(batch); err != nil {
			n.t.Fatal(err)
		}
		batch = batch[:0]
	}
}

// assuredFlow returns a ctnetlink request for an assured UDP flow, which the kernel
// does not evict (linux/netfilter/nfnetlink_conntrack.h).
func assuredFlow(t *testing.T, src, dst netip.AddrPort) netlink.Message {
	nested := func(kind uint16, children ...netfilter.Attribute) netfilter.Attribute {
		return netfilter.Attribute{Type: kind, Nested: true, Children: children}
	}
	port := func(kind, port uint16) netfilter.Attribute {
		return netfilter.Attribute{Type: kind, Data: netfilter.Uint16Bytes(port)}
	}
	tuple := func(kind uint16, from, to netip.AddrPort) netfilter.Attribute {
		return nested(kind,
			nested(nl.CTA_TUPLE_IP,
				netfilter.Attribute{Type: nl.CTA_IP_V4_SRC, Data: from.Addr().AsSlice()},
				netfilter.Attribute{Type: nl.CTA_IP_V4_DST, Data: to.Addr().AsSlice()}),
			nested(nl.CTA_TUPLE_PROTO,
				netfilter.Attribute{Type: nl.CTA_PROTO_NUM, Data: []byte{unix.IPPROTO_UDP}},
				port(nl.CTA_PROTO_SRC_PORT, from.Port()),
				port(nl.CTA_PROTO_DST_PORT, to.Port())))
	}
	const status = conntrack.StatusSeenReply | conntrack.StatusAssured | conntrack.StatusConfirmed
	m, err := netfilter.MarshalNetlink(
		netfilter.Header{
			SubsystemID: netfilter.NFSubsysCTNetlink,
			Family:      netfilter.ProtoIPv4,
			Flags:       netlink.Request | netlink.Create | netlink.Excl,
		},
		[]netfilter.Attribute{
			tuple(nl.CTA_TUPLE_ORIG, src, dst),
			tuple(nl.CTA_TUPLE_REPLY, dst, src),
			{Type: nl.CTA_STATUS, Data: netfilter.Uint32Bytes(uint32(status))},
			{Type: nl.CTA_TIMEOUT, Data: netfilter.Uint32Bytes(600)},
		})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// TestDataplaneCaches follows a pod from its first query through a hang of one CoreDNS pod, and
// then of both.
func TestDataplaneCaches(t *testing.T) {
	t.Parallel()
	forEachDataplane(t, func(t *testing.T, l dataplaneLayout, guarded bool) {
		const queries = 200
		n, _ := newDataplaneNode(t, l)
		d := n.startIf(guarded, besideDataplane)
		failures := func(what string, load func(netip.AddrPort, int, int) testbed.Load, timeout time.Duration) (worst int) {
			var streams []*stream
			for _, f := range n.families() {
				s := &stream{name: what, ns: n.pod.Namespace, load: load(f.clusterIP, queries/2, queries)}
				s.load.Timeout = timeout
				if s.load.Unique {
					s.load.Names = []string{fmt.Sprint(len(streams), ".", s.load.Names[0])}
				}
				streams = append(streams, s)
			}
			drive(t, streams)()
			for _, s := range streams {
				worst = max(worst, s.result.Failed())
			}
			return worst
		}

		// How many queries are bypassed during the first probe would otherwise depend on the
		// machine's load.
		for _, f := range n.families() {
			must(t, n.query(n.pod.Namespace, "udp", f.clusterIP, cachedName))
		}
		await(t, "the leases", func() bool { return !guarded || d.clients("allowed") == len(n.families()) })
		failed := failures("one name", func(server netip.AddrPort, rate, queries int) testbed.Load {
			return cachedLoad(server, rate, queries-1)
		}, 5*time.Second)
		forwarded := float64(n.upstreamQueries()) / float64(len(n.families()))
		t.Logf("%g of %d queries per family reached kube-dns", forwarded, queries)
		if failed > 0 || guarded && forwarded > 3 || !guarded && forwarded != queries {
			t.Errorf("of %d queries for one name, %d failed and %g reached kube-dns", queries, failed, forwarded)
		}
		for _, f := range n.families() {
			n.resolveAll("with healthy CoreDNS", f, []*testbed.Namespace{n.pod.Namespace})
		}
		_, ttl := n.resolveA(clusterIP4, "soon.example.com.")
		expiry := time.Now().Add(time.Duration(ttl+1) * time.Second)

		must(t, n.dns[0].Hang())
		if lost := failures("one hangs", uncachedLoad, time.Second); guarded && lost > 1 || !guarded && lost < queries/4 {
			t.Errorf("one CoreDNS pod hangs: %d of %d queries were lost", lost, queries)
		}

		must(t, n.dns[1].Hang())
		time.Sleep(time.Until(expiry))
		expired := func(server netip.AddrPort, rate, queries int) testbed.Load {
			load := cachedLoad(server, rate, queries)
			load.Names = []string{"soon.example.com."}
			return load
		}
		want, options := map[bool]string{true: "10.96.7.6", false: "EAI_AGAIN"}[guarded], []string{"timeout:3", "attempts:1"}
		var lookup sync.WaitGroup
		lookup.Go(func() {
			if got := n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, "db.pay", options...); got != want {
				t.Errorf("all CoreDNS pods hang: db.pay = %s, want %s", got, want)
			}
		})
		if lost := failures("all hang", expired, 3*time.Second); guarded && lost > 0 || !guarded && lost < queries {
			t.Errorf("all CoreDNS pods hang: %d of %d queries were lost", lost, queries)
		}
		lookup.Wait()
		if guarded && d.topWorkload().Stale < queries {
			t.Errorf("only %d answers were stale", d.topWorkload().Stale)
		}
	})
}

// TestIstioLosesCoreDNSPod checks that a pod with Istio's sidecar loses no query when a CoreDNS pod
// dies.
func TestIstioLosesCoreDNSPod(t *testing.T) {
	t.Parallel()
	for _, captureDNS := range []bool{true, false} {
		t.Run(fmt.Sprint("capture=", captureDNS), func(t *testing.T) {
			t.Parallel()
			forEachFamily(t, func(t *testing.T, f family) {
				withControl(t, func(t *testing.T, guarded bool) {
					n := newCoreDNSNode(t, testbed.KubeadmCorefile)
					n.startIf(guarded)
					n.injectSidecar(f.clusterIP, captureDNS)
					failed, sent := n.meshLoad(f.clusterIP, func() {
						must(t, n.dns[0].Kill())
						time.Sleep(2 * time.Second) // until the control plane notices
						n.setEndpoints(n.dns[1])
					})
					if guarded != (failed == 0) {
						t.Errorf("%d of %d queries failed; want none with dnsguard, and some without", failed, sent)
					}
				})
			})
		})
	}
}

// meshLoad sends queries for 3 s, runs event half a second in, and counts the failures.
// None of the names is in the sidecar's table.
func (n *node) meshLoad(server netip.AddrPort, event func()) (failed, sent int) {
	n.t.Helper()
	known := []string{"db.pay.svc.cluster.local."}
	unique := []string{"uncached.example.com."}
	loads := []testbed.Load{
		{Rate: 30, Names: known, Sockets: 4},
		{Rate: 30, Names: known},
		{Rate: 10, Names: known, TCP: true},
		{Rate: 10, Names: unique, Unique: true, Sockets: 4},
	}
	results := make([]*testbed.LoadResult, len(loads))
	errs := make([]error, len(loads))
	var wg sync.WaitGroup
	for i, load := range loads {
		load.Server = server
		load.Queries = 3 * load.Rate
		load.Timeout = 4 * time.Second
		wg.Go(func() { results[i], errs[i] = load.Run(n.t.Context(), n.pod.Namespace) })
	}
	time.Sleep(500 * time.Millisecond)
	event()
	wg.Wait()
	must(n.t, errors.Join(errs...))
	for i, r := range results {
		if r.Failed() > 0 {
			n.t.Logf("load %d: %v", i, r)
		}
		failed += r.Failed()
		sent += r.Sent
	}
	return failed, sent
}

// TestSilentResolver repeats a known lookup whose last three search steps go to a resolver that
// does not respond. Only the first lookup may wait for the stale timer.
func TestSilentResolver(t *testing.T) {
	t.Parallel()
	for _, libc := range []testbed.Libc{testbed.Glibc, testbed.Musl} {
		t.Run(string(libc), func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, strings.Replace(testbed.KubeadmCorefile, "cache 30", "cache 1", 1))
			d := n.startCache()
			resolvConf := testbed.ResolvConf(clusterIP4.Addr(), "default")
			resolvConf = strings.Replace(resolvConf, "\n", " a.example b.example\n", 1)
			stub, err := testbed.StartStub(n.pod.Namespace, testbed.Command{Path: libcProgram(t, libc)}, resolvConf)
			must(t, err)
			defer func() { must(t, stub.Close()) }()
			lookUp := func() time.Duration {
				start := time.Now()
				if got, err := stub.Lookup("api.example.com"); !strings.HasPrefix(got, "192.0.2.2\n") {
					t.Fatalf("got %q, %v", got, err)
				}
				return time.Since(start).Round(time.Millisecond)
			}
			d.prime(func() { lookUp() })

			must(t, n.external.Hang())
			var durations []time.Duration
			for range 20 {
				time.Sleep(1100 * time.Millisecond) // beyond the TTL
				durations = append(durations, lookUp())
			}
			t.Log(durations)
			if slices.Max(durations[1:]) >= 1200*time.Millisecond {
				t.Error("a later lookup waited for the stale timer")
			}
		})
	}
}

// Connections beyond the listener's limit normally go to kube-dns, which would fail them in an
// outage.
func TestIdleConnectionsInOutage(t *testing.T) {
	const hoarders, connsEach, lookups = 3, 100, 20
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.startCache()
	n.awaitCut(serviceName("org")) // the watch has synced
	var pods []*testbed.Pod
	for i := range hoarders {
		pod := n.addPod(fmt.Sprint("default/hoarder", i))
		n.awaitIntercepted(pod, clusterIP4)
		pods = append(pods, pod)
	}
	for range connsEach {
		for _, pod := range pods {
			clientPath{pod.Namespace, "tcp"}.dial(t, clusterIP4)
		}
	}

	n.crashDNS()
	d.awaitTotalOutage()
	time.Sleep(3 * heartbeatTimeout / 2) // for the rules' last signal of a full listener to expire
	for _, from := range []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace} {
		answered := 0
		for answered < lookups && n.query(from, "tcp", clusterIP4, cartService) == nil {
			answered++
		}
		if answered < lookups {
			t.Errorf("%v: lookup %d over TCP failed", from, answered+1)
		}
	}
}

// newOutageWithAttacker returns a node whose CoreDNS pods hang, and a second pod that has a lease.
func newOutageWithAttacker(t *testing.T) (*node, *daemon, *testbed.Pod) {
	t.Helper()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	attacker := n.addPod("evil/attacker")
	d := n.startCache()
	n.awaitCut(serviceName("org")) // the watch has synced
	n.awaitIntercepted(attacker, clusterIP4)
	n.hangAllDNS()
	d.awaitTotalOutage()
	return n, d, attacker
}

// A flood can fill the ring buffer while the daemon waits for a CPU. The stall makes that certain.
func TestFloodInOutage(t *testing.T) {
	const seconds, floodRate, lookups = 3, 20000, 200
	n, d, attacker := newOutageWithAttacker(t)

	flood := uncachedLoad(clusterIP4, floodRate, seconds*floodRate)
	flood.Sockets, flood.Timeout = 8, time.Millisecond
	defer drive(t, streamsOver([]clientPath{{attacker.Namespace, "udp"}}, flood))()
	known := testbed.Load{Server: clusterIP4, Names: []string{cartService}, Rate: lookups / seconds, Queries: lookups, Timeout: clientTimeout}
	done := drive(t, streamsOver([]clientPath{{n.pod.Namespace, "udp"}}, known))
	for range 2 * seconds {
		d.stall(250 * time.Millisecond)
		time.Sleep(250 * time.Millisecond)
	}
	if failed := done(); failed > 0 {
		t.Errorf("the neighbour lost %d of %d lookups", failed, lookups)
	}
}

// The daemon answers the flood from its watch. If those responses or their copies waited behind the
// pod's limit, they would fill a socket that all pods share.
func TestBandwidthLimitedFloodInOutage(t *testing.T) {
	const seconds, floodRate, lookups = 4, 5000, 200
	n, _, attacker := newOutageWithAttacker(t)
	n.run("tc", "qdisc", "add", "dev", attacker.HostLink(), "root", "tbf", "rate", "8kbit", "burst", "2k", "limit", "64m")

	// Each name is new, so that the kernel answers none.
	flood := uncachedLoad(clusterIP4, floodRate, seconds*floodRate)
	flood.Names = []string{"evil.svc.cluster.local."}
	flood.Sockets = 8
	defer drive(t, []*stream{{name: "flood", ns: attacker.Namespace, load: flood}})()

	var lost int
	for i := range lookups {
		name := serviceName(fmt.Sprint("absent", i))
		if isFailure(n.tryQuery(n.pod, "udp", clusterIP4, name, dns.TypeA, pollTimeout)) {
			lost++
		}
		time.Sleep(seconds * time.Second / lookups)
	}
	if lost > 0 {
		t.Errorf("the neighbour lost %d of %d lookups", lost, lookups)
	}
}

func TestCacheFloodBeforeOutage(t *testing.T) {
	const known, floodNames = 30, 6000 // the cache holds about 3,500 answers
	for _, repeats := range []int{1, 3} {
		t.Run(fmt.Sprint(repeats, " queries per name"), func(t *testing.T) {
			n := newCoreDNSNode(t, testbed.KubeadmCorefile)
			attacker := n.addPod("evil/attacker")
			d := n.startCache("cache: {size: 1Mi}")
			n.awaitCut(serviceName("org")) // the watch has synced
			n.awaitIntercepted(attacker, clusterIP4)
			lookUpKnown := func() (resolved int) {
				for i := range known {
					name := fmt.Sprint("known", i, ".uncached.example.com")
					if n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, name, "timeout:1", "attempts:1") != uncachedAddr {
						break
					}
					resolved++
				}
				return resolved
			}
			d.prime(func() { lookUpKnown() })

			for i := range floodNames {
				for range repeats {
					n.tryQuery(attacker, "udp", clusterIP4, fmt.Sprint("flood", i, ".uncached.example.com."), dns.TypeA, pollTimeout)
					n.tryQuery(attacker, "udp", clusterIP4, serviceName(fmt.Sprint("flood", i, ".com")), dns.TypeA, pollTimeout)
				}
			}
			if d.metric("dnsguard_cache_evictions_total") < floodNames {
				t.Fatal("the flood has not filled the cache")
			}

			n.crashDNS()
			d.awaitTotalOutage()
			if got := lookUpKnown(); got != known {
				t.Errorf("lookup %d of %d failed", got+1, known)
			}
		})
	}
}

// In an outage, the queries that were kernel hits all reach the daemon. The load is that of the
// benchmark's mesh: 100 sidecars make 1,000 lookups a second, each with its search steps and both
// address types.
func TestMeshInOutage(t *testing.T) {
	const pods, hosts, lookupsPerPod, seconds, steps = 100, 50, 10, 15, 4
	group := testenv.NewCPUGroup(t)
	must(t, group.Request(100)) // as in the manifest
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	var sidecars []*testbed.Pod
	for i := range pods {
		sidecars = append(sidecars, n.addPod(fmt.Sprint("default/sidecar", i)))
	}
	var names []string
	for i := range hosts {
		host := fmt.Sprint("host", i, ".uncached.example.com.")
		names = append(names, host+"default.svc.cluster.local.", host+"svc.cluster.local.", host+"cluster.local.", host)
	}
	d := n.startCache("cache: {zones: {.: {positive: 2s, negative: 2s}, cluster.local: {positive: 2s, negative: 2s}}}")

	var streams []*stream
	for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
		d.prime(func() {
			for _, name := range names {
				n.reply("udp", clusterIP4, name, qtype)
			}
		})
		load := cachedLoad(clusterIP4, lookupsPerPod*steps, lookupsPerPod*steps*seconds)
		load.Names, load.Type, load.Sockets = names, qtype, 1
		for _, pod := range sidecars {
			must(t, n.query(pod.Namespace, "udp", clusterIP4, cartService))
			streams = append(streams, &stream{name: fmt.Sprint(pod.Namespace), ns: pod.Namespace, load: load})
		}
	}
	testenv.Must(t, group.AddPinned(t.Context(), d.proc.Pid()))
	n.crashDNS()
	d.awaitTotalOutage()
	time.Sleep(2 * time.Second) // for the answers to expire

	before := d.metric("process_cpu_seconds_total")
	drive(t, streams)()
	t.Logf("the daemon used %.0f%% of a core", 100*(d.metric("process_cpu_seconds_total")-before)/seconds)
	for _, s := range streams {
		if r := s.result; r.Lost > 0 || r.Rcodes[dns.RcodeServerFailure] > 0 {
			t.Errorf("%s: %v", s.name, r)
		}
	}
	if d.pauses() > 0 {
		t.Error("the daemon has paused interception")
	}
}

// TestOutageOnBusyCore has the load of a mesh node, on which the daemon gets no more CPU than it
// requests. That is enough in an outage only because the kernel repeats stale answers.
func TestOutageOnBusyCore(t *testing.T) {
	const pods, names, rate, seconds = 10, 100, 4000, 8 // the queries of 1,000 lookups a second with ndots:5
	const ttl = 5
	core, n := newBusyCore(t), newNode(t)
	n.addZones(wildcardZone(t, "mesh.example.", ttl, "192.0.2.9"))
	load := cachedLoad(clusterIP4, rate/pods, seconds*rate/pods)
	load.Sockets = 10
	load.Names = nil
	for i := range names {
		load.Names = append(load.Names, fmt.Sprintf("n%d.mesh.example.", i))
	}
	var sidecars []clientPath
	for i := range pods {
		sidecars = append(sidecars, clientPath{n.addPod(fmt.Sprint("default/sidecar", i)).Namespace, "udp"})
	}
	d := n.startCache()
	run := func(when string) (failed int) {
		streams := streamsOver(sidecars, load)
		failed = drive(t, streams)()
		t.Logf("%s: median %v", when, streams[0].result.Percentile(50))
		return failed
	}
	d.prime(func() { run("on a normal day") })

	n.hangAllDNS()
	d.awaitTotalOutage()
	time.Sleep(ttl * time.Second) // until all answers have expired
	// While the daemon is starved, a scrape would add to the first burst of misses.
	cpu := d.metric("process_cpu_seconds_total")
	defer core.starve(d)()
	if failed := run("in the outage"); failed > 0 {
		t.Errorf("%d queries failed", failed)
	}
	t.Logf("the daemon used %.1f%% of the core", 100*(d.metric("process_cpu_seconds_total")-cpu)/seconds)
	if stale := d.metric("dnsguard_responses_total", `source="stale"`); stale < rate*seconds {
		t.Errorf("%v responses were counted as stale, want at least %d", stale, rate*seconds)
	}
}
