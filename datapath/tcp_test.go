//go:build linux

package datapath

import (
	"math"
	"net/netip"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestSNATAddrReuse checks that pod churn neither exhausts the SNAT addresses nor takes one from a
// client that keeps renewing its lease. The TestListener tests in e2e/node cover the packet path.
func TestSNATAddrReuse(t *testing.T) {
	testenv.Require(t)
	d, err := New(Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	key := func(ifindex int) Key {
		return Key{ifindex, netip.MustParseAddr("10.244.0.4"), netip.MustParseAddr("10.96.0.10")}
	}
	snatAddrOf := func(k Key) netip.Addr {
		t.Helper()
		var offset uint32
		if err := d.assignSNATAddr(k); err != nil {
			t.Fatal(err)
		}
		if err := d.objects.SnatOffsets.Lookup(k.kernel(), &offset); err != nil {
			t.Fatal(err)
		}
		addr := netip.AddrFrom4([4]byte{169, 254, 208 + byte(offset>>8), byte(offset)})
		if got, _ := d.ClientOf(addr); got != k {
			t.Fatalf("ClientOf(%v) = %v, want %v", addr, got, k)
		}
		return addr
	}
	active := snatAddrOf(key(1))
	for i := range 2 * usableSNATAddrs {
		if added, renewed := snatAddrOf(key(2+i)), snatAddrOf(key(1)); renewed != active || added == active {
			t.Fatalf("after %d clients: the active one moved from %v to %v, the new one has %v", i, active, renewed, added)
		}
	}
	if err := d.objects.SnatOffsets.Lookup(key(2).kernel(), new(uint32)); err == nil {
		t.Error("an evicted client still has its SNAT address in the kernel")
	}
}

func TestSteerWithoutDevice(t *testing.T) {
	err := testenv.NewNamespace(t, "node").Do(func() error {
		d, err := New(Config{})
		if err != nil {
			return err
		}
		defer d.Close()
		l := Listener{Addr: netip.MustParseAddrPort("169.254.20.53:9553"), Accepting: true}
		for _, ifindex := range []int{1, math.MaxInt32} {
			err := d.Steer(Device{Index: ifindex, PeerIndex: ifindex}, l)
			var got programListener
			if err := d.objects.Listeners.Lookup(uint32(0), &got); err != nil {
				return err
			}
			if want := ifindex == 1; (err == nil) != want || (got.Accepting == 1) != want {
				t.Errorf("ifindex %d: error %v, accepting %d; want accepting: %v", ifindex, err, got.Accepting, want)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
