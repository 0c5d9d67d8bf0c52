//go:build linux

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

// eventBuffer is the receive buffer of the event socket, in bytes. 4 MiB holds about
// 5,000 events; the default of 208 KiB overflows in a burst.
const eventBuffer = 4 << 20

// Subscribe implements [ctguard.Events]. A socket filter, attached before joining the
// multicast group, drops unrelated events in the kernel. No events are delivered if
// net.netfilter.nf_conntrack_events is 0.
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
	return &subscription{transport: s, ports: slices.Clone(ports), buf: make([]byte, replySize)}, nil
}

// subscription is a [ctguard.Subscription] to the kernel's events.
type subscription struct {
	transport
	ports []uint16
	buf   []byte
}

// Next implements [ctguard.Subscription]. Each event is one datagram.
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
		// The filter ignores ports if there are more than maxFilterPorts.
		if f.Proto == unix.IPPROTO_UDP && slices.Contains(s.ports, f.Orig.Dst.Port()) {
			return f, nil
		}
	}
}

// maxFilterPorts is the most ports that the filter compares. A conditional jump in
// classic BPF spans at most 255 instructions.
const maxFilterPorts = 64

// Offsets of the fields that the filter reads. An event starts with the netlink header (16 bytes)
// and nfgenmsg (4). CTA_TUPLE_ORIG follows, with CTA_TUPLE_IP {source, destination} and
// CTA_TUPLE_PROTO {number, source port, destination port}. Each attribute has a 4-byte header and
// is padded to 4 bytes.
const (
	offsetFamily      = 16
	offsetIPv4Proto   = 52
	offsetIPv4DstPort = 68
	offsetIPv6Proto   = 76
	offsetIPv6DstPort = 92
)

// A socket filter returns the number of bytes to keep.
const (
	filterDrop = 0
	filterPass = 0xffffffff
)

// eventFilter returns a socket filter that accepts events for UDP flows to the ports.
func eventFilter(ports []uint16) ([]bpf.RawInstruction, error) {
	v6 := loadUDPPort(offsetIPv6Proto, offsetIPv6DstPort, 0)
	v4 := loadUDPPort(offsetIPv4Proto, offsetIPv4DstPort, len(v6))
	selectFamily := []bpf.Instruction{
		bpf.LoadAbsolute{Off: offsetFamily, Size: 1},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.AF_INET, SkipTrue: 2},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.AF_INET6, SkipTrue: uint8(1 + len(v4))},
		bpf.RetConstant{Val: filterDrop},
	}
	return bpf.Assemble(slices.Concat(selectFamily, v4, v6, matchPorts(ports)))
}

// loadUDPPort returns instructions that drop events of other protocols than UDP, load the port, and
// jump over the next skip instructions.
func loadUDPPort(protoOffset, portOffset uint32, skip int) []bpf.Instruction {
	return []bpf.Instruction{
		bpf.LoadAbsolute{Off: protoOffset, Size: 1},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.IPPROTO_UDP, SkipTrue: 1},
		bpf.RetConstant{Val: filterDrop},
		bpf.LoadAbsolute{Off: portOffset, Size: 2},
		bpf.Jump{Skip: uint32(skip)},
	}
}

// matchPorts returns instructions that pass an event if the loaded port is one of ports. With more
// than maxFilterPorts, they pass every event.
func matchPorts(ports []uint16) []bpf.Instruction {
	var prog []bpf.Instruction
	if len(ports) <= maxFilterPorts {
		for i, port := range ports {
			// On a match, skip the remaining comparisons and the drop.
			prog = append(prog, bpf.JumpIf{Cond: bpf.JumpEqual, Val: uint32(port), SkipTrue: uint8(len(ports) - i)})
		}
		prog = append(prog, bpf.RetConstant{Val: filterDrop})
	}
	return append(prog, bpf.RetConstant{Val: filterPass})
}
