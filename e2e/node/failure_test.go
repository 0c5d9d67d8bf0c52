//go:build linux && system

package node

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/mdlayher/netlink"
	"github.com/miekg/dns"
	"github.com/ti-mo/conntrack"
	"github.com/ti-mo/netfilter"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// answerTime is the upstream timeout of 5 s plus a margin for a loaded host.
const answerTime = 7 * time.Second

// reply sends a query from n.pod and returns the response, with any rcode.
func (n *node) reply(network string, server netip.AddrPort, name string, qtype uint16) *dns.Msg {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), answerTime)
	defer cancel()
	m, err := testbed.Query(ctx, n.pod.Namespace, network, server, name, qtype)
	if err != nil {
		n.t.Fatalf("no answer to %s: %v", name, err)
	}
	return m
}

// extendedError returns the code of an answer's extended error, or -1.
func extendedError(m *dns.Msg) int {
	if opt := m.IsEdns0(); opt != nil {
		for _, o := range opt.Option {
			if ede, ok := o.(*dns.EDNS0_EDE); ok {
				return int(ede.InfoCode)
			}
		}
	}
	return -1
}

// During an outage the listener serves stale answers, and SERVFAIL for names that are
// not cached.
func TestNodeWithoutUpstreams(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*node) error{
		"no endpoints": func(n *node) error {
			n.update(func(c *cluster) { c.removeEndpoint(n.dns[0]); c.removeEndpoint(n.dns[1]) })
			return errors.Join(n.DNS.SetEndpoints(), n.dns[0].Crash(), n.dns[1].Crash())
		},
		"all dead": func(n *node) error { return errors.Join(n.dns[0].Kill(), n.dns[1].Kill()) },
		"all unresponsive": func(n *node) error {
			return errors.Join(n.dns[0].Server.SetFaults(testbed.Faults{Unresponsive: true}), n.dns[1].Server.SetFaults(testbed.Faults{Unresponsive: true}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.t = t
			d := n.start("a", `cache: {zones: {".": {positive: 1s}}}`)
			defer d.stop()
			const short = "soon.example.com."
			if m := n.reply("udp", listen4, short, dns.TypeA); len(m.Answer) == 0 {
				t.Fatal("no answer before the outage")
			}
			if err := fail(n); err != nil {
				t.Fatal(err)
			}
			<-time.After(1200 * time.Millisecond) // let the entry expire
			if m := n.reply("udp", listen4, short, dns.TypeA); m.Rcode != dns.RcodeSuccess || len(m.Answer) == 0 || extendedError(m) != int(dns.ExtendedErrorCodeStaleAnswer) {
				t.Errorf("not a stale answer: %v", m)
			}
			if m := n.reply("udp", listen4, "unknown.example.com.", dns.TypeA); m.Rcode != dns.RcodeServerFailure || extendedError(m) < 0 {
				t.Errorf("not SERVFAIL with a reason: %v", m)
			}
			if d.metric("dnsguard_cache_hits_total", `kind="stale"`) == 0 {
				t.Error("stale answers are not counted")
			}
			if body := d.get("/readyz"); !strings.HasPrefix(body, "ok") {
				t.Errorf("/readyz: %s", body) // a restart would not help
			}
		})
	}
}

// A firewall blocks one transport to the DNS pods. Every answer still arrives.
func TestNodeUpstreamTransports(t *testing.T) {
	t.Parallel()
	for blocked, faults := range map[string]testbed.Faults{"udp": {BlockUDP: true}, "tcp": {BlockTCP: true}} {
		t.Run(blocked+" blocked", func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.t = t
			d := n.start("a")
			defer d.stop()
			for _, pod := range n.dns {
				if err := pod.Server.SetFaults(faults); err != nil {
					t.Fatal(err)
				}
			}
			for i := range 30 {
				m := n.reply("udp", listen4, fmt.Sprintf("n%d.uncached.example.com.", i), dns.TypeA)
				if len(m.Answer) == 0 {
					t.Errorf("query %d: %v", i, m)
				}
			}
			if m := n.reply("tcp", listen4, "text.example.com.", dns.TypeTXT); len(m.Answer) == 0 {
				t.Errorf("no records in the large answer: %v", m)
			}
			d.awaitLog("this node gets no response from", "10.96.0.10:53/"+blocked)
			if got := d.metric("dnsguard_upstream_failures_total"); got == 0 {
				t.Error("failures are not counted")
			}
			for _, pod := range n.dns {
				if err := pod.Server.SetFaults(testbed.Faults{}); err != nil {
					t.Fatal(err)
				}
			}
			await(t, "the warning to clear", func() bool { return !strings.Contains(d.get("/readyz"), "no response from") })
		})
	}
}

