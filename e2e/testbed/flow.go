//go:build linux

package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/ti-mo/conntrack"
	"golang.org/x/sys/unix"
)

// Flow is a UDP/53 conntrack entry.
type Flow struct {
	Client   netip.AddrPort // original source
	Frontend netip.AddrPort // original destination
	Endpoint netip.AddrPort // reply source, which is the DNAT target
	Timeout  time.Duration  // remaining lifetime
	Replied  bool           // an answer has been seen
	Assured  bool           // lives for nf_conntrack_udp_timeout_stream (120 s)
	Zone     uint16

	// The tuples identify the entry for deletion.
	original, reply conntrack.Tuple
}

// String formats the entry for logs.
func (f Flow) String() string {
	return fmt.Sprintf("%v -> %v, answered by %v, %v left", f.Client, f.Frontend, f.Endpoint, f.Timeout)
}

// Flows lists the namespace's tracked UDP flows whose original destination
// port is 53.
func (n *Namespace) Flows() ([]Flow, error) {
	var flows []Flow
	err := n.conntrack(func(c *conntrack.Conn) error {
		entries, err := c.Dump(nil)
		if err != nil {
			return fmt.Errorf("list flows in %s: %w", n, err)
		}
		for _, e := range entries {
			if orig := e.TupleOrig.Proto; orig.Protocol != unix.IPPROTO_UDP || orig.DestinationPort != dnsPort {
				continue
			}
			flows = append(flows, Flow{
				Client:   netip.AddrPortFrom(e.TupleOrig.IP.SourceAddress, e.TupleOrig.Proto.SourcePort),
				Frontend: netip.AddrPortFrom(e.TupleOrig.IP.DestinationAddress, e.TupleOrig.Proto.DestinationPort),
				Endpoint: netip.AddrPortFrom(e.TupleReply.IP.SourceAddress, e.TupleReply.Proto.SourcePort),
				Timeout:  time.Duration(e.Timeout) * time.Second,
				Replied:  e.Status.SeenReply(),
				Assured:  e.Status.Assured(),
				Zone:     e.Zone,
				original: e.TupleOrig,
				reply:    e.TupleReply,
			})
		}
		return nil
	})
	return flows, err
}

// FlowOf returns the flow with the given original source and destination.
func (n *Namespace) FlowOf(client, frontend netip.AddrPort) (Flow, bool, error) {
	flows, err := n.Flows()
	for _, f := range flows {
		if f.Client == client && f.Frontend == frontend {
			return f, true, nil
		}
	}
	return Flow{}, false, err
}

// DeleteFlow deletes a conntrack entry, so that the client's next packet traverses the
// NAT rules again.
func (n *Namespace) DeleteFlow(f Flow) error {
	return n.conntrack(func(c *conntrack.Conn) error {
		if err := c.Delete(conntrack.Flow{TupleOrig: f.original, TupleReply: f.reply, Zone: f.Zone}); err != nil {
			return fmt.Errorf("delete flow %v in %s: %w", f, n, err)
		}
		return nil
	})
}

// AwaitDeletion waits until all of the flows are gone, and returns when it saw that. It
// polls single entries, so it neither dumps the table nor enables conntrack events.
func (n *Namespace) AwaitDeletion(ctx context.Context, flows ...Flow) (deleted time.Time, err error) {
	// time.Sleep would round this up to a millisecond.
	interval := unix.NsecToTimespec(int64(250 * time.Microsecond))
	err = n.conntrack(func(c *conntrack.Conn) error {
		for len(flows) > 0 {
			f := flows[0]
			// An empty update tests for existence. Get (v0.6.0) can block forever if the entry
			// exists.
			err := c.Update(conntrack.Flow{TupleOrig: f.original, TupleReply: f.reply, Zone: f.Zone})
			if errors.Is(err, unix.ENOENT) {
				flows = flows[1:]
				continue
			}
			if err := errors.Join(err, ctx.Err()); err != nil {
				return fmt.Errorf("await the deletion of flow %v in %s: %w", f, n, err)
			}
			_ = unix.Nanosleep(&interval, nil) // a signal only shortens it
		}
		deleted = time.Now()
		return nil
	})
	return deleted, err
}

// conntrack runs f with a ctnetlink connection of the namespace.
func (n *Namespace) conntrack(f func(*conntrack.Conn) error) error {
	return n.Do(func() error {
		c, err := conntrack.Dial(nil)
		if err != nil {
			return fmt.Errorf("connect to conntrack in %s: %w", n, err)
		}
		defer func() { _ = c.Close() }()
		return f(c)
	})
}

// HasConntrackListener reports whether a process in the namespace subscribes to the events for new
// flows.
func (n *Namespace) HasConntrackListener() (bool, error) {
	var sockets []byte
	err := n.Do(func() (err error) {
		sockets, err = os.ReadFile("/proc/thread-self/net/netlink")
		return err
	})
	if err != nil {
		return false, fmt.Errorf("list the netlink sockets of %s: %w", n, err)
	}
	for line := range strings.Lines(string(sockets)) {
		var address string
		var family, port, groups uint32
		_, err := fmt.Sscanf(line, "%s %d %d %x", &address, &family, &port, &groups) // fails for the heading
		if err == nil && family == unix.NETLINK_NETFILTER && groups&(1<<(unix.NFNLGRP_CONNTRACK_NEW-1)) != 0 {
			return true, nil
		}
	}
	return false, nil
}
