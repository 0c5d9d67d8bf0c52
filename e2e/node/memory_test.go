//go:build linux && system

package node

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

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

func mib(n int64) float64 { return float64(n) / (1 << 20) }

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
	testenv.RequireSpeed(t)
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
	await(t, "an answer after the flood", func() bool { return n.query(n.pod.Namespace, "udp", listen4, cachedName) == nil })
	if shed := d.metric("dnsguard_shed_total"); shed < 500 || h.received.Load() < 500 {
		t.Errorf("%v shed, and %d forwarded: the flood was too weak", shed, h.received.Load())
	}
	t.Logf("the hostile upstream received %d queries; %v shed, %v entries evicted", h.received.Load(), d.metric("dnsguard_shed_total"), d.metric("dnsguard_cache_evictions_total"))
}
