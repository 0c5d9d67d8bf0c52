//go:build linux

package testbed

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/features"
	"github.com/cilium/ebpf/rlimit"
)

// ErrUnavailable means that this host cannot run a testbed.
var ErrUnavailable = errors.New("cannot create a testbed on this host " +
	"(it needs root and a kernel with network namespaces, veth, nftables nat and conntrack)")

// Available creates a minimal testbed. If that fails, it returns an error that wraps
// ErrUnavailable and the cause.
func Available() error {
	if err := probe(); err != nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	return nil
}

// CanLoadEBPF reports whether this process may load programs like the datapath's, which it cannot
// in a user namespace.
func CanLoadEBPF() bool {
	_ = rlimit.RemoveMemlock() // needed only before Linux 5.11 (commit 97306be45fbe)
	return features.HaveProgramType(ebpf.SchedCLS) == nil && features.HaveMapType(ebpf.RingBuf) == nil
}

func probe() (err error) {
	tb, err := New()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, tb.Close()) }()
	if err := tb.DNS.SetEndpoints(netip.AddrPortFrom(tb.Node.IP4, dnsPort)); err != nil {
		return err
	}
	_, err = tb.Node.Flows()
	return err
}
