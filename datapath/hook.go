package datapath

import (
	"errors"
	"fmt"
	"math"
	"net"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// tcx is a program on a link since Linux 6.6. It ends with this process, however that ends.
type tcx struct{ link.Link }

func (tcx) check() error { return nil }

// hasTCX reports whether the kernel has tcx.
func hasTCX(program *ebpf.Program) bool {
	_, err := link.AttachTCX(link.TCXOptions{Program: program, Interface: math.MaxInt32, Attach: ebpf.AttachTCXIngress})
	return !errors.Is(err, ebpf.ErrNotSupported) // but: no such link
}

// attachTCX attaches a program. Of a pod's packets the tap is the first to see; of those for the pod it sees what all others have let pass.
func attachTCX(program *ebpf.Program, index int, egress bool) (hook, error) {
	o := link.TCXOptions{Program: program, Interface: index, Attach: ebpf.AttachTCXIngress, Anchor: link.Head()}
	if egress {
		o.Attach, o.Anchor = ebpf.AttachTCXEgress, link.Tail()
	}
	l, err := link.AttachTCX(o)
	if err != nil {
		return nil, err
	}
	return tcx{l}, nil
}

// Before tcx a program is a filter of the link's clsact qdisc, which outlives its process. A filter's
// handle tells its owner: each process has two, so that it can add a filter again before it takes the
// old one away. 1 is never among them: Cilium and the AWS network policy agent use it.
const firstHandle = 0x53350000

// owner is a process's right to its handles: an abstract socket, which the kernel closes with the
// process. It works across PID namespaces, but not across network namespaces, as do links.
type owner struct {
	net.Listener
	number uint32
}

func newOwner() (*owner, error) {
	var err error
	for n := range uint32(64) {
		var l net.Listener
		if l, err = claim(n); err == nil {
			return &owner{l, n}, nil
		}
	}
	return nil, fmt.Errorf("too many dnsguards on this node: %w", err)
}

func claim(n uint32) (net.Listener, error) {
	return net.Listen("unix", fmt.Sprintf("@dnsguard-tap-%d", n)) //nolint:noctx // nothing to wait for
}

// ours reports whether a filter is a dnsguard's, and whose.
func ours(f netlink.Filter) (number uint32, ok bool) {
	b, ok := f.(*netlink.BpfFilter)
	return (f.Attrs().Handle - firstHandle) / 2, ok && strings.HasPrefix(b.Name, "tap_") && f.Attrs().Handle >= firstHandle
}

// filter is a program on a link before Linux 6.6.
type filter struct {
	*netlink.BpfFilter
	owner *owner
}

// attachFilter adds the program to the filters of priority 1, where those of others are. The last that
// came is the first to see a packet, and one that says TC_ACT_OK ends the walk.
func attachFilter(program *ebpf.Program, index int, egress bool, o *owner) (hook, error) {
	f := filter{owner: o, BpfFilter: &netlink.BpfFilter{Fd: program.FD(), Name: "tap_ingress", DirectAction: true, FilterAttrs: netlink.FilterAttrs{
		LinkIndex: index, Parent: netlink.HANDLE_MIN_INGRESS, Handle: firstHandle + 2*o.number, Protocol: unix.ETH_P_ALL, Priority: 1,
	}}}
	if egress {
		f.Name, f.Parent = "tap_egress", netlink.HANDLE_MIN_EGRESS
	}
	if err := errors.Join(f.addQdisc(), f.checkQdisc()); err != nil {
		return nil, err
	}
	all, err := f.list()
	if err != nil {
		return nil, err
	}
	if err := deleteDead(all, o); err != nil {
		return nil, err
	}
	return f, f.add()
}

// deleteDead deletes the filters that killed processes have left. The number of one of them may be
// ours now.
func deleteDead(filters []netlink.Filter, own *owner) error {
	for _, f := range filters {
		number, ok := ours(f)
		if !ok {
			continue
		}
		if own == nil || own.number != number {
			l, err := claim(number)
			if err != nil {
				continue // its process lives
			}
			_ = l.Close()
		}
		if err := netlink.FilterDel(f); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("delete a dead dnsguard's filter: %w", err)
		}
	}
	return nil
}

// addQdisc adds the qdisc that filters need, if there is none or somebody has deleted it.
func (f filter) addQdisc() error {
	clsact := &netlink.GenericQdisc{QdiscType: "clsact", QdiscAttrs: netlink.QdiscAttrs{
		LinkIndex: f.LinkIndex, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT,
	}}
	if err := netlink.QdiscAdd(clsact); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("add a clsact qdisc: %w", err)
	}
	return nil
}

func (f filter) list() ([]netlink.Filter, error) {
	all, err := netlink.FilterList(&netlink.GenericLink{LinkAttrs: netlink.LinkAttrs{Index: f.LinkIndex}}, f.Parent)
	if err != nil {
		return nil, fmt.Errorf("list filters: %w", err)
	}
	return all, nil
}

// checkQdisc returns an error if the link has an ingress qdisc, which takes filters for egress and applies them
// to ingress.
func (f filter) checkQdisc() error {
	all, err := netlink.QdiscList(&netlink.GenericLink{LinkAttrs: netlink.LinkAttrs{Index: f.LinkIndex}})
	if err != nil {
		return fmt.Errorf("list qdiscs: %w", err)
	}
	for _, q := range all {
		if q.Type() == "ingress" {
			return errors.New("it has an ingress qdisc, as the CNI plugin bandwidth makes it; Linux 6.6 is needed beside that")
		}
	}
	return nil
}

func (f filter) add() error {
	if err := netlink.FilterAdd(f.BpfFilter); err != nil {
		return fmt.Errorf("add a filter: %w", err)
	}
	return nil
}

// check adds the filter again if somebody else's is in front of it, or has taken its place: Cilium
// deletes every filter of a link when it changes to tcx.
func (f filter) check() error {
	if err := f.addQdisc(); err != nil {
		return err
	}
	all, err := f.list()
	if err != nil {
		return err
	}
	first, there := true, false
	for _, other := range all {
		_, isOurs := ours(other)
		first = first && isOurs
		if other.Attrs().Handle == f.Handle {
			there = true
			break
		}
	}
	if there && first {
		return nil
	}
	old := *f.BpfFilter
	f.Handle ^= 1
	if err := f.add(); err != nil {
		return err
	}
	if err := netlink.FilterDel(&old); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("delete a filter: %w", err)
	}
	return nil
}

func (f filter) Close() error { return netlink.FilterDel(f.BpfFilter) }

// Cleanup removes the filters that killed processes have left on links, which do nothing. Only
// kernels before Linux 6.6 have such.
func Cleanup() error {
	links, err := netlink.LinkList()
	if err != nil {
		return fmt.Errorf("list links: %w", err)
	}
	for _, link := range links {
		for _, parent := range []uint32{netlink.HANDLE_MIN_INGRESS, netlink.HANDLE_MIN_EGRESS} {
			filters, err := netlink.FilterList(link, parent)
			if err != nil {
				continue // the link has no clsact qdisc, or is gone
			}
			if err := deleteDead(filters, nil); err != nil {
				return fmt.Errorf("link %s: %w", link.Attrs().Name, err)
			}
		}
	}
	return nil
}
