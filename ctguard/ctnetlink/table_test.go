//go:build linux

package ctnetlink

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
)

var compareAddrs = cmp.Options{
	cmp.Comparer(func(a, b netip.AddrPort) bool { return a == b }),
	cmpopts.IgnoreFields(ctguard.Flow{}, "Remaining", "Start"),
	cmpopts.EquateEmpty(),
}

func sorted(fs []ctguard.Flow) []ctguard.Flow {
	slices.SortFunc(fs, compareKeys)
	return fs
}

func compareKeys(a, b ctguard.Flow) int {
	for _, c := range []int{
		a.Orig.Src.Compare(b.Orig.Src), a.Orig.Dst.Compare(b.Orig.Dst),
		a.Reply.Src.Compare(b.Reply.Src), int(a.Proto) - int(b.Proto), int(a.OriginalZone()) - int(b.OriginalZone()),
	} {
		if c != 0 {
			return c
		}
	}
	return 0
}

const (
	vip4 = "10.96.0.10:53"
	vip6 = "[fd00:10:96::a]:53"
	podA = "10.244.0.3:5353"
	podB = "10.244.0.4:5353"
	pod6 = "[fd00:10:244::3]:5353"
)

// collect reads the flows to the frontends, or all flows if none is given.
func collect(t testing.TB, table ctguard.Table, frontends ...string) []ctguard.Flow {
	t.Helper()
	var fs []ctguard.Flow
	for f, err := range table.Flows(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		if len(frontends) == 0 || slices.Contains(frontends, f.Orig.Dst.String()) {
			fs = append(fs, f)
		}
	}
	return sorted(fs)
}

// mixture returns flows of several protocols, families and zones.
func mixture(n int) []ctguard.Flow {
	flows := foreign(n)
	for i := range n / 10 {
		// Clients differ, since the reply tuples must.
		c4 := func(net int) string { return fmt.Sprintf("10.244.%d.%d:%d", net, i%250+1, 1024+i) }
		c6 := func(net int) string { return fmt.Sprintf("[fd00:10:244:%x::%x]:%d", net, i%250+1, 1024+i) }
		tcp := flow(c4(1), vip4, podA)
		tcp.Proto = unix.IPPROTO_TCP
		zoned := flow(c4(1), vip4, podA)
		zoned.Zone = 7
		origZoned := flow(c4(2), vip4, podB)
		origZoned.Orig.Zone = 5353
		flows = append(flows,
			flow(c4(1), vip4, podA),
			flow(c4(3), "10.96.0.11:53", podA),   // another Service
			flow(c4(4), "10.96.0.10:9153", podA), // another port of the Service
			flow(c4(5), vip4, podB),
			flow(c6(1), vip6, pod6),
			flow(c6(2), "[fd00:10:96::b]:53", pod6),
			tcp, zoned, origZoned,
		)
	}
	return flows
}

// The kernel can be preempted only between datagrams, so even entries that are of no interest
// must be sent, a few at a time.
func TestKernelDumpIsPreemptible(t *testing.T) {
	const entries, maxPerDatagram = 1000, 64
	for name, newFlow := range map[string]func(port int) ctguard.Flow{
		"IPv4": func(port int) ctguard.Flow { return flow4(port, "192.0.2.1:443", "192.0.2.1:443") },
		"IPv6": func(port int) ctguard.Flow { return flow6(port, "[2001:db8::1]:443", "[2001:db8::1]:443") },
	} {
		t.Run(name, func(t *testing.T) {
			n := newNamespace(t)
			flows := make([]ctguard.Flow, entries)
			for i := range flows {
				flows[i] = newFlow(1024 + i)
				flows[i].Proto = unix.IPPROTO_TCP
			}
			n.fill(flows)
			k := n.kernel()
			var datagrams countedEvents
			k.dial = func() (transport, error) {
				s, err := openSocket(k.ns)
				return countedTransport{s, &datagrams}, err
			}

			if got := collect(t, k); len(got) != 0 {
				t.Errorf("got %d TCP flows", len(got))
			}
			if got := datagrams.read.Load(); got < entries/maxPerDatagram {
				t.Errorf("%d entries were scanned in only %d steps", entries, got)
			}
		})
	}
}

