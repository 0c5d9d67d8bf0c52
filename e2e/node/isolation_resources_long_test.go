//go:build linux && long

package node

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// kernelShare is the part of the memory limit that GOMEMLIMIT leaves for socket buffers
// and eBPF maps.
const kernelShare = 48 << 20

// watermark records the peak usage of a memory cgroup.
type watermark struct {
	mu           sync.Mutex
	all, sockets int64 // bytes
	fixed        int64 // bytes, excluding the page cache
	wg           sync.WaitGroup
	stop         context.CancelFunc
}

func watch(t *testing.T, g *testenv.MemoryGroup) *watermark {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	w := &watermark{stop: stop}
	w.wg.Go(func() {
		tick := time.NewTicker(20 * time.Millisecond)
		defer tick.Stop()
		for ctx.Err() == nil {
			all, sockets, err := g.Usage()
			fixed, ferr := g.Unreclaimable()
			if err != nil || ferr != nil {
				t.Errorf("read cgroup memory: %v, %v", err, ferr)
				return
			}
			w.mu.Lock()
			w.all, w.sockets, w.fixed = max(w.all, all), max(w.sockets, sockets), max(w.fixed, fixed)
			w.mu.Unlock()
			select {
			case <-tick.C:
			case <-ctx.Done():
			}
		}
	})
	return w
}

func (w *watermark) end() { w.stop(); w.wg.Wait() }

func (w *watermark) String() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return fmt.Sprintf("peak %.1f MiB, %.1f without the page cache, %.1f in sockets", mib(w.all), mib(w.fixed), mib(w.sockets))
}

// flood runs all attacks at once: queries that time out, random names with large and
// huge answers, TCP and HTTP clients that never read, and malformed datagrams.
func (n *node) flood(length time.Duration, http netip.AddrPort) (wait func()) {
	n.t.Helper()
	pods := map[string]*testbed.Pod{}
	for _, name := range []string{"silent-0", "silent-1", "silent-2", "big", "huge", "slow-readers", "junk"} {
		pods[name] = testenv.AddPod(n.t, n.Testbed, name)
	}
	var junk []net.Conn
	for _, server := range []netip.AddrPort{listen4} {
		c, err := pods["junk"].Dial(n.t.Context(), "udp", server.String())
		if err != nil {
			n.t.Fatal(err)
		}
		junk = append(junk, c)
	}
	// Start the clock only now: creating pods is slow on a loaded host.
	ctx, cancel := context.WithTimeout(n.t.Context(), length)
	var wg sync.WaitGroup
	load := func(pod, name string, rate int, tcp bool) {
		wg.Go(func() {
			r, err := testbed.Load{
				Server: listen4, TCP: tcp, Rate: rate, Queries: rate * int(length.Seconds()), Sockets: 8,
				Names: []string{name + "." + hostileZone}, Type: dns.TypeTXT, Unique: true, Timeout: 2 * time.Second,
			}.Run(n.t.Context(), pods[pod].Namespace)
			if err != nil {
				n.t.Error(err)
			}
			n.t.Logf("%-8s %v", name, r)
		})
	}
	for i := range 3 {
		load("silent-"+strconv.Itoa(i), "silent", 2000, false)
	}
	load("big", "big", 3000, false)
	load("huge", "huge", 1500, false)
	slowReaders := pods["slow-readers"]
	from := n.manyAddresses(slowReaders)
	hot := pipeline(n.t, "0.huge."+hostileZone, dns.TypeTXT, 300)
	for range 1500 {
		wg.Go(func() {
			for ctx.Err() == nil {
				c, err := dialFrom(ctx, slowReaders, from(), listen4)
				if err == nil {
					_ = c.SetDeadline(time.Now().Add(3 * time.Second))
					_, _ = c.Write(hot)
				}
				select {
				case <-ctx.Done():
				case <-time.After(3 * time.Second):
				}
				if err == nil {
					_ = c.Close()
				}
			}
		})
	}
	for range 300 {
		wg.Go(func() {
			for ctx.Err() == nil {
				c, err := dialFrom(ctx, slowReaders, from(), http)
				if err == nil {
					_ = c.SetDeadline(time.Now().Add(2 * time.Second))
					_, _ = c.Write(bytes.Repeat([]byte("GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n"), 10_000))
				}
				select {
				case <-ctx.Done():
				case <-time.After(2 * time.Second):
				}
				if err == nil {
					_ = c.Close()
				}
			}
		})
	}
	for _, c := range junk {
		wg.Go(func() {
			defer c.Close()
			msg := bytes.Repeat([]byte{0xff}, 1400)
			for i := uint32(0); ctx.Err() == nil; i++ {
				binary.BigEndian.PutUint32(msg, i)
				_, _ = c.Write(msg)
			}
		})
	}
	return func() {
		wg.Wait()
		cancel()
	}
}

