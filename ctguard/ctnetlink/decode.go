//go:build linux

package ctnetlink

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
)

// Bits of CTA_STATUS (enum ip_conntrack_status).
const (
	statusSeenReply = 1 << 1 // IPS_SEEN_REPLY
	statusAssured   = 1 << 2 // IPS_ASSURED
	// IPS_OFFLOAD (Linux 4.16, commit 90964016e5d3) and IPS_HW_OFFLOAD (5.7, commit 74f99482eae0)
	statusOffload = 1<<14 | 1<<15
)

// nfgenmsgLen is the size of struct nfgenmsg, which lies between the netlink header and the
// attributes.
const nfgenmsgLen = 4

// attributes is an iterator over netlink attributes.
type attributes struct {
	rest []byte
	bad  bool // an attribute had an invalid length
}

// next returns the next attribute's type, without flags, and its payload.
func (a *attributes) next() (typ uint16, data []byte, ok bool) {
	if len(a.rest) == 0 {
		return 0, nil, false
	}
	n := 0
	if len(a.rest) >= unix.SizeofNlAttr {
		n = int(binary.NativeEndian.Uint16(a.rest))
	}
	if n < unix.SizeofNlAttr || n > len(a.rest) {
		a.rest = nil
		a.bad = true
		return 0, nil, false
	}

	const typeMask = ^uint16(unix.NLA_F_NESTED | unix.NLA_F_NET_BYTEORDER)
	typ = binary.NativeEndian.Uint16(a.rest[2:]) & typeMask
	data = a.rest[unix.SizeofNlAttr:n]
	aligned := (n + unix.NLA_ALIGNTO - 1) &^ (unix.NLA_ALIGNTO - 1)
	a.rest = a.rest[min(aligned, len(a.rest)):]
	return typ, data, true
}

// bigEndian decodes an unsigned integer of up to 8 bytes.
func bigEndian(b []byte) (n uint64) {
	for _, c := range b[:min(len(b), 8)] {
		n = n<<8 | uint64(c)
	}
	return n
}

// decode parses an event or a dump entry and skips unknown attributes. It does not
// allocate, because a busy node has tens of thousands of DNS flows.
func decode(h netlink.Header, data []byte) (ctguard.Flow, error) {
	const entryType = unix.NFNL_SUBSYS_CTNETLINK << 8 // with IPCTNL_MSG_CT_NEW, which is 0
	if h.Type != entryType || len(data) < nfgenmsgLen {
		return ctguard.Flow{}, fmt.Errorf("message of type %#x with %d bytes is not a conntrack entry",
			uint16(h.Type), len(data))
	}

	var f ctguard.Flow
	var hasTimeout, offloaded bool
	attrs := attributes{rest: data[nfgenmsgLen:]}
	for typ, b, ok := attrs.next(); ok; typ, b, ok = attrs.next() {
		switch typ {
		case ctaTupleOrig:
			f.Orig, f.Proto = attrs.tuple(b)
		case ctaTupleReply:
			f.Reply, _ = attrs.tuple(b)
		case ctaStatus:
			status := bigEndian(b)
			f.SeenReply = status&statusSeenReply != 0
			f.Assured = status&statusAssured != 0
			offloaded = status&statusOffload != 0
		case ctaTimeout:
			f.Remaining = time.Duration(bigEndian(b)) * time.Second
			hasTimeout = true
		case ctaZone:
			f.Zone = uint16(bigEndian(b))
		case ctaTimestamp:
			if ns := bigEndian(attrs.child(b, ctaTimestampStart)); ns != 0 {
				f.Start = time.Unix(0, int64(ns))
			}
		}
	}

	if attrs.bad || !complete(f.Orig) || !complete(f.Reply) {
		return ctguard.Flow{}, fmt.Errorf("conntrack entry with an incomplete tuple: %w", unix.EBADMSG)
	}
	f.Offloaded = offloaded || !hasTimeout // ctnetlink_dump_info omits the timeout of offloaded entries
	return f, nil
}

func complete(t ctguard.Tuple) bool { return t.Src.IsValid() && t.Dst.IsValid() }

// tuple decodes b, the payload of one of a's attributes, as a tuple. Invalid lengths in b set
// a.bad.
func (a *attributes) tuple(b []byte) (t ctguard.Tuple, proto uint8) {
	var src, dst netip.Addr
	var sport, dport uint16
	attrs := attributes{rest: b}
	for typ, b, ok := attrs.next(); ok; typ, b, ok = attrs.next() {
		inner := attributes{rest: b}
		switch typ {
		case ctaTupleIP:
			for typ, b, ok := inner.next(); ok; typ, b, ok = inner.next() {
				switch typ {
				case ctaIPv4Src, ctaIPv6Src:
					src, _ = netip.AddrFromSlice(b)
				case ctaIPv4Dst, ctaIPv6Dst:
					dst, _ = netip.AddrFromSlice(b)
				}
			}
		case ctaTupleProto:
			for typ, b, ok := inner.next(); ok; typ, b, ok = inner.next() {
				switch typ {
				case ctaProtoNum:
					proto = uint8(bigEndian(b))
				case ctaProtoSrcPort:
					sport = uint16(bigEndian(b))
				case ctaProtoDstPort:
					dport = uint16(bigEndian(b))
				}
			}
		case ctaTupleZone:
			t.Zone = uint16(bigEndian(b))
		}
		a.bad = a.bad || inner.bad
	}
	a.bad = a.bad || attrs.bad

	t.Src = netip.AddrPortFrom(src, sport)
	t.Dst = netip.AddrPortFrom(dst, dport)
	return t, proto
}

// child returns the payload of the attribute of type want that is nested in b, or nil. Invalid
// lengths in b set a.bad.
func (a *attributes) child(b []byte, want uint16) (found []byte) {
	attrs := attributes{rest: b}
	for typ, b, ok := attrs.next(); ok; typ, b, ok = attrs.next() {
		if typ == want {
			found = b
		}
	}
	a.bad = a.bad || attrs.bad
	return found
}
