//go:build linux

package datapath

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// hook is a program attached to one direction of an interface.
type hook interface {
	// check returns an error if the program is no longer attached. That is also how a new
	// interface with the index of a removed one is recognized.
	check() error
	Close() error
}

// direction is a tc attachment point. What a pod sends passes the ingress of the node's end of its
// veth.
type direction uint8

const (
	tcEgress direction = iota
	tcIngress
)

var errDetached = errors.New("the program was detached")

// attachProgram attaches with tcx if the kernel has it, and otherwise as a clsact filter. The
// hooks of an interface must be closed in reverse order.
func (l *links) attachProgram(program *ebpf.Program, ifindex int, dir direction) (hook, error) {
	if l.clsact {
		return attachFilter(program, ifindex, dir)
	}
	// Run first in both directions. An earlier egress program that ends the chain would keep
	// injected frames from being redirected, and so lose every reinjected query.
	o := link.TCXOptions{Program: program, Interface: ifindex, Attach: ebpf.AttachTCXEgress, Anchor: link.Head()}
	if dir == tcIngress {
		o.Attach = ebpf.AttachTCXIngress
	}
	attached, err := link.AttachTCX(o)
	if err != nil {
		return nil, err
	}
	return tcx{attached}, nil
}

// tcx is a hook that the kernel detaches when the process exits. It needs Linux 6.6, commit
// e420bed02507 ("bpf: Add fd-based tcx multi-prog infra with link support").
type tcx struct{ link.Link }

func hasTCX(program *ebpf.Program) bool {
	return !errors.Is(attachNowhere(program), ebpf.ErrNotSupported)
}

// attachNowhere attaches with tcx to an interface that does not exist. ENODEV shows that it would
// work.
func attachNowhere(program *ebpf.Program) error {
	_, err := link.AttachTCX(link.TCXOptions{Program: program, Interface: math.MaxInt32, Attach: ebpf.AttachTCXIngress})
	return err
}

func (t tcx) check() error {
	info, err := t.Info()
	if err == nil && info.TCX().Ifindex == 0 {
		return errDetached
	}
	return err
}

const (
	filterName = "dnsguard"
	// Filters alternate between this handle and the next, so that one can be moved without a gap.
	// Cilium and the AWS network policy agent use handle 1.
	filterHandle = 0x53350000
)

// filter is a hook on kernels without tcx. It outlives a killed process.
type filter struct {
	netlink.BpfFilter
	ownsQdisc bool
}

func isOurs(f netlink.Filter) bool {
	b, ok := f.(*netlink.BpfFilter)
	return ok && b.Name == filterName && b.Handle&^1 == filterHandle
}

// attachFilter adds a filter with priority 1, which other agents also use. Within a priority the
// newest filter runs first.
func attachFilter(program *ebpf.Program, ifindex int, dir direction) (hook, error) {
	f := &filter{BpfFilter: netlink.BpfFilter{
		FilterAttrs: netlink.FilterAttrs{
			LinkIndex: ifindex,
			Parent:    netlink.HANDLE_MIN_EGRESS,
			Handle:    filterHandle,
			Protocol:  unix.ETH_P_ALL,
			Priority:  1,
		},
		Fd:           program.FD(),
		Name:         filterName,
		DirectAction: true,
	}}
	if dir == tcIngress {
		f.Parent = netlink.HANDLE_MIN_INGRESS
	}

	created, err := ensureClsact(ifindex)
	if err != nil {
		return nil, err
	}
	// If a killed process left filters behind, take over its qdisc too.
	inherited, err := deleteOurFilters(ifindex, f.Parent)
	f.ownsQdisc = created || inherited
	if err == nil {
		err = netlink.FilterAdd(&f.BpfFilter)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("add a tc filter: %w", err), f.Close())
	}
	return f, nil
}

