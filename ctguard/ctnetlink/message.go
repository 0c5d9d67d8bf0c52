//go:build linux

package ctnetlink

import (
	"encoding/binary"
	"net/netip"

	"github.com/mdlayher/netlink"
	"github.com/ti-mo/netfilter"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
)

// Message types of ctnetlink (enum cntl_msg_types).
const (
	ctGet    netfilter.MessageType = 1 // IPCTNL_MSG_CT_GET
	ctDelete netfilter.MessageType = 2 // IPCTNL_MSG_CT_DELETE
)

// Attributes of ctnetlink, of enum ctattr_type, ctattr_tuple, ctattr_ip,
// ctattr_l4proto and ctattr_filter.
const (
	ctaTupleOrig  = 1  // CTA_TUPLE_ORIG
	ctaTupleReply = 2  // CTA_TUPLE_REPLY
	ctaStatus     = 3  // CTA_STATUS
	ctaTimeout    = 7  // CTA_TIMEOUT
	ctaZone       = 18 // CTA_ZONE
	ctaTimestamp  = 20 // CTA_TIMESTAMP
	ctaFilter     = 25 // CTA_FILTER, Linux 5.8

	ctaTupleIP    = 1 // CTA_TUPLE_IP
	ctaTupleProto = 2 // CTA_TUPLE_PROTO
	ctaTupleZone  = 3 // CTA_TUPLE_ZONE

	ctaIPv4Src = 1 // CTA_IP_V4_SRC
	ctaIPv4Dst = 2 // CTA_IP_V4_DST
	ctaIPv6Src = 3 // CTA_IP_V6_SRC
	ctaIPv6Dst = 4 // CTA_IP_V6_DST

	ctaProtoNum     = 1 // CTA_PROTO_NUM
	ctaProtoSrcPort = 2 // CTA_PROTO_SRC_PORT
	ctaProtoDstPort = 3 // CTA_PROTO_DST_PORT

	ctaTimestampStart = 1 // CTA_TIMESTAMP_START

	ctaFilterOrigFlags = 1 // CTA_FILTER_ORIG_FLAGS
)

// Bits of CTA_FILTER_ORIG_FLAGS: the parts of the tuple that the kernel compares
// (CTA_FILTER_F_*, in the kernel's own header).
const (
	filterIPDst    = 1 << 1 // CTA_FILTER_F_CTA_IP_DST
	filterProtoNum = 1 << 3 // CTA_FILTER_F_CTA_PROTO_NUM
	filterDstPort  = 1 << 5 // CTA_FILTER_F_CTA_PROTO_DST_PORT
)

func attr(typ uint16, data []byte) netfilter.Attribute {
	return netfilter.Attribute{Type: typ, Data: data}
}

func nest(typ uint16, children ...netfilter.Attribute) netfilter.Attribute {
	return netfilter.Attribute{Type: typ, Nested: true, Children: children}
}

// tuple encodes a UDP tuple. It omits a zero address, port or zone.
func tuple(typ uint16, src, dst netip.AddrPort, zone uint16) netfilter.Attribute {
	var ips []netfilter.Attribute
	proto := []netfilter.Attribute{attr(ctaProtoNum, []byte{unix.IPPROTO_UDP})}
	add := func(end netip.AddrPort, v4Type, v6Type, portType uint16) {
		switch a := end.Addr(); {
		case a.Is4():
			ips = append(ips, attr(v4Type, a.AsSlice()))
		case a.IsValid():
			ips = append(ips, attr(v6Type, a.AsSlice()))
		}
		if end.Port() != 0 {
			proto = append(proto, attr(portType, netfilter.Uint16Bytes(end.Port())))
		}
	}
	add(src, ctaIPv4Src, ctaIPv6Src, ctaProtoSrcPort)
	add(dst, ctaIPv4Dst, ctaIPv6Dst, ctaProtoDstPort)
	t := nest(typ)
	if len(ips) > 0 {
		t.Children = append(t.Children, nest(ctaTupleIP, ips...))
	}
	t.Children = append(t.Children, nest(ctaTupleProto, proto...))
	if zone != 0 {
		t.Children = append(t.Children, attr(ctaTupleZone, netfilter.Uint16Bytes(zone)))
	}
	return t
}

func familyOf(a netip.Addr) netfilter.ProtoFamily {
	if a.Is4() {
		return netfilter.ProtoIPv4
	}
	return netfilter.ProtoIPv6
}

func request(typ netfilter.MessageType, family netfilter.ProtoFamily, flags netlink.HeaderFlags, attrs []netfilter.Attribute) (netlink.Message, error) {
	return netfilter.MarshalNetlink(netfilter.Header{
		SubsystemID: netfilter.NFSubsysCTNetlink,
		MessageType: typ,
		Family:      family,
		Flags:       netlink.Request | flags,
	}, attrs)
}

// dumpRequest builds a request for the UDP flows to a frontend (CTA_FILTER, Linux 5.8).
// IPv6 addresses are omitted because the kernel inverts their comparison (observed on
// Linux 6.18).
func dumpRequest(frontend netip.AddrPort) (netlink.Message, error) {
	dst, flags := netip.AddrPortFrom(netip.Addr{}, frontend.Port()), uint32(filterProtoNum|filterDstPort)
	if a := frontend.Addr(); a.Is4() && !a.IsUnspecified() {
		dst, flags = frontend, flags|filterIPDst
	}
	return request(ctGet, familyOf(frontend.Addr()), netlink.Dump, []netfilter.Attribute{
		tuple(ctaTupleOrig, netip.AddrPort{}, dst, 0),
		// Unlike other netfilter attributes, the flags are in host byte order.
		nest(ctaFilter, attr(ctaFilterOrigFlags, binary.NativeEndian.AppendUint32(nil, flags))),
	})
}

// deleteRequest builds a request to delete the entry with f's reply tuple.
func deleteRequest(f ctguard.Flow) (netlink.Message, error) {
	attrs := []netfilter.Attribute{tuple(ctaTupleReply, f.Reply.Src, f.Reply.Dst, f.Reply.Zone)}
	if f.Zone != 0 {
		attrs = append(attrs, attr(ctaZone, netfilter.Uint16Bytes(f.Zone)))
	}
	return request(ctDelete, familyOf(f.Reply.Src.Addr()), 0, attrs)
}
