//go:build linux

package ctnetlink

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	vnetlink "github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/internal/util/probe"
)

// node simulates a node with two DNS pods and kube-proxy. Pods are loopback addresses;
// DNAT and conntrack are real. Package ctguard tests how soon the guard acts.
type node struct {
	*namespace
	kernel *Table
	guard  *ctguard.Guard
}

func newNode(t testing.TB, change func(*ctguard.Config)) *node {
	t.Helper()
	n := &node{namespace: newNamespace(t)}
	n.kernel = n.namespace.kernel()
	for _, a := range []string{
		"10.96.0.10/32", "10.244.0.3/32", "10.244.0.4/32",
		"fd00:10:96::a/128", "fd00:10:244::3/128", "fd00:10:244::4/128",
	} {
		n.addAddr("lo", a)
	}
	// The guard assumes the default timeouts. With longer ones, no flow expires or looks idle on a
	// slow host.
	n.setSysctl("net/netfilter/nf_conntrack_udp_timeout", "600")
	n.setSysctl("net/netfilter/nf_conntrack_udp_timeout_stream", "600")
	cfg := ctguard.Config{Table: n.kernel, Events: n.kernel, Resync: 100 * time.Millisecond}
	if change != nil {
		change(&cfg)
	}
	g, err := ctguard.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	n.guard = g
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- g.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	return n
}

// proxy DNATs new flows to an endpoint.
func (n *node) proxy(vip, to string) {
	n.t.Helper()
	n.rules(route{netip.MustParseAddrPort(vip), netip.MustParseAddrPort(to)})
}

// pod starts a DNS server that replies with its own address.
func (n *node) pod(addr string) { go answer(n.listen(addr)) }

// deadPod discards packets without an ICMP error.
func (n *node) deadPod(addr string) { n.listen(addr) }

// query returns the address of the pod that answered, or "" on timeout.
func query(t testing.TB, c *net.UDPConn, vip string, within time.Duration) string {
	t.Helper()
	q := []byte{0x12, 0x34, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}
	if _, err := c.WriteToUDPAddrPort(q, netip.MustParseAddrPort(vip)); err != nil {
		t.Fatal(err)
	}
	if err := c.SetReadDeadline(time.Now().Add(within)); err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 512)
	m, _, err := c.ReadFromUDPAddrPort(buf)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return ""
	}
	if err != nil {
		t.Fatal(err)
	}
	return string(buf[len(q):m])
}

// eventually polls until ok returns true.
func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(replyTimeout); !ok(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%s: not within %v", what, replyTimeout)
		}
	}
}

// settled waits for a sweep that covers the last update. The first of the two may have
// started before it.
func (n *node) settled() {
	n.t.Helper()
	before := n.guard.Stats().Sweeps
	eventually(n.t, "two sweeps", func() bool { return n.guard.Stats().Sweeps >= before+2 })
}

func snapshotOf(es ...ctguard.Endpoint) *ctguard.Snapshot {
	return &ctguard.Snapshot{Services: []ctguard.Service{{
		Name:  "kube-system/kube-dns",
		Addrs: []netip.Addr{netip.MustParseAddrPort(vip4).Addr(), netip.MustParseAddrPort(vip6).Addr()},
		Ports: []ctguard.Port{{Port: 53, Endpoints: es}},
	}}}
}

func up(addr string) ctguard.Endpoint {
	return ctguard.Endpoint{Addr: netip.MustParseAddrPort(addr), Serving: true}
}

