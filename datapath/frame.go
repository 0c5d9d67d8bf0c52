//go:build linux

package datapath

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// Header lengths in bytes.
const (
	ethLen       = 14
	ip4Len       = 20
	ip6Len       = 40
	fragmentLen  = 8
	udpLen       = 8
	tcpLen       = 20
	dnsHeaderLen = 12
)

// Offsets in a frame (RFC 894, RFC 791, RFC 8200).
const (
	ethSource = 6
	ethType   = 12

	ip4TotalLength = ethLen + 2
	ip4ID          = ethLen + 4
	ip4Fragment    = ethLen + 6
	ip4Protocol    = ethLen + 9
	ip4Checksum    = ethLen + 10
	ip4Source      = ethLen + 12

	ip6PayloadLength = ethLen + 4
	ip6NextHeader    = ethLen + 6
	ip6Source        = ethLen + 8
)

// Offsets in a transport header (RFC 768, RFC 9293).
const (
	l4DestPort     = 2
	udpLengthField = 4
	udpChecksum    = 6
	tcpChecksum    = 16
)

const (
	dnsPort         = 53
	maxPayload      = 65535 - ip4Len - udpLen
	typeAndClassLen = 4 // the bytes after the name in a question
)

// frame is an Ethernet frame with UDP or TCP. The programs only deliver frames without IP options
// or extension headers, that include the ports, and whose UDP length covers a DNS header.
type frame []byte

// endpoint is the source or the destination of a frame.
type endpoint struct {
	mac  [6]byte
	addr netip.Addr
	port uint16
}

func (f frame) is4() bool { return f.get16(ethType) == unix.ETH_P_IP }

func (f frame) get16(offset int) int { return int(binary.BigEndian.Uint16(f[offset:])) }

func (f frame) put16(offset, v int) { binary.BigEndian.PutUint16(f[offset:], uint16(v)) }

// l4 returns the offset of the transport header.
func (f frame) l4() int {
	if f.is4() {
		return ethLen + ip4Len
	}
	return ethLen + ip6Len
}

// addresses returns the source address followed by the destination address.
func (f frame) addresses() []byte {
	if f.is4() {
		return f[ip4Source : ethLen+ip4Len]
	}
	return f[ip6Source : ethLen+ip6Len]
}

func (f frame) endpoints() (src, dst endpoint) {
	dst.mac = [6]byte(f)
	src.mac = [6]byte(f[ethSource:])

	addrs := f.addresses()
	src.addr, _ = netip.AddrFromSlice(addrs[:len(addrs)/2])
	dst.addr, _ = netip.AddrFromSlice(addrs[len(addrs)/2:])

	ports := f[f.l4():]
	src.port = binary.BigEndian.Uint16(ports)
	dst.port = binary.BigEndian.Uint16(ports[l4DestPort:])
	return src, dst
}

// payload returns as much of the UDP payload as the frame contains.
func (f frame) payload() []byte {
	udp := f.l4()
	end := min(udp+f.get16(udp+udpLengthField), len(f))
	return slices.Clip(f[udp+udpLen : end])
}

// udpFrame builds a frame, reusing the memory of buf. payload has at most maxPayload bytes.
func udpFrame(buf []byte, src, dst endpoint, payload []byte) frame {
	const hopLimit = 64
	f := frame(buf[:0])
	f = append(f, dst.mac[:]...)
	f = append(f, src.mac[:]...)

	if src.addr.Is4() {
		const dontFragment = 0x40
		f = binary.BigEndian.AppendUint16(f, unix.ETH_P_IP)
		f = append(f,
			0x45, 0, 0, 0, // version and header length, TOS, total length
			0, 0, dontFragment, 0, // ID, flags and fragment offset
			hopLimit, unix.IPPROTO_UDP, 0, 0, // TTL, protocol, checksum
		)
	} else {
		f = binary.BigEndian.AppendUint16(f, unix.ETH_P_IPV6)
		f = append(f,
			0x60, 0, 0, 0, // version, traffic class, flow label
			0, 0, unix.IPPROTO_UDP, hopLimit, // payload length, next header, hop limit
		)
	}
	f = append(f, src.addr.AsSlice()...)
	f = append(f, dst.addr.AsSlice()...)

	f = binary.BigEndian.AppendUint16(f, src.port)
	f = binary.BigEndian.AppendUint16(f, dst.port)
	f = append(f, 0, 0, 0, 0) // length, checksum
	f = append(f, payload...)

	f.put16(f.l4()+udpLengthField, udpLen+len(payload))
	f.finishIPHeader()
	f.setChecksum()
	return f
}

