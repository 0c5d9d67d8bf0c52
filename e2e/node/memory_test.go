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

// kernelShare is what GOMEMLIMIT leaves of the limit to the kernel, for sockets
// mostly, which has no aim and needs as much with any limit.
const kernelShare = 48 << 20

// watermark follows a memory group.
type watermark struct {
	mu           sync.Mutex
	all, sockets int64 // the most at one time
	fixed        int64 // without files' pages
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
				t.Errorf("memory of the group: %v, %v", err, ferr)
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
	return fmt.Sprintf("at most %.1f MiB, %.1f without files' pages, of it %.1f of sockets", mib(w.all), mib(w.fixed), mib(w.sockets))
}

func mib(octets int64) float64 { return float64(octets) / (1 << 20) }

// flood is everything at once: names that nobody answers from many clients,
// random names with full and with huge answers, TCP clients that ask for huge
// answers and read nothing, readers of pages that do not read, and datagrams that
// are no queries, as fast as they can be sent.
func (n *node) flood(length time.Duration, http netip.AddrPort) (wait func()) {
	n.t.Helper()
	pods := map[string]*testbed.Pod{}
	for _, name := range []string{"silent-0", "silent-1", "silent-2", "big", "huge", "hoarders", "junk"} {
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
	// The time runs from here: on a busy machine pods may take as long as the flood.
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
	hoarders := pods["hoarders"]
	from := n.manyAddresses(hoarders)
	hot := pipeline(n.t, "0.huge."+hostileZone, dns.TypeTXT, 300)
	for range 1500 {
		wg.Go(func() {
			for ctx.Err() == nil {
				c, err := dialFrom(ctx, hoarders, from(), listen4)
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
				c, err := dialFrom(ctx, hoarders, from(), http)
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

// TestNodeMemoryLimit: within the memory limits that docs/reference.md goes with
// the settings, no flood has the process killed, and what is known is answered
// afterwards.
func TestNodeMemoryLimit(t *testing.T) {
	testenv.RequireSpeed(t)
	for _, tt := range []struct {
		name     string
		limit    int64 // of memory, octets
		settings []string
		length   time.Duration
	}{
		{"as deployed", 192 << 20, []string{"cache: {size: 32Mi}"}, 8 * time.Second},
		{"128 MiB", 128 << 20, []string{"cache: {size: 16Mi}", "limits: {inFlight: 2000}"}, 8 * time.Second},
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
		t.Fatalf("%d octets are charged to the group, %v: the process is not in it", all, err)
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
		t.Errorf("%.1f MiB were needed", mib(marks.fixed))
	}
	if n := strings.Count(d.log.String(), "\n"); n > 500 {
		t.Errorf("%d lines of log: clients write them", n)
	}
	await(t, "what is known to be answered", func() bool { return n.query(n.pod.Namespace, "udp", listen4, cachedName) == nil })
	if shed := d.metric("dnsguard_shed_total"); shed < 500 || h.asked.Load() < 500 {
		t.Errorf("%v shed, and %d questions asked: it was no flood", shed, h.asked.Load())
	}
	t.Logf("the hostile upstream was asked %d times; %v shed, %v entries evicted", h.asked.Load(), d.metric("dnsguard_shed_total"), d.metric("dnsguard_cache_evictions_total"))
}
