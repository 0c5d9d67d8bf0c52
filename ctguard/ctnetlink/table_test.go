//go:build linux

package ctnetlink

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

var compareAddrs = cmp.Options{
	cmp.Comparer(func(a, b netip.AddrPort) bool { return a == b }),
	cmpopts.IgnoreFields(ctguard.Flow{}, "Remaining", "Start"),
	cmpopts.EquateEmpty(),
}

func sorted(fs []ctguard.Flow) []ctguard.Flow {
	slices.SortFunc(fs, func(a, b ctguard.Flow) int {
		return compareKeys(a, b)
	})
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
	vip4, vip6 = "10.96.0.10:53", "[fd00:10:96::a]:53"
	podA, podB = "10.244.0.3:5353", "10.244.0.4:5353"
	pod6       = "[fd00:10:244::3]:5353"
)

// collect reads all flows to the frontends.
func collect(t testing.TB, table ctguard.Table, frontends ...string) []ctguard.Flow {
	t.Helper()
	var fs []ctguard.Flow
	for _, to := range frontends {
		for f, err := range table.Flows(t.Context(), netip.MustParseAddrPort(to)) {
			if err != nil {
				t.Fatal(err)
			}
			fs = append(fs, f)
		}
	}
	return sorted(fs)
}

// mixture returns flows that a faulty filter could confuse.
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

// TestKernelFilter checks that a dump returns exactly the frontend's flows and that the
// kernel does the filtering.
func TestKernelFilter(t *testing.T) {
	testenv.RequireKernel(t, 5, 8)
	n := newNamespace(t)
	k := n.kernel()
	flows := mixture(600)
	n.fill(flows)
	received := countBytes(k)
	for _, tt := range []struct {
		name, frontend string
		others         int // extra flows that the kernel filter passes
	}{
		{"IPv4 frontend", vip4, 0},
		{"IPv6 frontend", vip6, 60},
		{"any IPv4 address", "0.0.0.0:53", 0},
		{"any IPv6 address", "[::]:53", 0},
		{"nothing there", "10.96.0.12:53", 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var want []ctguard.Flow
			for _, f := range flows {
				if f.GoesTo(netip.MustParseAddrPort(tt.frontend)) {
					want = append(want, f)
				}
			}
			before := received.Load()
			if diff := cmp.Diff(sorted(want), collect(t, k, tt.frontend), compareAddrs); diff != "" {
				t.Errorf("flows (-want +got):\n%s", diff)
			}
			const entry = 300 // bytes, at most
			if read := received.Load() - before; read > uint64(entry*(1+len(want)+tt.others)) {
				t.Errorf("%d bytes read for %d flows", read, len(want))
			}
		})
	}
}

// TestKernelFilteredDumpPauses checks that dumps use small datagrams, between which the
// kernel yields the CPU.
func TestKernelFilteredDumpPauses(t *testing.T) {
	testenv.RequireKernel(t, 5, 8)
	n := newNamespace(t)
	k := n.kernel()
	n.fill(foreign(1000))
	n.fill(frontendFlows(1000, podA))
	e := &countedEvents{Table: k}
	k.dial = func() (transport, error) {
		s, err := openSocket(k.ns)
		return countedTransport{s, e}, err
	}
	received := countBytes(k)
	if got := len(collect(t, k, vip4)); got != 1000 {
		t.Fatalf("%d flows", got)
	}
	least := int64(received.Load() / dumpSize)
	if got := e.read.Load(); least < 10 || got <= least {
		t.Errorf("%d bytes in %d datagrams", received.Load(), got)
	}
}

func TestKernelDeleteManyBatches(t *testing.T) {
	n := newNamespace(t)
	k := n.kernel()
	const many = 5*deletesPerBatch + 1
	var stale, missing []ctguard.Flow
	for i := range many {
		stale = append(stale, flow(fmt.Sprintf("10.244.1.1:%d", 1024+i), vip4, podA))
		missing = append(missing, flow(fmt.Sprintf("10.244.1.2:%d", 1024+i), vip4, podA))
	}
	n.fill(stale)
	var mixed []ctguard.Flow
	for i := range many {
		mixed = append(mixed, stale[i], missing[i])
	}
	removed, err := k.Delete(t.Context(), mixed)
	if err != nil {
		t.Fatal(err)
	}
	for i, r := range removed {
		if want := i%2 == 0; r != want {
			t.Fatalf("removed[%d] = %v for %v", i, r, mixed[i])
		}
	}
	if left := collect(t, k, vip4); len(left) != 0 {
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
	for _, ferr := range k.Flows(ctx, netip.MustParseAddrPort(vip4)) {
		cancel()
		err = ferr
	}
	// A small table may have been read whole by then.
	if err != nil && !errors.Is(err, context.Canceled) {
		t.Errorf("error %v", err)
	}
	for _, err := range k.Flows(ctx, netip.MustParseAddrPort(vip4)) {
		if !errors.Is(err, context.Canceled) {
			t.Errorf("dump with a canceled context: %v", err)
		}
	}
	// An aborted dump does not affect later ones.
	for range k.Flows(t.Context(), netip.MustParseAddrPort(vip4)) {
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
	n.do(func() error {
		got, ipvs, err := k.Settings()
		if want := (ctguard.Timeouts{Unreplied: 31 * time.Second, Stream: 182 * time.Second}); got != want || ipvs {
			t.Errorf("settings %+v, %v; want %+v", got, ipvs, want)
		}
		return err
	})
}