// An unfiltered dump also has entries whose tuples have no ports.
func TestKernelDumpWithOtherProtocols(t *testing.T) {
	n := newNamespace(t)
	n.rules(route{netip.MustParseAddrPort(vip4), netip.MustParseAddrPort(podA)}) // so that the kernel tracks flows
	echoRequest := []byte{8, 0, 0xf7, 0xff, 0, 0, 0, 0}
	networks := []string{"ip4:icmp", "ip4:253"} // 253 is for experiments (RFC 3692)
	for _, network := range networks {
		n.do(func() error {
			conn, err := new(net.Dialer).DialContext(t.Context(), network, "127.0.0.1")
			if err != nil {
				return err
			}
			_, err = conn.Write(echoRequest)
			return errors.Join(err, conn.Close())
		})
	}
	k := n.kernel()
	if got := n.entries(k); got != len(networks) {
		t.Fatalf("%d entries, want %d", got, len(networks))
	}
	if got := collect(t, k); len(got) != 0 {
		t.Errorf("got flows that are not UDP: %v", got)
	}
}

// deleteEach deletes the flows and reports which of them existed.
func deleteEach(t testing.TB, table ctguard.Table, flows []ctguard.Flow) (existed []bool) {
	t.Helper()
	for _, f := range flows {
		deleted, err := table.Delete(t.Context(), f)
		if err != nil {
			t.Fatal(err)
		}
		existed = append(existed, deleted)
	}
	return existed
}

// Sweeps, events and the flow cache delete concurrently. Each must get its own results.
func TestKernelDeleteConcurrently(t *testing.T) {
	n := newNamespace(t)
	k := n.kernel()
	stale := frontendFlows(500, podA)
	n.fill(stale)
	var deleters sync.WaitGroup
	for exist, flows := range map[bool][]ctguard.Flow{true: stale, false: frontendFlows(500, podB)} {
		deleters.Go(func() {
			for _, f := range flows {
				if deleted, err := k.Delete(t.Context(), f); deleted != exist || err != nil {
					t.Errorf("Delete(%v) = %v, %v", f, deleted, err)
				}
			}
		})
	}
	deleters.Wait()
	if left := collect(t, k); len(left) != 0 {
		t.Errorf("%d flows left", len(left))
	}
}

func TestKernelFlowsCanceled(t *testing.T) {
	n := newNamespace(t)
	k := n.kernel()
	n.fill(mixture(1000))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var err error
	for _, ferr := range k.Flows(ctx) {
		cancel()
		err = ferr
	}
	// A small table may have been read whole by then.
	if err != nil && !errors.Is(err, context.Canceled) {
		t.Errorf("error %v", err)
	}
	for _, err := range k.Flows(ctx) {
		if !errors.Is(err, context.Canceled) {
			t.Errorf("dump with a canceled context: %v", err)
		}
	}
	// An aborted dump does not affect later ones.
	for range k.Flows(t.Context()) {
		break
	}
	if got := len(collect(t, k, vip4)); got == 0 {
		t.Error("no flows")
	}
}

func TestKernelUsageAndTimeouts(t *testing.T) {
	n := newNamespace(t)
	k := n.kernel()
	n.fill(foreign(100))
	u, err := k.Usage()
	if err != nil {
		t.Fatal(err)
	}
	if u.Entries != 100 || u.Limit == 0 {
		t.Errorf("usage %+v", u)
	}
	n.setSysctl("net/netfilter/nf_conntrack_udp_timeout", "31")
	n.setSysctl("net/netfilter/nf_conntrack_udp_timeout_stream", "182")
	n.setSysctl("net/netfilter/nf_conntrack_events", "0")
	timeouts := ctguard.Timeouts{Unreplied: 31 * time.Second, Stream: 182 * time.Second}
	n.do(func() error {
		got, err := k.Settings()
		if want := (ctguard.Settings{Timeouts: timeouts, NoEvents: true}); got != want {
			t.Errorf("settings %+v, want %+v", got, want)
		}
		return err
	})
}