// An upstream sends only invalid responses. Its queries get SERVFAIL, other upstreams
// are unaffected, and nothing leaks.
func TestNodeGarbage(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	h := n.addHostile()
	d := n.start("a", h.upstreams())
	defer d.stop()
	before := d.footprint()
	garbage := &stream{name: "garbage", ns: n.pod.Namespace, load: testbed.Load{
		Server: listen4, Rate: 200, Queries: 600, Sockets: 4, Names: []string{"garbage." + hostileZone}, Unique: true, Timeout: answerTime,
	}}
	others := &stream{name: "others", ns: n.pod.Namespace, load: testbed.Load{
		Server: listen4, Rate: 100, Queries: 300, Sockets: 4, Names: []string{"uncached.example.com."}, Unique: true, Timeout: answerTime,
	}}
	drive(t, []*stream{garbage, others})()
	if r := garbage.result; r.Answered+r.Wrong+r.Lost > 0 {
		t.Errorf("want only error responses: %v", r)
	}
	if r := others.result; r.Failed() > 0 {
		t.Errorf("queries to another upstream failed: %v", r)
	}
	if h.received.Load() == 0 || d.metric("dnsguard_upstream_failures_total", h.addr.String()) == 0 {
		t.Error("the hostile upstream was not queried, or its failures are not counted")
	}
	d.awaitFootprint(t, before)
}

// The DNS Service is recreated with another ClusterIP. Interception and forwarding
// follow it.
func TestNodeServiceMoves(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	moved := netip.MustParseAddrPort("10.96.0.99:53")
	s, err := n.Node.Proxy.AddService("moved", moved)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(s.SetEndpoints(testbed.Endpoints(n.dns...)...), n.DNS.SetEndpoints()); err != nil {
		t.Fatal(err)
	}
	n.update(func(c *cluster) { c.clusterIPs = []netip.AddrPort{moved} })
	took := await(t, "the new address to be active", func() bool {
		return d.metric("dnsguard_intercept_active", fmt.Sprintf("address=%q", moved)) == 1
	})
	t.Logf("intercepted %v after the update", took)
	if !n.intercepted(n.pod, moved) {
		t.Error("queries to the new address are not intercepted")
	}
	// The old address has no endpoints, so an answer shows that the forwarder has moved.
	await(t, "unknown names to be answered", func() bool {
		return n.query(n.pod.Namespace, "udp", moved, fmt.Sprintf("n%d.uncached.example.com.", time.Now().UnixNano())) == nil
	})
	await(t, "the old address to be released", func() bool {
		return d.metric("dnsguard_intercept_active", fmt.Sprintf("address=%q", clusterIP4)) == 0
	})
	if body := d.get("/readyz"); !strings.HasPrefix(body, "ok") {
		t.Errorf("/readyz: %s", body)
	}
}

// The default exceeds CoreDNS's TCP idle timeout and a pod's first lease.
var conntrackFullFor = flag.Duration("node.conntrackfull", 12*time.Second, "how long TestNodeConntrackFull keeps the table full")

// With the conntrack table full, running pods still resolve: intercepted queries need no entry, and
// misses use the existing upstream connection.
func TestNodeConntrackFull(t *testing.T) {
	testenv.RequireSpeed(t)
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
		testenv.Missing(t, fmt.Errorf("a conntrack table of %d entries takes too long to fill", limit))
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
		batch = append(batch, assuredFlow(n.t, netip.AddrPortFrom(src, uint16(1024+i&0xff)), netip.MustParseAddrPort("192.0.2.1:443")))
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
			nested(1, netfilter.Attribute{Type: 1, Data: from.Addr().AsSlice()}, netfilter.Attribute{Type: 2, Data: to.Addr().AsSlice()}),
			nested(2, netfilter.Attribute{Type: 1, Data: []byte{unix.IPPROTO_UDP}}, port(2, from.Port()), port(3, to.Port())))
	}
	const status = conntrack.StatusSeenReply | conntrack.StatusAssured | conntrack.StatusConfirmed
	m, err := netfilter.MarshalNetlink(
		netfilter.Header{SubsystemID: netfilter.NFSubsysCTNetlink, Family: netfilter.ProtoIPv4, Flags: netlink.Request | netlink.Create | netlink.Excl},
		[]netfilter.Attribute{
			tuple(1, src, dst), tuple(2, dst, src),
			{Type: 3, Data: netfilter.Uint32Bytes(uint32(status))},
			{Type: 7, Data: netfilter.Uint32Bytes(600)},
		})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// TCP clients exhaust the file descriptors. UDP cache hits continue, and TCP recovers
