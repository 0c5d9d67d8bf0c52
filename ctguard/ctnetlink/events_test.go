//go:build linux

package ctnetlink

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
)

// TestEventFilter runs the filter on messages that are laid out as the
// kernel's.
func TestEventFilter(t *testing.T) {
	many := make([]uint16, maxFilterPorts)
	for i := range many {
		many[i] = uint16(1000 + i)
	}
	tcp := flow("10.244.1.1:40000", vip4, podA)
	tcp.Proto = unix.IPPROTO_TCP
	tcp6 := flow("[fd00::1]:40000", vip6, pod6)
	tcp6.Proto = unix.IPPROTO_TCP
	for _, tt := range []struct {
		name  string
		ports []uint16
		flow  ctguard.Flow
		want  bool
	}{
		{"IPv4", []uint16{53}, flow("10.244.1.1:40000", vip4, podA), true},
		{"IPv6", []uint16{53}, flow("[fd00::1]:40000", vip6, pod6), true},
		{"IPv4, last of several ports", []uint16{30053, 5300, 53}, flow("10.244.1.1:40000", vip4, podA), true},
		{"IPv6, first of several ports", []uint16{53, 30053}, flow("[fd00::1]:40000", vip6, pod6), true},
		{"IPv4, other port", []uint16{53}, flow("10.244.1.1:53", "10.96.0.10:9153", "10.244.0.3:53"), false},
		{"IPv6, other port", []uint16{53}, flow("[fd00::1]:53", "[fd00::2]:5300", "[fd00::3]:53"), false},
		{"IPv4, TCP", []uint16{53}, tcp, false},
		{"IPv6, TCP", []uint16{53}, tcp6, false},
		{"no ports", nil, flow("10.244.1.1:40000", vip4, podA), false},
		{"first of the maximum number of ports", many, flow("10.244.1.1:40000", "10.96.0.10:1000", podA), true},
		{"the last", many, flow("10.244.1.1:40000", "10.96.0.10:1063", podA), true},
		{"none of them", many, flow("10.244.1.1:40000", vip4, podA), false},
		{"too many ports: any passes", append(slices.Clone(many), 2), flow("10.244.1.1:40000", vip4, podA), true},
		{"too many ports: TCP is still dropped", append(slices.Clone(many), 2), tcp, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			raw, err := eventFilter(tt.ports)
			if err != nil {
				t.Fatal(err)
			}
			prog, ok := bpf.Disassemble(raw)
			if !ok {
				t.Fatal("filter does not disassemble")
			}
			vm, err := bpf.NewVM(prog)
			if err != nil {
				t.Fatal(err)
			}
			msg, err := createRequest(tt.flow)
			if err != nil {
				t.Fatal(err)
			}
			msg.Header.Length = uint32(unix.NLMSG_HDRLEN + len(msg.Data))
			b, err := msg.MarshalBinary()
			if err != nil {
				t.Fatal(err)
			}
			n, err := vm.Run(b)
			if err != nil {
				t.Fatal(err)
			}
			if got := n != 0; got != tt.want {
				t.Errorf("passes %v, want %v", got, tt.want)
			}
		})
	}
}

// send sends a datagram from a socket of its own in the namespace.
func (n *namespace) send(to string) {
	n.t.Helper()
	local := "127.0.0.1:0"
	if netip.MustParseAddrPort(to).Addr().Is6() {
		local = "[::1]:0"
	}
	c := n.listen(local)
	if _, err := c.WriteToUDPAddrPort([]byte("hello"), netip.MustParseAddrPort(to)); err != nil {
		n.t.Fatal(err)
	}
}

// next reads an event, and fails the test if none comes.
func next(t *testing.T, s ctguard.Subscription) (ctguard.Flow, error) {
	t.Helper()
	late := time.AfterFunc(replyTimeout, func() { _ = s.Close() })
	defer late.Stop()
	f, err := s.Next()
	if errors.Is(err, net.ErrClosed) {
		t.Fatal("no event")
	}
	return f, err
}

// TestKernelEvents checks that only UDP flows to the watched ports are reported.
func TestKernelEvents(t *testing.T) {
	n := newNamespace(t)
	k := n.kernel()
	for _, a := range []string{"10.96.0.10/32", "10.244.0.3/32", "fd00:10:96::a/128", "fd00:10:244::3/128"} {
		n.addAddr("lo", a)
	}
	n.rules(
		route{netip.MustParseAddrPort(vip4), netip.MustParseAddrPort(podA)},
		route{netip.MustParseAddrPort(vip6), netip.MustParseAddrPort(pod6)},
	)
	s, err := k.Subscribe([]uint16{53, 5300})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for _, to := range []string{
		"10.96.0.10:54", vip4, "[fd00:10:96::a]:54", vip6, "127.0.0.1:5353", "10.96.0.10:5300", "[fd00:10:96::a]:5300",
	} {
		n.send(to)
	}
	// A TCP connection to the same address is refused, but tracked.
	n.do(func() error {
		c, err := new(net.Dialer).DialContext(t.Context(), "tcp", vip4)
		if err == nil {
			_ = c.Close()
		}
		return nil
	})
	n.send("10.96.0.10:53") // the last one

	type seen struct{ dst, src netip.AddrPort }
	want := []seen{
		{netip.MustParseAddrPort(vip4), netip.MustParseAddrPort(podA)},
		{netip.MustParseAddrPort(vip6), netip.MustParseAddrPort(pod6)},
		{netip.MustParseAddrPort("10.96.0.10:5300"), netip.MustParseAddrPort("10.96.0.10:5300")},
		{netip.MustParseAddrPort("[fd00:10:96::a]:5300"), netip.MustParseAddrPort("[fd00:10:96::a]:5300")},
		{netip.MustParseAddrPort(vip4), netip.MustParseAddrPort(podA)},
	}
	var got []seen
	defer func() {
		if t.Failed() {
			t.Logf("events: %v\nin the table: %v", got, collect(t, k, "0.0.0.0:53", "[::]:53", "0.0.0.0:5300", "[::]:5300"))
		}
	}()
	for range want {
		f, err := next(t, s)
		if err != nil {
			t.Fatal(err)
		}
		if f.Remaining == 0 {
			t.Errorf("event without the timeout: %v", f)
		}
		got = append(got, seen{f.Orig.Dst, f.Reply.Src})
	}
	if diff := cmp.Diff(want, got, cmp.Comparer(func(a, b seen) bool { return a == b })); diff != "" {
		t.Errorf("events (-want +got):\n%s", diff)
	}
}

