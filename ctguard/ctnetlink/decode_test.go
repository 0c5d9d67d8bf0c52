//go:build linux

package ctnetlink

import (
	"errors"
	"math"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/mdlayher/netlink"
	"github.com/ti-mo/conntrack"
	"github.com/ti-mo/netfilter"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
)

// decodeByLibrary decodes an entry with ti-mo/conntrack, as a reference.
func decodeByLibrary(h netlink.Header, data []byte) (ctguard.Flow, error) {
	var e conntrack.Event
	if err := e.Unmarshal(netlink.Message{Header: h, Data: data}); err != nil {
		return ctguard.Flow{}, err
	}
	if e.Flow == nil {
		return ctguard.Flow{}, errors.New("no flow")
	}
	f := e.Flow
	tuple := func(t conntrack.Tuple) ctguard.Tuple {
		return ctguard.Tuple{
			Src:  netip.AddrPortFrom(t.IP.SourceAddress, t.Proto.SourcePort),
			Dst:  netip.AddrPortFrom(t.IP.DestinationAddress, t.Proto.DestinationPort),
			Zone: t.Zone,
		}
	}
	return ctguard.Flow{
		Proto:     f.TupleOrig.Proto.Protocol,
		Orig:      tuple(f.TupleOrig),
		Reply:     tuple(f.TupleReply),
		Zone:      f.Zone,
		Remaining: time.Duration(f.Timeout) * time.Second,
		SeenReply: f.Status&conntrack.StatusSeenReply != 0,
		Assured:   f.Status&conntrack.StatusAssured != 0,
		Start:     f.Timestamp.Start,
	}, nil
}

// TestKernelDecode compares decode with the library on real entries, with timestamps
// enabled.
func TestKernelDecode(t *testing.T) {
	n := newNamespace(t)
	n.setSysctl("net/netfilter/nf_conntrack_timestamp", "1")
	k := n.kernel()
	n.addAddr("lo", "10.96.0.10/32")
	n.addAddr("lo", "10.244.0.3/32")
	n.rules(route{netip.MustParseAddrPort(vip4), netip.MustParseAddrPort(podA)})
	go answer(n.listen(podA))
	c := n.listen("127.0.0.1:0")
	for range 3 {
		if who := query(t, c, vip4, time.Second); who != podA {
			t.Fatalf("%q answered", who)
		}
	}
	n.fill(mixture(100))
	req, err := request(ctGet, netfilter.ProtoUnspec, netlink.Dump, nil)
	if err != nil {
		t.Fatal(err)
	}
	s, err := k.dial()
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	entries, dated := 0, false
	err = exchange(s, make([]byte, dumpSize()), req, func(h netlink.Header, data []byte) (bool, error) {
		if h.Type == netlink.Done {
			return true, errno(data)
		}
		entries++
		want, err := decodeByLibrary(h, data)
		if err != nil {
			return true, err
		}
		got, err := decode(h, data)
		if err != nil {
			return true, err
		}
		if diff := cmp.Diff(want, got, cmp.Comparer(func(a, b netip.AddrPort) bool { return a == b })); diff != "" {
			t.Errorf("entry (-library +got):\n%s", diff)
		}
		if age, known := got.Age(time.Now()); known && age < time.Minute && got.Reply.Src.String() == podA {
			dated = true
		}
		return false, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if entries < 100 || !dated {
		t.Errorf("%d entries; client's entry has a timestamp: %v", entries, dated)
	}
}

func TestDecodeErrors(t *testing.T) {
	whole, err := createRequest(flow("10.244.1.1:1", vip4, podA))
	if err != nil {
		t.Fatal(err)
	}
	h := netlink.Header{Type: typeNew}
	if _, err := decode(h, whole.Data); err != nil {
		t.Fatal(err)
	}
	if _, err := decode(netlink.Header{Type: 0x0a00}, whole.Data); err == nil {
		t.Error("decoded an nftables message")
	}
	deleted := netlink.Header{Type: 0x0102}
	if _, err := decode(deleted, whole.Data); err == nil {
		t.Error("decoded a destroy event")
	}
	// The reply tuple ends at 4 + 2*52.
	for n := range 4 + 2*52 {
		if _, err := decode(h, whole.Data[:n]); err == nil {
			t.Errorf("a flow in %d bytes", n)
		}
	}
}

// TestDecodeOffloaded checks that an offloaded entry, which has no timeout, is not
// considered idle.
func TestDecodeOffloaded(t *testing.T) {
	want := flow("10.244.1.1:1", vip4, podA)
	tuples := []netfilter.Attribute{
		tuple(ctaTupleOrig, want.Orig.Src, want.Orig.Dst, 0),
		tuple(ctaTupleReply, want.Reply.Src, want.Reply.Dst, 0),
	}
	status := func(bits uint32) netfilter.Attribute { return attr(ctaStatus, netfilter.Uint32Bytes(bits)) }
	timer := attr(ctaTimeout, netfilter.Uint32Bytes(100))
	leaving := up(podA)
	leaving.Terminating = true
	p := ctguard.NewPolicy(*snapshotOf(leaving, up(podB)), ctguard.Facts{})
	for _, tt := range []struct {
		name  string
		attrs []netfilter.Attribute
		want  ctguard.Reason
	}{
		{"ordinary", []netfilter.Attribute{status(statusAssured), timer}, ctguard.TerminatingIdle},
		{"in a flowtable", []netfilter.Attribute{status(statusAssured | 1<<14)}, ctguard.TerminatingBusy},
		{"in hardware", []netfilter.Attribute{status(statusAssured | 1<<15), timer}, ctguard.TerminatingBusy},
		{"no timer", []netfilter.Attribute{status(statusAssured)}, ctguard.TerminatingBusy},
	} {
		t.Run(tt.name, func(t *testing.T) {
			msg, err := request(ctGet, netfilter.ProtoIPv4, 0, append(tuples, tt.attrs...))
			if err != nil {
				t.Fatal(err)
			}
			f, err := decode(netlink.Header{Type: typeNew}, msg.Data)
			if err != nil {
				t.Fatal(err)
			}
			if r := p.Decide(f).Reason; r != tt.want {
				t.Errorf("%+v: %v, want %v", f, r, tt.want)
			}
		})
	}
}

// wide reports whether any attribute in b, nested or not, has a type above 255.
func wide(b []byte) bool {
	attrs := attributes{rest: b}
	for typ, b, ok := attrs.next(); ok; typ, b, ok = attrs.next() {
		if typ > math.MaxUint8 || wide(b) {
			return true
		}
	}
	return false
}

// FuzzDecode checks that decode never panics and agrees with the library when both
// accept a UDP flow. They differ only on input that no kernel sends: the library
// accepts zero-length attributes and truncates types to 8 bits.
func FuzzDecode(f *testing.F) {
	for _, fl := range []ctguard.Flow{flow("10.244.1.1:1", vip4, podA), flow("[fd00::1]:1", vip6, pod6)} {
		fl.Zone = 7
		msg, err := createRequest(fl)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(msg.Data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		h := netlink.Header{Type: typeNew}
		got, err := decode(h, data)
		want, libErr := decodeByLibrary(h, data)
		want.Offloaded = got.Offloaded // not exposed by the library
		if err == nil && libErr == nil && want.Proto == unix.IPPROTO_UDP && got != want && !wide(data[4:]) {
			t.Fatalf("got %+v, the library %+v", got, want)
		}
	})
}