// afterwards.
func TestNodeDescriptors(t *testing.T) {
	testenv.RequireSpeed(t)
	n := newNode(t)
	hoarder := testenv.AddPod(t, n.Testbed, "hoarder")
	from := n.manyAddresses(hoarder)
	const limit = 100
	var d *daemon
	confinement{Exe: n.exe, NoFile: limit}.on(t, n, func() { d = n.launch("a") })
	defer d.stop()
	d.awaitReady()
	if err := n.query(n.pod.Namespace, "udp", listen4, cachedName); err != nil {
		t.Fatal(err)
	}
	before := d.footprint()
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	query := pipeline(t, cachedName, dns.TypeA, 1)
	for range 3 * limit { // each keeps one connection busy
		wg.Go(func() {
			for ctx.Err() == nil {
				c, err := dialFrom(ctx, hoarder, from(), listen4)
				if err != nil {
					continue
				}
				for ctx.Err() == nil {
					if _, err := c.Write(query); err != nil {
						break
					}
					buf := make([]byte, 512)
					_ = c.SetReadDeadline(time.Now().Add(time.Second))
					if _, err := c.Read(buf); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
						break
					}
					select {
					case <-ctx.Done():
					case <-time.After(200 * time.Millisecond):
					}
				}
				c.Close()
			}
		})
	}
	most := 0
	await(t, "the process to be out of descriptors", func() bool {
		fds, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", d.proc.Pid()))
		if err != nil {
			t.Fatal(err)
		}
		most = max(most, len(fds))
		return most >= limit-1
	})
	hot := n.hotLoad(n.pod, false, 200, 3*time.Second)
	if lost := drive(t, []*stream{hot})(); lost > 0 {
		t.Errorf("%d cache hits were lost over UDP", lost)
	}
	stop()
	wg.Wait()
	took := await(t, "TCP to be answered", func() bool {
		return n.query(n.pod.Namespace, "tcp", listen4, cachedName) == nil
	})
	t.Logf("%d descriptors at most; TCP answered %v after the clients had disconnected", most, took)
	d.awaitReady()
	d.awaitFootprint(t, before)
}

// Cache misses are still answered when the daemon cannot open a socket.
func TestNodeStarved(t *testing.T) {
	n := newNode(t)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	if !n.intercepted(n.pod, clusterIP4) {
		t.Fatal("queries are not intercepted")
	}
	var usual unix.Rlimit
	if err := unix.Prlimit(d.proc.Pid(), unix.RLIMIT_NOFILE, nil, &usual); err != nil {
		t.Fatal(err)
	}
	if err := unix.Prlimit(d.proc.Pid(), unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 3, Max: usual.Max}, nil); err != nil {
		t.Fatal(err)
	}
	for i := range 20 {
		if err := n.query(n.pod.Namespace, "udp", clusterIP4, fmt.Sprintf("%d.uncached.example.com.", i)); err != nil {
			t.Error(err)
		}
	}
	if err := unix.Prlimit(d.proc.Pid(), unix.RLIMIT_NOFILE, &usual, nil); err != nil {
		t.Fatal(err)
	}
}

// Run the soak test for hours before a release:
//
//	go test ./e2e/node -run NodeSoak -v -timeout 25h -node.soak 24h
var nodeSoak = flag.Duration("node.soak", 12*time.Second, "the length of TestNodeSoak")