// TestIncident reproduces the original problem: a client with a fixed source port stays
// pinned to a dead pod after the rules have changed.
func TestIncident(t *testing.T) {
	for _, tt := range []struct{ name, local, vip, dead, live string }{
		{"IPv4", "127.0.0.1:0", vip4, podA, podB},
		{"IPv6", "[::1]:0", vip6, pod6, "[fd00:10:244::4]:5353"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n := newNode(t, nil)
			n.deadPod(tt.dead)
			n.pod(tt.live)
			n.guard.Update(snapshotOf(up(tt.dead), up(tt.live)))
			n.proxy(tt.vip, tt.dead)
			c := n.listen(tt.local)
			// Retry, because a new namespace briefly drops IPv6 packets.
			eventually(t, "flow to the dead pod", func() bool {
				if who := query(t, c, tt.vip, noReplyTimeout); who != "" {
					t.Fatalf("the dead pod answered: %q", who)
				}
				return len(collect(t, n.kernel, tt.vip)) == 1
			})
			n.proxy(tt.vip, tt.live)
			n.settled()
			for range 3 {
				if who := query(t, c, tt.vip, noReplyTimeout); who != "" {
					t.Fatalf("not bound to the dead pod: %q answered", who)
				}
			}
			n.guard.Update(snapshotOf(up(tt.live)))
			eventually(t, "purge", func() bool { return n.guard.Stats().Deleted[ctguard.EndpointGone] == 1 })
			if who := query(t, c, tt.vip, replyTimeout); who != tt.live {
				t.Errorf("%q answered, want %q", who, tt.live)
			}
		})
	}
}

// TestLaggingProxy keeps the rules outdated after the update. A single purge would leave the
// client pinned.
func TestLaggingProxy(t *testing.T) {
	n := newNode(t, func(c *ctguard.Config) { c.Resync = time.Hour })
	n.deadPod(podA)
	n.pod(podB)
	n.proxy(vip4, podA)
	n.guard.Update(snapshotOf(up(podA), up(podB)))
	n.guard.Update(snapshotOf(up(podB)))
	c := n.listen("127.0.0.1:0")
	// The sweep that follows a change cannot purge this often, so it takes events.
	eventually(t, "3 recreated flows", func() bool {
		query(t, c, vip4, time.Millisecond)
		return n.guard.Stats().Recreated >= 3
	})
	n.proxy(vip4, podB)
	eventually(t, "recovery", func() bool { return query(t, c, vip4, noReplyTimeout) == podB })
}

// TestGracePeriod checks that the kernel keeps a new flow to an unready pod for its reply. A slow
// host can only lengthen that time.
func TestGracePeriod(t *testing.T) {
	for name, change := range map[string]func(*ctguard.Config){
		"events":      nil,
		"sweeps only": func(c *ctguard.Config) { c.Events = nil },
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t, change)
			n.pod(podA)
			n.proxy(vip4, podA)
			n.guard.Update(snapshotOf(up(podA), up(podB)))
			n.guard.Update(snapshotOf(ctguard.Endpoint{Addr: up(podA).Addr}, up(podB)))
			n.settled()

			sent := time.Now()
			query(t, n.listen("127.0.0.1:0"), vip4, noReplyTimeout)
			eventually(t, "purge", func() bool { return n.guard.Stats().Deleted[ctguard.NotServing] == 1 })
			if age := time.Since(sent); age < ctguard.GracePeriod {
				t.Errorf("the flow was deleted after %v", age)
			}
		})
	}
}

// dial opens a socket in the node's namespace.
func (n *node) dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	n.do(func() error {
		conn, err = new(net.Dialer).DialContext(ctx, network, address)
		return nil
	})
	return conn, err
}

// recordingProber records which endpoints have answered a probe.
type recordingProber struct {
	probe.Prober
	answered sync.Map // keyed by address and port, as a string
}

func (p *recordingProber) Probe(ctx context.Context, network string, endpoint netip.AddrPort) (uint16, error) {
	rcode, err := p.Prober.Probe(ctx, network, endpoint)
	if err == nil {
		p.answered.Store(endpoint.String(), true)
	}
	return rcode, err
}

// TestGracefulDeleteOfDeadPod covers a dead endpoint that is still serving and
// terminating. kube-proxy keeps its flows for 10 s.
func TestGracefulDeleteOfDeadPod(t *testing.T) {
	var prober recordingProber
	n := newNode(t, func(c *ctguard.Config) { c.Prober = &prober })
	prober.Dial = n.dial
	alive := n.listen(podA)
	go answer(alive)
	n.pod(podB)
	n.proxy(vip4, podA)
	n.guard.Update(snapshotOf(up(podA), up(podB)))
	c := n.listen("127.0.0.1:0")
	if who := query(t, c, vip4, replyTimeout); who != podA {
		t.Fatalf("%q answered", who)
	}
	// An endpoint that fails its first probe while ready counts as blocked by a NetworkPolicy.
	eventually(t, "an answered probe", func() bool {
		_, ok := prober.answered.Load(podA)
		return ok
	})
	_ = alive.Close()
	n.deadPod(podA)
	n.proxy(vip4, podB)
	leaving := up(podA)
	leaving.Terminating = true
	n.guard.Update(snapshotOf(leaving, up(podB)))
	eventually(t, "purge", func() bool { return n.guard.Stats().Deleted[ctguard.TerminatingUnresponsive] == 1 })
	if who := query(t, c, vip4, replyTimeout); who != podB {
		t.Errorf("%q answered, want %q", who, podB)
	}
}

