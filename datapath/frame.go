package datapath

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Lengths in octets of the headers in front of a DNS message.
const (
	ethLen     = 14
	ip4Len     = 20
	ip6Len     = 40
	udpLen     = 8
	maxHeaders = ethLen + ip6Len + udpLen
)

// frame is an Ethernet frame with a DNS query: tap_ingress has seen to it that the
// IP header has no options.
type frame []byte

func (f frame) is4() bool { return binary.BigEndian.Uint16(f[12:]) == unix.ETH_P_IP }

// udp returns where the UDP header is.
func (f frame) udp() int {
	if f.is4() {
		return ethLen + ip4Len
	}
	return ethLen + ip6Len
}

// addresses returns source and destination, next to each other.
func (f frame) addresses() []byte {
	if f.is4() {
		return f[ethLen+12 : ethLen+20]
	}
	return f[ethLen+8 : ethLen+40]
}

// client returns who has sent the frame.
func (f frame) client() netip.AddrPort {
	a := f.addresses()
	addr, _ := netip.AddrFromSlice(a[:len(a)/2])
	return netip.AddrPortFrom(addr, binary.BigEndian.Uint16(f[f.udp():]))
}

// ends returns who has sent the frame, and to whom, as the maps have it.
func (f frame) ends() (client, server [4]uint32) {
	a := f.addresses()
	return words(a[:len(a)/2]), words(a[len(a)/2:])
}

// words returns an address as struct address of tap.c.
func words(a []byte) (w [4]uint32) {
	addr, _ := netip.AddrFromSlice(a)
	b := addr.As16()
	for i := range w {
		w[i] = binary.NativeEndian.Uint32(b[4*i:])
	}
	return w
}

// message returns the DNS message; nil if the lengths do not match.
func (f frame) message() []byte {
	udp := f.udp()
	end := udp + int(binary.BigEndian.Uint16(f[udp+4:]))
	if end < udp+udpLen || end > len(f) {
		return nil
	}
	return f[udp+udpLen : end]
}

// reply writes the headers of the answer to f in front of the message in b[maxHeaders:], and
// returns the frame.
func (f frame) reply(b []byte) frame {
	udp := f.udp()
	r := frame(b[maxHeaders-udp-udpLen:])
	length := uint16(len(r) - udp) //nolint:gosec // the caller has checked maxMessage
	copy(r[0:6], f[6:12])
	copy(r[6:12], f[0:6])
	copy(r[12:14], f[12:14])
	ip := r[ethLen:udp]
	clear(ip)
	if f.is4() {
		ip[0] = 0x45 // version 4, five words
		binary.BigEndian.PutUint16(ip[2:], length+ip4Len)
		ip[6] = 0x40 // do not fragment
		ip[8], ip[9] = 64, unix.IPPROTO_UDP
	} else {
		ip[0] = 0x60
		binary.BigEndian.PutUint16(ip[4:], length)
		ip[6], ip[7] = unix.IPPROTO_UDP, 64
	}
	from, to := f.addresses(), r.addresses()
	copy(to, from[len(from)/2:])
	copy(to[len(to)/2:], from[:len(from)/2])
	if f.is4() {
		binary.LittleEndian.PutUint16(ip[10:], ^fold(sum(ip, 0)))
	}
	copy(r[udp:], f[udp+2:udp+4])
	copy(r[udp+2:], f[udp:udp+2])
	binary.BigEndian.PutUint16(r[udp+4:], length)
	r.seal()
	return r
}

// seal writes the UDP checksum, which a client may have left to its device.
func (f frame) seal() {
	udp := f.udp()
	segment := f[udp : udp+int(binary.BigEndian.Uint16(f[udp+4:]))]
	segment[6], segment[7] = 0, 0
	pseudo := sum(f.addresses(), uint64(unix.IPPROTO_UDP)<<8) + sum(segment[4:6], 0)
	check := ^fold(sum(segment, pseudo))
	if check == 0 { // which would say that there is none
		check = 0xffff
	}
	binary.LittleEndian.PutUint16(segment[6:], check)
}

// sum adds little-endian words to s: the order of octets does not matter to the one's
// complement sum (RFC 1071).
func sum(b []byte, s uint64) uint64 {
	for ; len(b) >= 4; b = b[4:] {
		s += uint64(binary.LittleEndian.Uint32(b))
	}
	var rest [4]byte
	copy(rest[:], b)
	return s + uint64(binary.LittleEndian.Uint32(rest[:]))
}

func fold(s uint64) uint16 {
	for s > 0xffff {
		s = s&0xffff + s>>16
	}
	return uint16(s)
}
