//go:build linux

package testbed

import (
	"fmt"
	"net/netip"

	"github.com/mdlayher/netlink"
	"github.com/ti-mo/conntrack"
	"github.com/ti-mo/netfilter"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// fillBatch is the number of entries per system call. Their errors fit in the receive buffer.
const fillBatch = 100

// FillConntrack adds count entries to the namespace's conntrack table, alternating
// between IPv4 and IPv6. They are assured UDP flows that last an hour, between
// addresses that no test uses. Every call adds new entries.
//
// All namespaces share the kernel's hash table, so a large fill slows down the dumps of
// other tests. It fails beyond the host's net.netfilter.nf_conntrack_max.
func (n *Namespace) FillConntrack(count int) error {
	return n.Do(func() error {
		c, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
		if err != nil {
			return fmt.Errorf("connect to conntrack in %s: %w", n, err)
		}
		defer func() { _ = c.Close() }()
		for done := 0; done < count; done += fillBatch {
			if err := n.createFillers(c, min(fillBatch, count-done)); err != nil {
				return fmt.Errorf("fill conntrack in %s, after %d of %d entries: %w", n, done, count, err)
			}
		}
		return nil
	})
}

// createFillers creates entries in one batch, which package conntrack cannot do.
func (n *Namespace) createFillers(c *netlink.Conn, count int) (err error) {
	batch := make([]netlink.Message, count)
	for i := range batch {
		batch[i], err = fillerRequest(n.fillerFlows.Add(1))
		if err != nil {
			return err
		}
	}
	batch[count-1].Header.Flags |= netlink.Acknowledge // any error arrives before it
	if _, err := c.SendMessages(batch); err != nil {
		return err
	}
	_, err = c.Receive()
	return err
}

// fillerRequest returns a request that creates a distinct entry for each serial number.
func fillerRequest(serial uint32) (netlink.Message, error) {
	const (
		firstPort      = 1024 // above DNS
		portCount      = 60000
		timeoutSeconds = 3600
		status         = conntrack.StatusConfirmed | conntrack.StatusSeenReply | conntrack.StatusAssured
	)
	header := netfilter.Header{
		SubsystemID: netfilter.NFSubsysCTNetlink,
		MessageType: nl.IPCTNL_MSG_CT_NEW,
		Family:      netfilter.ProtoIPv4,
		Flags:       netlink.Request | netlink.Create | netlink.Excl,
	}
	// These ranges are reserved for benchmarks (RFC 2544, RFC 5180).
	addr := netip.MustParseAddr("198.19.255.1")
	if serial%2 == 0 {
		addr = netip.MustParseAddr("2001:2::1")
		header.Family = netfilter.ProtoIPv6
	}
	client := netip.AddrPortFrom(addr, uint16(firstPort+serial%portCount))
	server := netip.AddrPortFrom(addr.Next(), uint16(firstPort+serial/portCount))
	return netfilter.MarshalNetlink(header, []netfilter.Attribute{
		{Type: nl.CTA_TUPLE_ORIG, Nested: true, Children: udpTuple(client, server)},
		{Type: nl.CTA_TUPLE_REPLY, Nested: true, Children: udpTuple(server, client)},
		{Type: nl.CTA_TIMEOUT, Data: netfilter.Uint32Bytes(timeoutSeconds)},
		{Type: nl.CTA_STATUS, Data: netfilter.Uint32Bytes(uint32(status))},
	})
}

func udpTuple(from, to netip.AddrPort) []netfilter.Attribute {
	source := netfilter.Attribute{Type: nl.CTA_IP_V4_SRC, Data: from.Addr().AsSlice()}
	destination := netfilter.Attribute{Type: nl.CTA_IP_V4_DST, Data: to.Addr().AsSlice()}
	if from.Addr().Is6() {
		source.Type = nl.CTA_IP_V6_SRC
		destination.Type = nl.CTA_IP_V6_DST
	}
	return []netfilter.Attribute{
		{Type: nl.CTA_TUPLE_IP, Nested: true, Children: []netfilter.Attribute{source, destination}},
		{Type: nl.CTA_TUPLE_PROTO, Nested: true, Children: []netfilter.Attribute{
			{Type: nl.CTA_PROTO_NUM, Data: []byte{unix.IPPROTO_UDP}},
			{Type: nl.CTA_PROTO_SRC_PORT, Data: netfilter.Uint16Bytes(from.Port())},
			{Type: nl.CTA_PROTO_DST_PORT, Data: netfilter.Uint16Bytes(to.Port())},
		}},
	}
}