// A DNS pod of this node left before the guard started. Calico has a blackhole route for the
// node's own block, so connect(2) to the pod's address fails with EINVAL.
func TestBlackholedEndpoint(t *testing.T) {
	const gone = "10.244.9.3:5353"
	block := &net.IPNet{IP: net.IP{10, 244, 9, 0}, Mask: net.CIDRMask(26, 32)}
	for name, kind := range map[string]int{"unreachable": unix.RTN_UNREACHABLE, "blackhole": unix.RTN_BLACKHOLE} {
		t.Run(name, func(t *testing.T) {
			var prober recordingProber
			n := newNode(t, func(c *ctguard.Config) { c.Prober = &prober })
			prober.Dial = n.dial
			n.pod(podB)
			n.proxy(vip4, podB)
			n.do(func() error { return vnetlink.RouteAdd(&vnetlink.Route{Dst: block, Type: kind}) })
			n.fill([]ctguard.Flow{flow("10.244.1.1:1", vip4, gone)})
			n.guard.Update(snapshotOf(up(podB)))
			eventually(t, "purge", func() bool { return n.guard.Stats().Deleted[ctguard.EndpointGone] == 1 })
		})
	}
}

// TestReplyInFlight checks that a query in flight to a terminating endpoint is
// answered.
func TestReplyInFlight(t *testing.T) {
	n := newNode(t, nil)
	slow := n.listen(podA)
	release := make(chan struct{})
	go func() {
		buf := make([]byte, 512)
		m, from, err := slow.ReadFromUDPAddrPort(buf)
		if err != nil {
			return
		}
		<-release
		_, _ = slow.WriteToUDPAddrPort(append(buf[:m:m], podA...), from)
	}()
	n.pod(podB)
	n.proxy(vip4, podA)
	n.guard.Update(snapshotOf(up(podA), up(podB)))
	n.settled()
	c := n.listen("127.0.0.1:0")
	got := make(chan string)
	go func() { got <- query(t, c, vip4, replyTimeout) }()
	eventually(t, "flow", func() bool { return len(collect(t, n.kernel, vip4)) == 1 })
	leaving := up(podA)
	leaving.Terminating = true
	n.guard.Update(snapshotOf(leaving, up(podB)))
	n.settled()
	close(release)
	if who := <-got; who != podA {
		t.Errorf("%q answered: the reply in flight was lost", who)
	}
	if s := n.guard.Stats(); len(s.Deleted) != 0 || s.Flows[ctguard.Deferred] != 1 {
		t.Errorf("stats %+v", s)
	}
}

// TestLiveFlowsUnderLoad checks that a live pod's clients lose nothing while another
// endpoint flaps.
func TestLiveFlowsUnderLoad(t *testing.T) {
	n := newNode(t, nil)
	n.pod(podB)
	n.proxy(vip4, podB)
	n.guard.Update(snapshotOf(up(podB)))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var sent, lost atomic.Int64
	var wg sync.WaitGroup
	for range 4 {
		fixed := n.listen("127.0.0.1:0")
		wg.Go(func() {
			for ctx.Err() == nil {
				sent.Add(1)
				if query(t, fixed, vip4, replyTimeout) != podB {
					lost.Add(1)
				}
			}
		})
	}
	purged := uint64(0)
	for i := 0; i < 20 || sent.Load() < 1000; i++ {
		client := fmt.Sprintf("10.244.1.%d:%d", i%250+1, 1024+i)
		n.guard.Update(snapshotOf(up(podA), up(podB)))
		n.fill([]ctguard.Flow{flow(client, vip4, podA)})
		n.settled() // or the flow may count as new, and get a grace period
		n.guard.Update(snapshotOf(up(podB)))
		purged++
		eventually(t, "purge", func() bool {
			s := n.guard.Stats()
			return s.Deleted[ctguard.EndpointGone] >= purged
		})
	}
	cancel()
	wg.Wait()
	if lost.Load() != 0 {
		t.Errorf("%d of %d queries lost", lost.Load(), sent.Load())
	}
	t.Logf("%d queries, none lost, beside %d purges", sent.Load(), purged)
}