// countedEvents counts the datagrams that pass the socket filter.
type countedEvents struct {
	*Table
	read, lost atomic.Int64
}

func (e *countedEvents) Subscribe(ports []uint16) (ctguard.Subscription, error) {
	s, err := e.subscribe(ports, eventBuffer)
	if err != nil {
		return nil, err
	}
	s.transport = countedTransport{s.transport, e}
	return s, nil
}

type countedTransport struct {
	transport
	events *countedEvents
}

func (t countedTransport) receive(buf []byte) (int, error) {
	n, err := t.transport.receive(buf)
	switch {
	case err == nil:
		t.events.read.Add(1)
	case errors.Is(err, unix.ENOBUFS):
		t.events.lost.Add(1)
	}
	return n, err
}

// entries returns the size of the namespace's table.
func (n *namespace) entries(k *Table) int {
	n.t.Helper()
	u, err := k.Usage()
	if err != nil {
		n.t.Fatal(err)
	}
	return int(u.Entries)
}

// TestKernelUnrelatedEvents checks that events for other ports are dropped in the
// kernel.
func TestKernelUnrelatedEvents(t *testing.T) {
	n := newNamespace(t)
	const otherPort = 9999
	n.rules(route{netip.MustParseAddrPort(vip4), netip.MustParseAddrPort(podA)}) // so that the kernel tracks flows
	n.listen(fmt.Sprintf("0.0.0.0:%d", otherPort))
	c := n.listen("127.0.0.1:0")
	e := &countedEvents{Table: n.kernel()}
	s, err := e.Subscribe([]uint16{53})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	const flows = 2000
	for i := range flows {
		to := netip.AddrFrom4([4]byte{127, 1, byte(i >> 8), byte(i)})
		if _, err := c.WriteToUDPAddrPort([]byte("hello"), netip.AddrPortFrom(to, otherPort)); err != nil {
			t.Fatal(err)
		}
	}
	if got := n.entries(e.Table); got < flows {
		t.Fatalf("%d entries of %d flows: the kernel does not track them", got, flows)
	}
	n.send("127.0.0.1:53")
	f, err := next(t, s)
	if err != nil || f.Orig.Dst != netip.MustParseAddrPort("127.0.0.1:53") {
		t.Fatalf("event %v, %v", f, err)
	}
	// Events are ordered, so an unrelated one would have been read first.
	if read, lost := e.read.Load(), e.lost.Load(); read != 1 || lost != 0 {
		t.Errorf("%d messages read, %d times lost, with one flow to a watched port after %d others", read, lost, flows)
	}
}

// TestKernelEventsLost fills a small buffer.
func TestKernelEventsLost(t *testing.T) {
	n := newNamespace(t)
	k := n.kernel()
	s, err := k.subscribe([]uint16{53}, 16<<10)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	many := func(net, count int) (flows []ctguard.Flow) {
		for i := range count {
			flows = append(flows, flow(fmt.Sprintf("10.244.%d.1:%d", net, 1024+i), vip4, podA))
		}
		return flows
	}
	n.fill(foreign(1000)) // filtered events take no buffer space
	n.fill(many(1, 500))
	if _, err := next(t, s); !errors.Is(err, ctguard.ErrEventsLost) {
		t.Fatalf("500 unread events: %v", err)
	}
	// The subscription delivers the buffered events, then new ones.
	old, fresh := 0, 0
	for _, f := range many(2, 500) {
		n.fill([]ctguard.Flow{f})
		got, err := next(t, s)
		switch {
		case errors.Is(err, ctguard.ErrEventsLost):
		case err != nil:
			t.Fatal(err)
		case got.Orig.Src.Addr() == f.Orig.Src.Addr():
			fresh++
		default:
			old++
		}
	}
	if old == 0 || fresh == 0 {
		t.Errorf("%d old and %d fresh events", old, fresh)
	}
}

// script is a transport that replays prepared datagrams.
type script struct {
	datagrams [][]byte
	err       error // returned after the last datagram
}

func (s *script) datagram(parts ...[]byte) {
	s.datagrams = append(s.datagrams, slices.Concat(parts...))
}

// part is one netlink message.
func part(typ, flags uint16, seq uint32, data []byte) []byte {
	b := binary.NativeEndian.AppendUint32(nil, uint32(unix.NLMSG_HDRLEN+len(data)))
	b = binary.NativeEndian.AppendUint16(b, typ)
	b = binary.NativeEndian.AppendUint16(b, flags)
	b = binary.NativeEndian.AppendUint32(b, seq)
	b = binary.NativeEndian.AppendUint32(b, 0)
	b = append(b, data...)
	return append(b, make([]byte, -len(b)&3)...)
}
