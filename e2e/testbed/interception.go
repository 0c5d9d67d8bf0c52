//go:build linux

package testbed

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/features"
	"github.com/cilium/ebpf/link"
	"github.com/cilium/ebpf/rlimit"
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// InterceptionAvailable checks what dnsguard needs to intercept queries, beyond what [Available]
// checks. Its error names the first item of docs/reference/requirements.md that the host lacks.
// It runs none of dnsguard's code, so a bug there cannot pass for a limit of the host.
func InterceptionAvailable() (err error) {
	ns, err := NewNamespace("probe")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, ns.Close()) }()

	for _, need := range []struct {
		name  string
		probe func() error
	}{
		{"Linux 5.14 or 5.10.199", probeVersion},
		{"eBPF for tc", probeEBPF},
		{"packet sockets", probePacketSocket},
		{"nftables with the inet family, conntrack zones and reject", probeNftables},
	} {
		if err := ns.Do(need.probe); err != nil {
			return fmt.Errorf("%s: %w", need.name, err)
		}
	}
	return nil
}

// probeVersion checks that a redirect keeps a packet's mark (commit ff70202b2d1a). It does not use
// uname(2), which reports 5.10.0 for every kernel of Debian 11.
func probeVersion() error {
	code, err := features.LinuxVersionCode()
	if err != nil {
		return err
	}
	version := func(major, minor, patch uint32) uint32 { return major<<16 | minor<<8 | patch }
	backported := code >= version(5, 10, 199) && code < version(5, 11, 0)
	if code < version(5, 14, 0) && !backported {
		return fmt.Errorf("this is %d.%d.%d", code>>16, byte(code>>8), byte(code))
	}
	return nil
}

// probeEBPF loads a program and attaches it to the loopback interface.
func probeEBPF() error {
	memlockErr := rlimit.RemoveMemlock() // needed only before Linux 5.11 (commit 97306be45fbe)
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Type: ebpf.SchedCLS,
		// Without CAP_PERFMON, the verifier does not let a program subtract pointers.
		Instructions: asm.Instructions{asm.Mov.Reg(asm.R0, asm.R1), asm.Sub.Reg(asm.R0, asm.R1), asm.Return()},
	})
	if errors.Is(err, fs.ErrPermission) { // the library's message blames RLIMIT_MEMLOCK
		return errors.New("not permitted: it needs the capabilities BPF and PERFMON, outside a user namespace")
	}
	if err != nil {
		return err
	}
	return errors.Join(memlockErr, attachToLoopback(program), program.Close())
}

// attachToLoopback uses tcx if the kernel has it, and otherwise a clsact filter.
func attachToLoopback(program *ebpf.Program) error {
	const loopback = 1 // its index in every namespace
	tcx, err := link.AttachTCX(link.TCXOptions{Program: program, Interface: loopback, Attach: ebpf.AttachTCXIngress})
	if err == nil {
		return tcx.Close()
	}

	qdisc := &netlink.Clsact{QdiscAttrs: netlink.QdiscAttrs{LinkIndex: loopback, Parent: netlink.HANDLE_CLSACT}}
	if err := netlink.QdiscAdd(qdisc); err != nil {
		return fmt.Errorf("add a clsact qdisc: %w", err)
	}
	attrs := netlink.FilterAttrs{LinkIndex: loopback, Parent: netlink.HANDLE_MIN_INGRESS, Protocol: unix.ETH_P_ALL}
	if err := netlink.FilterAdd(&netlink.BpfFilter{FilterAttrs: attrs, Fd: program.FD()}); err != nil {
		return fmt.Errorf("add a bpf filter: %w", err)
	}
	return nil
}

func probePacketSocket() error {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

// probeNftables adds a rule with the expressions that have a kernel option of their own.
func probeNftables() error {
	var conn nftables.Conn
	table := conn.AddTable(&nftables.Table{Name: "probe", Family: nftables.TableFamilyINet})
	chain := conn.AddChain(&nftables.Chain{Name: "probe", Table: table})
	conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
		&expr.Ct{Key: expr.CtKeyZONE, Register: unix.NFT_REG_1},
		&expr.Reject{Type: unix.NFT_REJECT_TCP_RST},
	}})
	return conn.Flush()
}
