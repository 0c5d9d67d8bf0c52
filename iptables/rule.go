package iptables

import (
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// rule is one rule: its parts as nft shows them, and the expressions that the
// kernel is sent. A test holds one against the other.
type rule struct {
	text  []string
	exprs []netlink.Attribute
}

// reg is the register that every value goes through.
const reg = unix.NFT_REG_1

// field is an address in the packet's header.
type field string

const (
	saddr field = "saddr"
	daddr field = "daddr"
)

// place returns what nft calls the field for a's family, and where it stands:
// RFC 791 section 3.1, RFC 8200 section 3.
func (f field) place(a netip.Addr) (text string, offset uint32) {
	text, offset = "ip ", 12
	if a.Is6() {
		text, offset = "ip6 ", 8
	}
	if f == daddr {
		offset += uint32(a.BitLen() / 8)
	}
	return text + string(f), offset
}

// port matches UDP or TCP packets to a port.
func port(proto byte, number uint16) rule {
	name := map[byte]string{unix.IPPROTO_UDP: "udp", unix.IPPROTO_TCP: "tcp"}[proto]
	return rule{}.add(fmt.Sprintf("%s dport %d", name, number),
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: reg}, equal([]byte{proto}),
		&expr.Payload{DestRegister: reg, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2}, equal(be16(number)))
}

// answerFrom matches packets from a port. The port costs less to look at than
// the flow, and lets most packets go.
func answerFrom(number uint16) rule {
	return rule{}.add(fmt.Sprintf("th sport %d", number),
		&expr.Payload{DestRegister: reg, Base: expr.PayloadBaseTransportHeader, Offset: 0, Len: 2}, equal(be16(number)))
}

// match matches packets from or to an address.
func match(f field, a netip.Addr) rule {
	family := byte(unix.NFPROTO_IPV4)
	if a.Is6() {
		family = unix.NFPROTO_IPV6
	}
	text, offset := f.place(a)
	return rule{}.add(text+" "+a.String(),
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: reg}, equal([]byte{family}),
		&expr.Payload{DestRegister: reg, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: uint32(a.BitLen() / 8)}, equal(a.AsSlice()))
}

// untracked matches packets that somebody has exempted from tracking.
func (r rule) untracked() rule {
	return r.add("ct state untracked",
		&expr.Ct{Key: expr.CtKeySTATE, Register: reg},
		&expr.Bitwise{SourceRegister: reg, DestRegister: reg, Len: 4, Mask: host32(expr.CtStateBitUNTRACKED), Xor: host32(0)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: reg, Data: host32(0)})
}

// elsewhere matches packets to addresses that no interface of this machine has.
func (r rule) elsewhere() rule {
	return r.add("fib daddr type != local",
		&expr.Fib{Register: reg, ResultADDRTYPE: true, FlagDADDR: true},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: reg, Data: host32(unix.RTN_LOCAL)})
}

// leaves matches packets that leave the node: not by the loopback device, whose
// index is 1 in every network namespace (LOOPBACK_IFINDEX).
func (r rule) leaves() rule {
	return r.add(`oif != "lo"`,
		&expr.Meta{Key: expr.MetaKeyOIF, Register: reg}, &expr.Cmp{Op: expr.CmpOpNeq, Register: reg, Data: host32(1)})
}

// inZone matches answers of flows whose queries are in a conntrack zone.
func (r rule) inZone(zone uint16) rule {
	const reply = 1 // IP_CT_DIR_REPLY
	return r.add("ct direction reply", &expr.Ct{Key: expr.CtKeyDIRECTION, Register: reg}, equal([]byte{reply})).
		add(fmt.Sprintf("ct original zone %d", zone)).raw("ct", zoneAttributes(unix.NFTA_CT_DREG)...).
		add("", equal(host16(zone)))
}

// setZone puts the queries of a new flow into a conntrack zone; its answers stay
// in zone 0, where they arrive. It tracks what was exempt from it.
func (r rule) setZone(zone uint16) rule {
	return r.add(fmt.Sprintf("ct original zone set %d", zone), &expr.Immediate{Register: reg, Data: host16(zone)}).
		raw("ct", zoneAttributes(unix.NFTA_CT_SREG)...)
}

func zoneAttributes(register uint16) []netlink.Attribute {
	const original = 0 // IP_CT_DIR_ORIGINAL
	return []netlink.Attribute{
		{Type: unix.NFTA_CT_KEY, Data: be32(unix.NFT_CT_ZONE)},
		{Type: unix.NFTA_CT_DIRECTION, Data: []byte{original}},
		{Type: register, Data: be32(reg)},
	}
}