// check also moves the filter back to the front, because a filter that returns TC_ACT_OK hides
// packets from those behind it.
func (f *filter) check() error {
	all, err := netlink.FilterList(device(f.LinkIndex), f.Parent)
	if err != nil {
		return fmt.Errorf("list tc filters: %w", err)
	}
	switch slices.IndexFunc(all, isOurs) {
	case -1:
		return errDetached
	case 0:
		return nil
	}
	old := f.BpfFilter
	f.Handle ^= 1
	return errors.Join(netlink.FilterAdd(&f.BpfFilter), netlink.FilterDel(&old))
}

func (f *filter) Close() error {
	if _, err := deleteOurFilters(f.LinkIndex, f.Parent); err != nil || !f.ownsQdisc {
		return err
	}
	return deleteUnusedClsact(f.LinkIndex)
}

func device(ifindex int) netlink.Link {
	return &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: ifindex}}
}

func clsact(ifindex int) netlink.Qdisc {
	return &netlink.GenericQdisc{QdiscType: "clsact", QdiscAttrs: netlink.QdiscAttrs{
		LinkIndex: ifindex,
		Handle:    netlink.MakeHandle(0xffff, 0),
		Parent:    netlink.HANDLE_CLSACT,
	}}
}

// ensureClsact adds a clsact qdisc unless the interface has one.
func ensureClsact(ifindex int) (created bool, err error) {
	err = netlink.QdiscAdd(clsact(ifindex))
	if err == nil {
		return true, nil
	}
	if errors.Is(err, unix.EEXIST) {
		// An ingress qdisc has the same handle, and would run our egress filter on ingress. This
		// empty change fails if the kinds differ, and is much cheaper than dumping all qdiscs.
		err = netlink.QdiscChange(clsact(ifindex))
		if errors.Is(err, unix.EINVAL) {
			return false, errors.New("it has an ingress qdisc, probably for a bandwidth limit; " +
				"intercepting such pods needs Linux 6.6")
		}
	}
	if err != nil {
		return false, fmt.Errorf("add a clsact qdisc: %w", err)
	}
	return false, nil
}

// deleteUnusedClsact deletes the clsact qdisc unless it has filters. Left behind, it would keep
// the CNI plugin from enforcing a bandwidth limit later.
func deleteUnusedClsact(ifindex int) error {
	for _, parent := range []uint32{netlink.HANDLE_MIN_INGRESS, netlink.HANDLE_MIN_EGRESS} {
		if all, err := netlink.FilterList(device(ifindex), parent); err != nil || len(all) > 0 {
			return err
		}
	}
	// EINVAL means that a qdisc of another kind has replaced it.
	if err := netlink.QdiscDel(clsact(ifindex)); err != nil && !isGone(err) && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("delete the clsact qdisc: %w", err)
	}
	return nil
}

func deleteOurFilters(ifindex int, parent uint32) (found bool, err error) {
	all, err := netlink.FilterList(device(ifindex), parent)
	if err != nil {
		return false, fmt.Errorf("list tc filters: %w", err)
	}
	for _, f := range all {
		if !isOurs(f) {
			continue
		}
		found = true
		if err := netlink.FilterDel(f); err != nil && !isGone(err) {
			return true, fmt.Errorf("delete a tc filter: %w", err)
		}
	}
	return found, nil
}

func isGone(err error) bool { return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENODEV) }

// removeLeftovers removes a killed process's filters and qdisc from an interface.
func removeLeftovers(ifindex int) error {
	ingress, ingressErr := deleteOurFilters(ifindex, netlink.HANDLE_MIN_INGRESS)
	egress, egressErr := deleteOurFilters(ifindex, netlink.HANDLE_MIN_EGRESS)
	if err := errors.Join(ingressErr, egressErr); err != nil {
		return err
	}
	if !ingress && !egress {
		return nil
	}
	return deleteUnusedClsact(ifindex)
}

// Cleanup removes the tc filters and qdiscs that a killed process leaves on a kernel without tcx.
// No Datapath may be serving the node.
func Cleanup() error {
	all, err := listInterfaces()
	if err != nil {
		return err
	}
	for _, iface := range all {
		if err := removeLeftovers(iface.Attrs().Index); err != nil {
			return fmt.Errorf("clean up %s: %w", iface.Attrs().Name, err)
		}
	}
	return nil
}