// TestNewerFlowOfTheSameClient covers a client that moves to a live pod between the
// dump and the delete.
func TestNewerFlowOfTheSameClient(t *testing.T) {
	n := newNode(t, nil)
	n.deadPod(podA)
	n.pod(podB)
	n.proxy(vip4, podA)
	c := n.listen("127.0.0.1:0")
	query(t, c, vip4, noReplyTimeout)
	stale := collect(t, n.kernel, vip4)
	if len(stale) != 1 {
		t.Fatalf("flows %v", stale)
	}
	if removed, err := n.kernel.Delete(t.Context(), stale[0]); err != nil || !removed {
		t.Fatalf("Delete = %v, %v", removed, err)
	}
	n.proxy(vip4, podB)
	if who := query(t, c, vip4, replyTimeout); who != podB {
		t.Fatalf("%q answered", who)
	}
	if removed, err := n.kernel.Delete(t.Context(), stale[0]); err != nil || removed {
		t.Errorf("second Delete = %v, %v", removed, err)
	}
	if live := collect(t, n.kernel, vip4); len(live) != 1 || live[0].Reply.Src.String() != podB {
		t.Errorf("flows %v", live)
	}
}

// TestManyStaleFlows checks that deleting during a dump does not make it skip entries.
func TestManyStaleFlows(t *testing.T) {
	n := newNode(t, func(c *ctguard.Config) { c.Resync = time.Hour })
	const many = 10_000
	n.fill(frontendFlows(many, podA))
	n.guard.Update(snapshotOf(up(podB)))
	eventually(t, "purge", func() bool { return n.guard.Stats().Deleted[ctguard.EndpointGone] == many })
	if left := collect(t, n.kernel, vip4); len(left) != 0 {
		t.Errorf("%d flows left", len(left))
	}
}

// TestZones covers flows in a separate zone, like those to the link-local address.
func TestZones(t *testing.T) {
	for _, tt := range []struct {
		name   string
		zones  []uint16
		want   string // the pod that answers after the removal
		within time.Duration
	}{
		{"ours", []uint16{5353}, podB, replyTimeout},
		{"someone else's", nil, "", noReplyTimeout},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n := newNode(t, func(c *ctguard.Config) { c.Zones = tt.zones })
			n.deadPod(podA)
			n.pod(podB)
			n.guard.Update(snapshotOf(up(podA), up(podB)))
			n.proxy(vip4, podA)
			n.zone(5353)
			c := n.listen("127.0.0.1:0")
			query(t, c, vip4, noReplyTimeout)
			fs := collect(t, n.kernel, vip4)
			if len(fs) != 1 || fs[0].Zone != 5353 {
				t.Fatalf("flows %v", fs)
			}
			n.proxy(vip4, podB)
			n.guard.Update(snapshotOf(up(podB)))
			n.settled()
			if who := query(t, c, vip4, tt.within); who != tt.want {
				t.Errorf("%q answered, want %q", who, tt.want)
			}
		})
	}
}

// TestTerminatingInKernel checks that only the idle flow to a terminating endpoint is
// deleted.
func TestTerminatingInKernel(t *testing.T) {
	n := newNode(t, nil)
	busy, idle := flow("10.244.1.1:1", vip4, podA), flow("10.244.1.1:2", vip4, podA)
	idle.Remaining = 100 * time.Second // of 120
	n.fill([]ctguard.Flow{busy, idle})
	leaving := up(podA)
	leaving.Terminating = true
	n.guard.Update(snapshotOf(leaving, up(podB)))
	eventually(t, "purge", func() bool { return n.guard.Stats().Deleted[ctguard.TerminatingIdle] == 1 })
	if left := collect(t, n.kernel, vip4); len(left) != 1 || left[0].Orig != busy.Orig {
		t.Errorf("flows %v", left)
	}
}