// Mixed load with endpoint updates and upstream failures causes no failed lookup and
// no leak.
func TestNodeSoak(t *testing.T) {
	testenv.RequireSpeed(t)
	n := newNode(t)
	d := n.start("a", "log: {level: warn, format: text}")
	defer d.stop()
	load := func(name string, tcp bool, rate, sockets int, qtype uint16, unique bool, length time.Duration, names ...string) *stream {
		return &stream{name: name, ns: n.pod.Namespace, load: testbed.Load{
			Server: listen4, TCP: tcp, Rate: rate, Queries: max(1, int(float64(rate)*length.Seconds())), Sockets: sockets,
			Names: names, Type: qtype, Unique: unique, Timeout: answerTime,
		}}
	}
	mixed := func(length time.Duration) []*stream {
		return []*stream{
			load("hits", false, 400, 8, dns.TypeA, false, length, cachedName, "example.com.", "api.example.com.", "kubernetes.default.svc.cluster.local."),
			load("new ports", false, 100, 0, dns.TypeA, false, length, cachedName),
			load("misses", false, 100, 4, dns.TypeA, true, length, "uncached.example.com.", "uncached.svc.cluster.local."),
			load("tcp", true, 50, 0, dns.TypeA, false, length, cachedName),
			load("large", true, 20, 2, dns.TypeTXT, false, length, "text.example.com."),
			load("short", false, 50, 4, dns.TypeA, false, length, "soon.example.com."),
		}
	}
	disturb := func(ctx context.Context) (rounds int) {
		for ; ; rounds++ {
			dead := n.dns[rounds%2].Server
			steps := []func(){
				func() { _ = dead.SetFaults(testbed.Faults{Unresponsive: true}) },
				func() { _ = dead.SetFaults(testbed.Faults{}) },
				func() { n.update(func(c *cluster) { c.removeEndpoint(n.dns[rounds%2]) }) },
				func() { n.update(func(c *cluster) { c.setEndpoint(n.dns[rounds%2], "") }) },
			}
			for _, step := range steps {
				step()
				select {
				case <-ctx.Done():
					_ = dead.SetFaults(testbed.Faults{})
					return rounds
				case <-time.After(400 * time.Millisecond):
				}
			}
		}
	}
	drive(t, mixed(2*time.Second))() // warm up before measuring the footprint
	before := d.footprint()
	streams := mixed(*nodeSoak)
	ctx, stop := context.WithTimeout(t.Context(), *nodeSoak)
	defer stop()
	wait := drive(t, streams)
	rounds := disturb(ctx)
	wait()
	for _, s := range streams {
		if failed := s.result.Failed(); failed > 0 {
			t.Errorf("%s: %d of %d failed", s.name, failed, s.result.Sent)
		}
	}
	t.Logf("%d rounds of one pod failure and two endpoint updates", rounds)
	if rounds == 0 {
		t.Error("no round of failures completed")
	}
	d.awaitFootprint(t, before)
	if line := d.logged("level=ERROR"); line != "" {
		t.Error(line)
	}
}

// An invalid configuration is fatal at startup, which leaves DNS working. A file that changes
// later is only validated, and raises a finding until it is restored.
func TestNodeBrokenConfiguration(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	const broken = "cache: {size: many}"
	d := n.launch("a", broken)
	if d.wait() == nil {
		t.Error("exited with status 0")
	}
	if d.logged("cache.size", "many") == "" {
		t.Errorf("the log does not name the key and value:\n%s", d.log)
	}
	if err := n.query(n.pod.Namespace, "udp", clusterIP4, cachedName); err != nil {
		t.Error(err)
	}

	d = n.start("a")
	defer d.stop()
	rewrite := func(settings ...string) {
		must(t, os.WriteFile(d.config+".new", n.configuration("a", settings...), 0o600))
		must(t, os.Rename(d.config+".new", d.config))
		d.signal(syscall.SIGHUP)
	}
	for code, setting := range map[string]string{"config-rejected": broken, "restart-required": "aaaa: nodata"} {
		rewrite(setting)
		d.awaitWarning(code)
		d.expectReady()
		if m := n.reply("udp", listen4, "example.com.", dns.TypeAAAA); len(m.Answer) == 0 {
			t.Errorf("%s: the configuration from startup is not in use:\n%v", code, m)
		}
		rewrite()
		await(t, code+" to clear", func() bool { return !strings.Contains(d.get("/readyz"), code) })
	}
}