// finishIPHeader sets the length field and, for IPv4, the header checksum.
func (f frame) finishIPHeader() {
	if !f.is4() {
		f.put16(ip6PayloadLength, len(f)-ethLen-ip6Len)
		return
	}
	f.put16(ip4TotalLength, len(f)-ethLen)
	f.put16(ip4Checksum, 0)
	f.put16(ip4Checksum, 0xffff^checksum(f[ethLen:ethLen+ip4Len], 0))
}

// allowFragmentation clears the DF flag of an IPv4 frame, which then needs an ID (RFC 6864).
func (f frame) allowFragmentation(id uint32) {
	f.put16(ip4ID, int(id&0xffff))
	f.put16(ip4Fragment, 0)
	f.finishIPHeader()
}

// The sizes in bytes of the IP packets that every host must accept (RFC 791, RFC 8200).
const (
	ip4MinSize = 576
	ip6MinSize = 1280
)

// fragments splits a frame from udpFrame into packets of the size that every host must accept.
// The MTU at the pod's end of the veth is not known.
func (f frame) fragments(id uint32) (fragments []frame) {
	header := f[:f.l4()]
	data := f[f.l4():]
	size := ip6MinSize - ip6Len - fragmentLen
	if f.is4() {
		size = (ip4MinSize - ip4Len) &^ 7 // fragment offsets are multiples of 8
	}

	for offset := 0; offset < len(data); offset += size {
		more := 0 // the "more fragments" flag
		if offset+size < len(data) {
			more = 1
		}
		part := slices.Clone(header)
		if f.is4() {
			part.put16(ip4ID, int(id&0xffff))
			part.put16(ip4Fragment, more<<13|offset/8)
		} else {
			part[ip6NextHeader] = unix.IPPROTO_FRAGMENT
			// The fragment header (RFC 8200, section 4.5).
			part = append(part, unix.IPPROTO_UDP, 0)
			part = binary.BigEndian.AppendUint16(part, uint16(offset|more))
			part = binary.BigEndian.AppendUint32(part, id)
		}
		part = append(part, data[offset:min(offset+size, len(data))]...)
		part.finishIPHeader()
		fragments = append(fragments, part)
	}
	return fragments
}

// transport returns the protocol and the length of the IP payload, according to the IP header.
func (f frame) transport() (protocol byte, length int) {
	if f.is4() {
		return f[ip4Protocol], f.get16(ip4TotalLength) - ip4Len
	}
	return f[ip6NextHeader], f.get16(ip6PayloadLength)
}

// setChecksum computes the UDP or TCP checksum. It does not change a truncated segment, which
// the kernel discards anyway.
func (f frame) setChecksum() {
	protocol, length := f.transport()
	segment := f[f.l4():]
	field := tcpChecksum
	headerLen := tcpLen
	if protocol == unix.IPPROTO_UDP {
		field = udpChecksum
		headerLen = udpLen
		length = segment.get16(udpLengthField)
	}
	if length < headerLen || length > len(segment) {
		return
	}

	segment.put16(field, 0)
	pseudoHeader := checksum(f.addresses(), int(protocol)+length)
	sum := 0xffff ^ checksum(segment[:length], pseudoHeader)
	if sum == 0 { // which in UDP means "no checksum"
		sum = 0xffff
	}
	segment.put16(field, sum)
}

// checksum adds b to a one's complement sum (RFC 1071).
func checksum(b []byte, sum int) int {
	for ; len(b) >= 2; b = b[2:] {
		sum += int(binary.BigEndian.Uint16(b))
	}
	if len(b) == 1 {
		sum += int(b[0]) << 8
	}
	for sum > 0xffff {
		sum = sum&0xffff + sum>>16
	}
	return sum
}
