//go:build linux

package ctnetlink

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
)

// contract is implemented by both the kernel's table and the fake.
type contract interface {
	ctguard.Table
	ctguard.Events
	ctguard.Host
}

// bothTables runs a test against both implementations. add creates entries.
func bothTables(t *testing.T, test func(t *testing.T, table contract, add func(...ctguard.Flow))) {
	t.Helper()
	t.Run("kernel", func(t *testing.T) {
		n := newNamespace(t)
		test(t, n.kernel(), func(flows ...ctguard.Flow) { n.fill(flows) })
	})
	t.Run("ctguardtest", func(t *testing.T) {
		table := &ctguardtest.Table{}
		test(t, table, func(fs ...ctguard.Flow) {
			for _, f := range fs {
				if err := table.Add(f); err != nil {
					t.Fatal(err)
				}
			}
		})
	})
}

// flow4 and flow6 return a flow from the given port of a fixed client.
func flow4(port int, frontend, endpoint string) ctguard.Flow {
	return flow(fmt.Sprint("10.244.1.1:", port), frontend, endpoint)
}

func flow6(port int, frontend, endpoint string) ctguard.Flow {
	return flow(fmt.Sprint("[fd00:10:244:1::1]:", port), frontend, endpoint)
}

// diffFlows compares without regard to order and time.
func diffFlows(want, got []ctguard.Flow) string {
	return cmp.Diff(want, got,
		cmp.Comparer(func(a, b netip.AddrPort) bool { return a == b }),
		cmpopts.IgnoreFields(ctguard.Flow{}, "Remaining", "Start"),
		cmpopts.SortSlices(func(a, b ctguard.Flow) bool { return a.String() < b.String() }),
		cmpopts.EquateEmpty())
}

func TestContractFlows(t *testing.T) {
	all := mixture(100)
	want := slices.DeleteFunc(slices.Clone(all), func(f ctguard.Flow) bool { return f.Proto != unix.IPPROTO_UDP })
	bothTables(t, func(t *testing.T, table contract, add func(...ctguard.Flow)) {
		add(all...)
		if diff := diffFlows(want, collect(t, table)); diff != "" {
			t.Errorf("flows (-want +got):\n%s", diff)
		}
	})
}

func TestContractDelete(t *testing.T) {
	stale, moved := flow4(40000, vip4, podA), flow4(40000, vip4, podB)
	zoned, origZoned := stale, flow4(40001, vip4, podA)
	zoned.Zone, origZoned.Orig.Zone = 7, 5353
	remapped := flow4(40002, vip4, podA)
	remapped.Reply.Dst = netip.MustParseAddrPort("10.0.0.1:14548")
	six := flow6(40000, vip6, pod6)
	for _, tt := range []struct {
		name    string
		table   []ctguard.Flow
		delete  []ctguard.Flow
		removed []bool
		want    []ctguard.Flow
	}{
		{"there", []ctguard.Flow{stale}, []ctguard.Flow{stale}, []bool{true}, nil},
		{"gone already", nil, []ctguard.Flow{stale}, []bool{false}, nil},
		{"moved to a live endpoint", []ctguard.Flow{moved}, []ctguard.Flow{stale}, []bool{false}, []ctguard.Flow{moved}},
		{"IPv6", []ctguard.Flow{six}, []ctguard.Flow{six}, []bool{true}, nil},
		{"reply port remapped", []ctguard.Flow{remapped}, []ctguard.Flow{remapped}, []bool{true}, nil},
		{"its own zone only", []ctguard.Flow{stale, zoned}, []ctguard.Flow{zoned}, []bool{true}, []ctguard.Flow{stale}},
		{"default zone only", []ctguard.Flow{stale, zoned}, []ctguard.Flow{stale}, []bool{true}, []ctguard.Flow{zoned}},
		{"zone of the original direction", []ctguard.Flow{origZoned}, []ctguard.Flow{origZoned}, []bool{true}, nil},
		{"twice", []ctguard.Flow{stale}, []ctguard.Flow{stale, stale}, []bool{true, false}, nil},
		{"some of many", []ctguard.Flow{stale, six, origZoned}, []ctguard.Flow{moved, six, stale}, []bool{false, true, true}, []ctguard.Flow{origZoned}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bothTables(t, func(t *testing.T, table contract, add func(...ctguard.Flow)) {
				add(tt.table...)
				removed := deleteEach(t, table, tt.delete)
				if !slices.Equal(removed, tt.removed) {
					t.Errorf("removed %v, want %v", removed, tt.removed)
				}
				left := collect(t, table, vip4, vip6)
				if diff := diffFlows(tt.want, left); diff != "" {
					t.Errorf("left in the table (-want +got):\n%s", diff)
				}
			})
		})
	}
}

func TestContractSubscribe(t *testing.T) {
	bothTables(t, func(t *testing.T, table contract, add func(...ctguard.Flow)) {
		add(flow4(1, vip4, podA)) // before
		s, err := table.Subscribe([]uint16{53, 5300})
		if err != nil {
			t.Fatal(err)
		}
		want := []ctguard.Flow{flow4(2, vip4, podA), flow6(3, vip6, pod6), flow4(4, "10.96.0.10:5300", podB)}
		add(want[0], flow4(9, "10.96.0.10:54", podA), want[1], flow6(9, "[fd00:10:96::a]:54", pod6), want[2])
		late := time.AfterFunc(replyTimeout, func() { _ = s.Close() })
		defer late.Stop()
		var got []ctguard.Flow
		for range want {
			f, err := s.Next()
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, f)
		}
		if diff := diffFlows(want, got); diff != "" {
			t.Errorf("events (-want +got):\n%s", diff)
		}
		waiting := make(chan error)
		go func() {
			_, err := s.Next()
			waiting <- err
		}()
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		if err := <-waiting; !errors.Is(err, net.ErrClosed) {
			t.Errorf("Next while Close: %v", err)
		}
		if _, err := s.Next(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Next after Close: %v", err)
		}
	})
}

func TestContractHost(t *testing.T) {
	bothTables(t, func(t *testing.T, table contract, _ func(...ctguard.Flow)) {
		s, err := table.Settings()
		if err != nil || s.Timeouts != ctguard.DefaultTimeouts() || s.IPVS {
			t.Errorf("settings %+v, %v", s, err)
		}
	})
}
