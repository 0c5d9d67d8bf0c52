//go:build linux

package ctnetlink

import (
	"github.com/mdlayher/netlink"
	"github.com/ti-mo/netfilter"
)

const ctGet netfilter.MessageType = 1 // IPCTNL_MSG_CT_GET

// Attributes of ctnetlink, of enum ctattr_type, ctattr_tuple, ctattr_ip,
// ctattr_l4proto and ctattr_tstamp.
const (
	ctaTupleOrig  = 1  // CTA_TUPLE_ORIG
	ctaTupleReply = 2  // CTA_TUPLE_REPLY
	ctaStatus     = 3  // CTA_STATUS
	ctaTimeout    = 7  // CTA_TIMEOUT
	ctaZone       = 18 // CTA_ZONE
	ctaTimestamp  = 20 // CTA_TIMESTAMP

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
)

// request builds a ctnetlink request.
func request(
	typ netfilter.MessageType, family netfilter.ProtoFamily, flags netlink.HeaderFlags, attrs []netfilter.Attribute,
) (netlink.Message, error) {
	return netfilter.MarshalNetlink(netfilter.Header{
		SubsystemID: netfilter.NFSubsysCTNetlink,
		MessageType: typ,
		Family:      family,
		Flags:       netlink.Request | flags,
	}, attrs)
}
