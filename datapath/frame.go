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

const (
	dnsPort    = 53
	maxPayload = 65535 - ip4Len - udpLen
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

func (f frame) is4() bool { return f.get16(12) == unix.ETH_P_IP }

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
		return f[ethLen+12 : ethLen+ip4Len]
	}
	return f[ethLen+8 : ethLen+ip6Len]
}

func (f frame) endpoints() (src, dst endpoint) {
	a, ports := f.addresses(), f[f.l4():]
	dst.mac, src.mac = [6]byte(f), [6]byte(f[6:])
	src.addr, _ = netip.AddrFromSlice(a[:len(a)/2])
	dst.addr, _ = netip.AddrFromSlice(a[len(a)/2:])
	src.port, dst.port = binary.BigEndian.Uint16(ports), binary.BigEndian.Uint16(ports[2:])
	return src, dst
}

// payload returns as much of the UDP payload as the frame contains.
func (f frame) payload() []byte {
	udp := f.l4()
	return slices.Clip(f[udp+udpLen : min(udp+f.get16(udp+4), len(f))])
}

// udpFrame builds a frame, reusing the memory of buf. payload has at most maxPayload bytes.
func udpFrame(buf []byte, src, dst endpoint, payload []byte) frame {
	const hopLimit = 64
	f := append(append(frame(buf[:0]), dst.mac[:]...), src.mac[:]...)
	if src.addr.Is4() {
		const dontFragment = 0x40
		f = binary.BigEndian.AppendUint16(f, unix.ETH_P_IP)
		f = append(f, 0x45, 0, 0, 0, 0, 0, dontFragment, 0, hopLimit, unix.IPPROTO_UDP, 0, 0)
	} else {
		f = binary.BigEndian.AppendUint16(f, unix.ETH_P_IPV6)
		f = append(f, 0x60, 0, 0, 0, 0, 0, unix.IPPROTO_UDP, hopLimit)
	}
	f = append(append(f, src.addr.AsSlice()...), dst.addr.AsSlice()...)
	f = binary.BigEndian.AppendUint16(f, src.port)
	f = binary.BigEndian.AppendUint16(f, dst.port)
	f = append(append(f, 0, 0, 0, 0), payload...)
	f.put16(f.l4()+4, udpLen+len(payload))
	f.finishIPHeader()
	f.setChecksum()
	return f
}

// finishIPHeader sets the length field and, for IPv4, the header checksum.
func (f frame) finishIPHeader() {
	if !f.is4() {
		f.put16(ethLen+4, len(f)-ethLen-ip6Len)
		return
	}
	f.put16(ethLen+2, len(f)-ethLen)
	f.put16(ethLen+10, 0)
	f.put16(ethLen+10, 0xffff^checksum(f[ethLen:ethLen+ip4Len], 0))
}

// fragments splits a frame from udpFrame into packets of the size that every host must accept
// (RFC 791, RFC 8200). The MTU at the pod's end of the veth is not known.
func (f frame) fragments(id uint32) (fragments []frame) {
	header, data := f[:f.l4()], f[f.l4():]
	size := 1280 - ip6Len - fragmentLen
	if f.is4() {
		size = (576 - ip4Len) &^ 7
	}
	for offset := 0; offset < len(data); offset += size {
		more := 0
		if offset+size < len(data) {
			more = 1
		}
		part := slices.Clone(header)
		if f.is4() {
			part.put16(ethLen+4, int(id&0xffff))
			part.put16(ethLen+6, more<<13|offset/8)
		} else {
			part[ethLen+6] = unix.IPPROTO_FRAGMENT
			part = binary.BigEndian.AppendUint32(append(part, unix.IPPROTO_UDP, 0, 0, 0), id)
			part.put16(len(header)+2, offset|more)
		}
		part = append(part, data[offset:min(offset+size, len(data))]...)
		part.finishIPHeader()
		fragments = append(fragments, part)
	}
	return fragments
}

// setChecksum computes the UDP or TCP checksum. It does not change a truncated segment, which
// the kernel discards anyway.
func (f frame) setChecksum() {
	protocol, length := f[ethLen+6], f.get16(ethLen+4)
	if f.is4() {
		protocol, length = f[ethLen+9], f.get16(ethLen+2)-ip4Len
	}
	segment, field, header := f[f.l4():], 16, tcpLen
	if protocol == unix.IPPROTO_UDP {
		field, header, length = 6, udpLen, segment.get16(4)
	}
	if length < header || length > len(segment) {
		return
	}
	segment.put16(field, 0)
	sum := 0xffff ^ checksum(segment[:length], checksum(f.addresses(), int(protocol)+length))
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