// With the limits and settings in docs/reference/requirements.md, a flood causes no OOM kill, and
// the daemon still answers afterwards.
func TestNodeMemoryLimit(t *testing.T) {
	for _, tt := range []struct {
		name     string
		limit    int64 // bytes
		settings []string
		length   time.Duration
	}{
		{"as deployed", 192 << 20, []string{"cache: {size: 32Mi}"}, 8 * time.Second},
		{"small", 160 << 20, []string{"cache: {size: 16Mi}", "limits: {inFlight: 2000}"}, 8 * time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) { memoryUnderFlood(t, tt.limit, tt.settings, tt.length) })
	}
}

func memoryUnderFlood(t *testing.T, limit int64, settings []string, length time.Duration) {
	group := testenv.NewMemoryGroup(t, limit)
	n := newNode(t)
	h := n.addHostile()
	t.Setenv("GOMEMLIMIT", strconv.FormatInt(limit-kernelShare, 10))
	var d *daemon
	confinement{Exe: n.exe, Procs: group.Procs()}.on(t, n, func() {
		d = n.launch("a", append(settings, `http: ":9253"`, "log: {level: info, format: json}", h.upstreams())...)
	})
	defer d.stop()
	d.awaitReady()
	if err := n.query(n.pod.Namespace, "udp", listen4, cachedName); err != nil {
		t.Fatal(err)
	}
	if all, _, err := group.Usage(); err != nil || all < 1<<20 {
		t.Fatalf("%d bytes are charged to the group, %v: the process is not in it", all, err)
	}
	marks := watch(t, group)
	n.flood(length, netip.AddrPortFrom(n.Node.IP4, 9253))()
	marks.end()
	t.Log(marks)
	kills, err := group.Kills()
	if err != nil || kills > 0 {
		t.Fatalf("%d processes were killed, %v", kills, err)
	}
	if marks.fixed > limit {
		t.Errorf("unreclaimable memory of %.1f MiB exceeds the limit", mib(marks.fixed))
	}
	if n := strings.Count(d.log.String(), "\n"); n > 500 {
		t.Errorf("the flood caused %d log lines", n)
	}
	await(t, "an answer after the flood", func() bool { return n.answers(n.pod.Namespace, "udp", listen4, cachedName) })
	if shed := d.metric("dnsguard_shed_total"); shed < 500 || h.received.Load() < 500 {
		t.Errorf("%v shed, and %d forwarded: the flood was too weak", shed, h.received.Load())
	}
	t.Logf("the hostile upstream received %d queries; %v shed, %v entries evicted", h.received.Load(), d.metric("dnsguard_shed_total"), d.metric("dnsguard_cache_evictions_total"))
}

// memoryLimit is the limit in the manifest, in bytes.
const memoryLimit = 192 << 20

// startIn starts an intercepting daemon in a group with memoryLimit.
func (n *node) startIn(group *testenv.MemoryGroup, more ...string) (d *daemon) {
	n.t.Helper()
	n.env = append(n.env, fmt.Sprint("GOMEMLIMIT=", memoryLimit-kernelShare))
	confinement{Exe: n.exe, Procs: group.Procs()}.on(n.t, n, func() { d = n.start("a", append(intercepting(n), more...)...) })
	return d
}

// TestHalfClosedConnections has a pod request large answers, half-close and never read. The kernel
// must not keep those answers for connections that no longer count against the pod's share.
func TestHalfClosedConnections(t *testing.T) {
	group := testenv.NewMemoryGroup(t, memoryLimit)
	n := newNode(t)
	for _, pod := range n.dns {
		pod.Server.SetZones(largeZone(t), testbed.ClusterZone(), testbed.ExternalZone())
	}
	attacker := n.addPod("evil/attacker")
	defer n.startIn(group).stop()
	const name = "n900.large.example."
	must(t, n.query(attacker.Namespace, "tcp", clusterIP4, name))
	// The attacker's bypassed connections end here, which spares the DNS pods. It drops the answers
	// instead of closing its window, so that they fit into the listener's send buffer.
	nft(t, n.Node.Namespace, fmt.Sprintf("table ip spare { chain c { type filter hook forward priority 0; ip saddr %v reject with tcp reset; }; }", attacker.IP4))
	nft(t, attacker.Namespace, "table ip deaf { chain c { type filter hook input priority 0; meta length > 500 drop; }; }")

	marks, wait, query := watch(t, group), n.bystanders(4*time.Second), pipeline(t, name, dns.TypeA, 1)
	for i, start := 0, time.Now(); i < 8000 && time.Since(start) < 4*time.Second; i++ {
		after(start, time.Duration(i)*time.Second/2000)
		c, err := attacker.Dial(t.Context(), "tcp", clusterIP4.String())
		if errors.Is(err, syscall.ECONNREFUSED) {
			continue
		}
		must(t, err)
		t.Cleanup(func() { _ = c.Close() })
		_, _ = c.Write(query) // the attacker may be reset
		_ = c.(*net.TCPConn).CloseWrite()
	}
	wait()
	marks.end()
	t.Log(marks)
	if marks.sockets < 1<<20 || marks.sockets > kernelShare/3 {
		t.Errorf("sockets held %.1f MiB, want 1 to %v", mib(marks.sockets), mib(kernelShare/3))
	}
}

