//go:build linux

package testbed

import (
	"errors"
	"fmt"
	"net/netip"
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
