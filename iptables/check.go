//go:build linux

package iptables

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/dnsguard/dnsguard/internal/util/probe"
)

// ErrNoPath means that kube-dns responds at its ClusterIP but not through the
// fail-open table.
var ErrNoPath = errors.New("has no path to kube-dns")

// CheckFailOpen tests that the link-local addresses lead to kube-dns. They do not if
// the ClusterIP is translated outside netfilter, and the error then wraps [ErrNoPath].
// Any other error means that kube-dns is unreachable, so the test is inconclusive.
func (c Config) CheckFailOpen(ctx context.Context) error {
	ping := func(a netip.Addr) error {
		return probe.Ping(ctx, &net.Dialer{Control: Exempt}, "udp", netip.AddrPortFrom(a, dnsPort))
	}
	for _, a := range c.Addresses {
		ip, ok := inFamily(c.ClusterIPs, a)
		if !ok || ping(a) == nil {
			continue
		}
		if err := ping(ip); err != nil {
			return err
		}
		if ping(a) != nil { // kube-dns may have come up in between
			return fmt.Errorf("%v %w, although %v responds: if Cilium or another plugin replaces kube-proxy, "+
				"use %[3]v as the pods' nameserver", a, ErrNoPath, ip)
		}
	}
	return nil
}

// CheckRedirect tests the path from a host-network client to the listener and back,
// over UDP and TCP. The server must be in Listener.Servers but need not be in
// Listener.Host, so the path can be tested before clients depend on it.
func CheckRedirect(ctx context.Context, server netip.Addr) error {
	for _, network := range []string{"udp", "tcp"} {
		if err := probe.Ping(ctx, dialerWith(priorityCheck), network, netip.AddrPortFrom(server, dnsPort)); err != nil {
			return err
		}
	}
	return nil
}