// TestCompressedAnswers has pods query a server whose answers expand to megabytes. Another pod's
// large answers must not wait behind all of them.
func TestCompressedAnswers(t *testing.T) {
	group := testenv.NewMemoryGroup(t, memoryLimit)
	n := newNode(t)
	for _, pod := range n.dns {
		pod.Server.SetZones(largeZone(t), testbed.ClusterZone(), testbed.ExternalZone())
	}
	var attacks []*stream
	for name, rate := range map[string]int{"dense": 300, "dense-huge": 100} {
		attacks = append(attacks, &stream{name: name, ns: n.addPod("evil/" + name).Namespace, load: testbed.Load{
			Server: clusterIP4, Rate: rate, Queries: 4 * rate, Sockets: 4, Names: []string{name + "." + hostileZone}, Unique: true, Timeout: time.Second,
		}})
	}
	h := n.addHostile()
	defer n.startIn(group, h.upstreams()).stop()
	marks, attacked, wait := watch(t, group), drive(t, attacks), n.bystanders(4*time.Second)
	time.Sleep(2 * time.Second)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if m, err := testbed.Query(ctx, n.pod.Namespace, "tcp", clusterIP4, "n900.large.example.", dns.TypeA); err != nil || len(m.Answer) != 900 {
		t.Errorf("a large answer beside the attack is incomplete or missing: %v", err)
	}
	attacked()
	wait()
	marks.end()
	t.Log(marks)
	if kills, err := group.Kills(); err != nil || kills > 0 || h.received.Load() < 500 {
		t.Errorf("%d OOM kills (%v) after %d hostile queries, want none after at least 500", kills, err, h.received.Load())
	}
}

// TestNodeSpoofedSources sends queries from 60,000 addresses. Per-client state must stay
// bounded, and a new client must still be served.
func TestNodeSpoofedSources(t *testing.T) {
	n := newNode(t)
	attacker := testenv.AddPod(t, n.Testbed, "attacker")
	n.manyAddresses(attacker)
	d := n.start("a")
	defer d.stop()
	if err := n.query(n.pod.Namespace, "udp", listen4, cachedName); err != nil {
		t.Fatal(err)
	}
	before := d.footprint()
	query, err := new(dns.Msg).SetQuestion(cachedName, dns.TypeA).Pack()
	if err != nil {
		t.Fatal(err)
	}
	queries := d.metric("dnsguard_queries_total")
	const sources = 60_000
	err = attacker.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		to := &unix.SockaddrInet4{Port: 53, Addr: listen4.Addr().As4()}
		for i := range 2 * sources { // each twice
			at := i % sources
			info := unix.Inet4Pktinfo{Spec_dst: [4]byte{10, 245, byte(at >> 8), byte(at)}}
			if err := unix.Sendmsg(fd, query, unix.PktInfo4(&info), to, 0); err != nil && !errors.Is(err, unix.ENOBUFS) {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	got := d.metric("dnsguard_queries_total") - queries
	newcomer := testenv.AddPod(t, n.Testbed, "newcomer")
	hot := n.hotLoad(newcomer, false, 200, 2*time.Second)
	if lost := drive(t, []*stream{hot})(); lost > 0 {
		t.Errorf("a new client lost %d", lost)
	}
	t.Logf("%v of %d queries arrived, from %d addresses", got, 2*sources, sources)
	if got < sources/2 {
		t.Errorf("only %v queries arrived", got)
	}
	before.heap += 16 << 20 // allowance for bounded per-client state
	d.awaitFootprint(t, before)
	if body := d.get("/readyz"); !strings.HasPrefix(body, "ok") {
		t.Errorf("/readyz: %s", body)
	}
}

// TCP clients exhaust the file descriptors. UDP cache hits continue, and TCP recovers
// afterwards.
func TestNodeDescriptors(t *testing.T) {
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
		return n.answers(n.pod.Namespace, "tcp", listen4, cachedName)
	})
	t.Logf("%d descriptors at most; TCP answered %v after the clients had disconnected", most, took)
	d.awaitReady()
	d.awaitFootprint(t, before)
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

// Run the soak test for hours before a release:
//
//	go test -tags long ./e2e/node -run NodeSoak -v -timeout 25h -node.soak 24h
var nodeSoak = flag.Duration("node.soak", 12*time.Second, "the length of TestNodeSoak")

// Mixed load with endpoint updates and upstream failures causes no failed lookup and
// no leak.
func TestNodeSoak(t *testing.T) {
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
