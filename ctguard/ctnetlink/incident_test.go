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

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/internal/util/probe"
)

// node simulates a node with two DNS pods and kube-proxy. Pods are loopback addresses;
// DNAT and conntrack are real.
type node struct {
	*namespace
	kernel *Table
	guard  *ctguard.Guard
}

func newNode(t testing.TB, change func(*ctguard.Config)) *node {
	t.Helper()
	n := &node{namespace: newNamespace(t)}
	n.kernel = n.namespace.kernel()
	for _, a := range []string{"10.96.0.10/32", "10.244.0.3/32", "10.244.0.4/32", "fd00:10:96::a/128", "fd00:10:244::3/128", "fd00:10:244::4/128"} {
		n.addAddr("lo", a)
	}
	cfg := ctguard.Config{Table: n.kernel, Events: n.kernel, Host: n.kernel}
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

// eventually polls until ok returns true, and returns the elapsed time.
func eventually(t testing.TB, what string, ok func() bool) time.Duration {
	t.Helper()
	began := time.Now()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for !ok() {
		if time.Since(began) > time.Minute {
			t.Fatalf("%s: not within %v", what, time.Since(began))
		}
		<-tick.C
	}
	return time.Since(began)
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
				if who := query(t, c, tt.vip, 20*time.Millisecond); who != "" {
					t.Fatalf("the dead pod answered: %q", who)
				}
				return len(collect(t, n.kernel, tt.vip)) == 1
			})
			n.proxy(tt.vip, tt.live)
			n.settled()
			for range 3 {
				if who := query(t, c, tt.vip, 50*time.Millisecond); who != "" {
					t.Fatalf("not bound to the dead pod: %q answered", who)
				}
			}
			updated := time.Now()
			n.guard.Update(snapshotOf(up(tt.live)))
			purged := eventually(t, "purge", func() bool { return n.guard.Stats().Deleted[ctguard.EndpointGone] == 1 })
			if who := query(t, c, tt.vip, time.Second); who != tt.live {
				t.Errorf("%q answered, want %q", who, tt.live)
			}
			t.Logf("purged %v, and recovered %v after the update", purged, time.Since(updated))
			// Any later purge would come from a follow-up sweep.
			if purged > 3*time.Second {
				t.Errorf("purged only after %v", purged)
			}
		})
	}
}

