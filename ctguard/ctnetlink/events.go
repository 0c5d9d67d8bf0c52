package ctnetlink

import (
	"errors"
	"fmt"
	"slices"

	"github.com/mdlayher/netlink"
	"github.com/ti-mo/netfilter"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
)

// eventBuffer is the room for events that wait to be read, in bytes. 4 MiB
// hold about 5,000 events; the default of 208 KiB overflows in a burst.
const eventBuffer = 4 << 20

// Subscribe implements [ctguard.Events]. The kernel drops every event but those of
// new UDP flows to the ports, in a socket filter that is there before the
// first event can be. Minimum: Linux 2.6.14. Where the sysctl
// net.netfilter.nf_conntrack_events is 0 there are no events.
func (k *Table) Subscribe(ports []uint16) (ctguard.Subscription, error) {
	return k.subscribe(ports, eventBuffer)
}

func (k *Table) subscribe(ports []uint16, buffer int) (*subscription, error) {
	filter, err := eventFilter(ports)
	if err != nil {
		return nil, fmt.Errorf("subscribe to conntrack events: %w", err)
	}
	s, err := openSocket(k.ns)
	if err != nil {
		return nil, err
	}
	err = s.conn.SetReadBuffer(buffer)
	if err == nil {
		err = s.conn.SetBPF(filter)
	}
	if err == nil {
		err = s.conn.JoinGroup(uint32(netfilter.GroupCTNew))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("subscribe to conntrack events: %w", err), s.Close())
	}
	return &subscription{transport: s, ports: slices.Clone(ports), buf: make([]byte, answerSize)}, nil
}

// subscription is a [ctguard.Subscription] to the kernel's events.
type subscription struct {
	transport
	ports []uint16
	buf   []byte
}

// Next implements [ctguard.Subscription]. Each event is a datagram of its own.
func (s *subscription) Next() (f ctguard.Flow, err error) {
	for {
		n, err := s.receive(s.buf)
		if errors.Is(err, unix.ENOBUFS) {
			return ctguard.Flow{}, ctguard.ErrEventsLost
		}
		if err == nil {
			err = messages(s.buf[:n], func(h netlink.Header, data []byte) (err error) {
				f, err = decode(h, data)
				return err
			})
		}
		if err != nil {
			return ctguard.Flow{}, fmt.Errorf("receive conntrack event: %w", err)
		}
		// The filter lets everything pass if there are too many ports.
		if f.Proto == unix.IPPROTO_UDP && slices.Contains(s.ports, f.Orig.Dst.Port()) {
			return f, nil
		}
	}
}

// maxFilterPorts is how many ports the filter compares: beyond, it lets every
// UDP flow pass. A conditional jump of BPF spans at most 255 instructions.
const maxFilterPorts = 64

// eventFilter is a socket filter that lets pass messages on UDP flows to one
// of the ports.
//
// ctnetlink has all that it needs at fixed places: the netlink header (16 bytes) is
// followed by nfgenmsg (4), and by CTA_TUPLE_ORIG. In that, each attribute has a header
// of 4 and is padded to 4: CTA_TUPLE_IP { source, destination }, CTA_TUPLE_PROTO {
// number, source port, destination port }.
func eventFilter(ports []uint16) ([]bpf.RawInstruction, error) {
	const pass, drop = 0xffffffff, 0
	tail := []bpf.Instruction{}
	if len(ports) <= maxFilterPorts {
		for i, p := range ports {
			// On equality over the remaining comparisons and the drop.
			tail = append(tail, bpf.JumpIf{Cond: bpf.JumpEqual, Val: uint32(p), SkipTrue: uint8(len(ports) - i)})
		}
		tail = append(tail, bpf.RetConstant{Val: drop})
	}
	tail = append(tail, bpf.RetConstant{Val: pass})

	family := func(proto, dstPort uint32, next uint8) []bpf.Instruction {
		return []bpf.Instruction{
			bpf.LoadAbsolute{Off: proto, Size: 1},
			bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.IPPROTO_UDP, SkipTrue: 1},
			bpf.RetConstant{Val: drop},
			bpf.LoadAbsolute{Off: dstPort, Size: 2},
			bpf.Jump{Skip: uint32(next)},
		}
	}
	v4, v6 := family(52, 68, 5), family(76, 92, 0)
	prog := []bpf.Instruction{
		bpf.LoadAbsolute{Off: 16, Size: 1}, // nfgenmsg.nfgen_family
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.AF_INET, SkipTrue: 2},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.AF_INET6, SkipTrue: uint8(1 + len(v4))},
		bpf.RetConstant{Val: drop},
	}
	prog = slices.Concat(prog, v4, v6, tail)
	return bpf.Assemble(prog)
}