// set writes an address into the header and corrects the checksums.
func (r rule) set(f field, a netip.Addr) rule {
	text, offset := f.place(a)
	kind, at := uint32(unix.NFT_PAYLOAD_CSUM_INET), uint32(10) // RFC 791 section 3.1
	if a.Is6() {
		kind, at = unix.NFT_PAYLOAD_CSUM_NONE, 0 // only the transport's
	}
	return r.add(text+" set "+a.String(), &expr.Immediate{Register: reg, Data: a.AsSlice()}).raw("payload",
		netlink.Attribute{Type: unix.NFTA_PAYLOAD_SREG, Data: be32(reg)},
		netlink.Attribute{Type: unix.NFTA_PAYLOAD_BASE, Data: be32(unix.NFT_PAYLOAD_NETWORK_HEADER)},
		netlink.Attribute{Type: unix.NFTA_PAYLOAD_OFFSET, Data: be32(offset)},
		netlink.Attribute{Type: unix.NFTA_PAYLOAD_LEN, Data: be32(uint32(a.BitLen() / 8))},
		netlink.Attribute{Type: unix.NFTA_PAYLOAD_CSUM_TYPE, Data: be32(kind)},
		netlink.Attribute{Type: unix.NFTA_PAYLOAD_CSUM_OFFSET, Data: be32(at)},
		netlink.Attribute{Type: unix.NFTA_PAYLOAD_CSUM_FLAGS, Data: be32(unix.NFT_PAYLOAD_L4CSUM_PSEUDOHDR)})
}

// setPriority gives packets a priority that have none.
func (r rule) setPriority(p uint32) rule {
	return r.add("meta priority none", &expr.Meta{Key: expr.MetaKeyPRIORITY, Register: reg}, equal(host32(0))).
		add(fmt.Sprintf("meta priority set %x:%x", p>>16, p&0xffff),
			&expr.Immediate{Register: reg, Data: host32(p)}, &expr.Meta{Key: expr.MetaKeyPRIORITY, Register: reg, SourceRegister: true})
}

// and appends the parts of another rule.
func (r rule) and(other rule) rule {
	return rule{text: append(r.text, other.text...), exprs: append(r.exprs, other.exprs...)}
}

func (r rule) masquerade() rule { return r.add("masquerade", &expr.Masq{}) }

func (r rule) jump(chain string) rule {
	return r.add("jump "+chain, &expr.Verdict{Kind: expr.VerdictJump, Chain: chain})
}

// add appends a part, encoded by package expr.
func (r rule) add(text string, exprs ...expr.Any) rule {
	if text != "" {
		r.text = append(r.text, text)
	}
	for _, e := range exprs {
		r = r.element(must(expr.Marshal(unix.NFPROTO_INET, e)))
	}
	return r
}

// raw appends an expression that package expr cannot encode: it drops the
// direction of a conntrack zone, and the checksum flags of an IPv6 header write.
func (r rule) raw(name string, attrs ...netlink.Attribute) rule {
	return r.element(attributes(netlink.Attribute{Type: unix.NFTA_EXPR_NAME, Data: cstring(name)}, nested(unix.NFTA_EXPR_DATA, attrs...)))
}

func (r rule) element(b []byte) rule {
	r.exprs = append(r.exprs, netlink.Attribute{Type: unix.NLA_F_NESTED | unix.NFTA_LIST_ELEM, Data: b})
	return r
}

// must is for encodings that fail only with attributes above 64 KiB; ours have
// some octets.
func must(b []byte, err error) []byte {
	if err != nil {
		panic(err)
	}
	return b
}

func attributes(attrs ...netlink.Attribute) []byte { return must(netlink.MarshalAttributes(attrs)) }

func nested(kind uint16, attrs ...netlink.Attribute) netlink.Attribute {
	return netlink.Attribute{Type: unix.NLA_F_NESTED | kind, Data: attributes(attrs...)}
}

func equal(value []byte) *expr.Cmp { return &expr.Cmp{Op: expr.CmpOpEq, Register: reg, Data: value} }

// Netlink attributes are big-endian; registers hold the kernel's own numbers in
// the machine's order.
func be16(v uint16) []byte   { return binary.BigEndian.AppendUint16(nil, v) }
func be32(v uint32) []byte   { return binary.BigEndian.AppendUint32(nil, v) }
func host16(v uint16) []byte { return binary.NativeEndian.AppendUint16(nil, v) }
func host32(v uint32) []byte { return binary.NativeEndian.AppendUint32(nil, v) }

func cstring(s string) []byte { return append([]byte(s), 0) }