// TestLaggingProxy keeps the rules outdated for a second after the update. A single
// purge would leave the client pinned.
func TestLaggingProxy(t *testing.T) {
	n := newNode(t, nil)
	n.deadPod(podA)
	n.pod(podB)
	n.guard.Update(snapshotOf(up(podA), up(podB)))
	n.proxy(vip4, podA)
	n.settled()
	clients := make([]*net.UDPConn, 4)
	for i := range clients {
		clients[i] = n.listen("127.0.0.1:0")
	}
	var changed atomic.Int64 // time from the update to the rule change, in ns
	updated := time.Now()
	n.guard.Update(snapshotOf(up(podB)))
	recovered := make([]time.Duration, len(clients))
	var wg sync.WaitGroup
	for i, c := range clients {
		wg.Go(func() {
			for time.Since(updated) < 5*time.Second && recovered[i] == 0 {
				if query(t, c, vip4, 20*time.Millisecond) == podB {
					recovered[i] = time.Since(updated)
				}
			}
		})
	}
	timer := time.NewTimer(1200 * time.Millisecond)
	defer timer.Stop()
	<-timer.C
	n.proxy(vip4, podB)
	changed.Store(int64(time.Since(updated)))
	wg.Wait()
	for i, d := range recovered {
		after := d - time.Duration(changed.Load())
		t.Logf("client %d recovered %v after the rules changed", i, after)
		// The next sweep, 1.8 s after the change, would be too late.
		if d == 0 || after > 1500*time.Millisecond {
			t.Errorf("client %d: recovered after %v, rules changed after %v", i, d, time.Duration(changed.Load()))
		}
	}
	if s := n.guard.Stats(); s.Recreated < 10 {
		t.Errorf("%d flows counted as recreated", s.Recreated)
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

// TestGracefulDeleteOfDeadPod covers a dead endpoint that is still serving and
// terminating. kube-proxy keeps its flows for 10 s.
func TestGracefulDeleteOfDeadPod(t *testing.T) {
	var prober probe.Prober
	n := newNode(t, func(c *ctguard.Config) { c.Prober = &prober })
	prober.Dial = n.dial
	alive := n.listen(podA)
	go answer(alive)
	n.pod(podB)
	n.proxy(vip4, podA)
	n.guard.Update(snapshotOf(up(podA), up(podB)))
	c := n.listen("127.0.0.1:0")
	if who := query(t, c, vip4, time.Second); who != podA {
		t.Fatalf("%q answered", who)
	}
	_ = alive.Close()
	n.deadPod(podA)
	n.proxy(vip4, podB)
	updated := time.Now()
	leaving := up(podA)
	leaving.Terminating = true
	n.guard.Update(snapshotOf(leaving, up(podB)))
	eventually(t, "purge", func() bool { return n.guard.Stats().Deleted[ctguard.TerminatingUnresponsive] == 1 })
	who := query(t, c, vip4, time.Second)
	took := time.Since(updated)
	// The purge must come well before kube-proxy's.
	if who != podB || took > 3*time.Second {
		t.Errorf("%q answered, %v after the update", who, took)
	}
	t.Logf("recovered %v after the update", took)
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
	go func() { got <- query(t, c, vip4, 5*time.Second) }()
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
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	var sent, lost atomic.Int64
	var wg sync.WaitGroup
	for range 4 {
		fixed := n.listen("127.0.0.1:0")
		wg.Go(func() {
			for ctx.Err() == nil {
				sent.Add(1)
				if query(t, fixed, vip4, 2*time.Second) != podB {
					lost.Add(1)
				}
			}
		})
	}
	purged := uint64(0)
	for i := 0; ctx.Err() == nil; i++ {
		client := fmt.Sprintf("10.244.1.%d:%d", i%250+1, 1024+i)
		n.guard.Update(snapshotOf(up(podA), up(podB)))
		n.fill([]ctguard.Flow{flow(client, vip4, podA)})
		n.guard.Update(snapshotOf(up(podB)))
		purged++
		eventually(t, "purge", func() bool {
			s := n.guard.Stats()
			return s.Deleted[ctguard.EndpointGone] >= purged
		})
	}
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
	query(t, c, vip4, 10*time.Millisecond)
	stale := collect(t, n.kernel, vip4)
	if len(stale) != 1 {
		t.Fatalf("flows %v", stale)
	}
	if removed, err := n.kernel.Delete(t.Context(), stale); err != nil || !removed[0] {
		t.Fatalf("Delete = %v, %v", removed, err)
	}
	n.proxy(vip4, podB)
	if who := query(t, c, vip4, time.Second); who != podB {
		t.Fatalf("%q answered", who)
	}
	if removed, err := n.kernel.Delete(t.Context(), stale); err != nil || removed[0] {
		t.Errorf("second Delete = %v, %v", removed, err)
	}
	if live := collect(t, n.kernel, vip4); len(live) != 1 || live[0].Reply.Src.String() != podB {
		t.Errorf("flows %v", live)
	}
}

// TestManyStaleFlows exceeds the guard's batch of 4,096 flows, so it deletes while the
// dump is in progress.
func TestManyStaleFlows(t *testing.T) {
	n := newNode(t, nil)
	const many = 2*4096 + 100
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
		name  string
		zones []uint16
		want  string // the pod that answers after the removal
	}{
		{"ours", []uint16{5353}, podB},
		{"someone else's", nil, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n := newNode(t, func(c *ctguard.Config) { c.Zones = tt.zones })
			n.deadPod(podA)
			n.pod(podB)
			n.guard.Update(snapshotOf(up(podA), up(podB)))
			n.proxy(vip4, podA)
			n.zone(5353)
			c := n.listen("127.0.0.1:0")
			query(t, c, vip4, 10*time.Millisecond)
			fs := collect(t, n.kernel, vip4)
			if len(fs) != 1 || fs[0].Zone != 5353 {
				t.Fatalf("flows %v", fs)
			}
			n.proxy(vip4, podB)
			n.guard.Update(snapshotOf(up(podB)))
			n.settled()
			if who := query(t, c, vip4, 200*time.Millisecond); who != tt.want {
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
	busy.Remaining, idle.Remaining = 120*time.Second, 20*time.Second
	n.fill([]ctguard.Flow{busy, idle})
	leaving := up(podA)
	leaving.Terminating = true
	n.guard.Update(snapshotOf(leaving, up(podB)))
	eventually(t, "purge", func() bool { return n.guard.Stats().Deleted[ctguard.TerminatingIdle] == 1 })
	if left := collect(t, n.kernel, vip4); len(left) != 1 || left[0].Orig != busy.Orig {
		t.Errorf("flows %v", left)
	}
}
