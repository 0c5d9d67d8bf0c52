package dnswire

import "encoding/binary"

// Sizes in bytes, from RFC 1035 unless noted.
const (
	HeaderLen  = 12    // section 4.1.1
	MaxNameLen = 255   // section 2.3.4, in wire format, including the root label
	maxLabel   = 63    // section 2.3.4
	MinUDPSize = 512   // section 2.3.4; the floor for EDNS sizes too (RFC 6891 section 6.2.3)
	MaxUDPSize = 65507 // 65,535 minus the IPv4 and UDP headers
	MaxMsgLen  = 65535

	typeClassLen = 4 // section 4.1.2; they follow the qname
)

// Offsets in a record from the end of its owner name (RFC 1035 section 4.1.3). An OPT record has
// its own fields in place of the class and the TTL (RFC 6891 section 6.1).
const (
	rrType        = 0
	rrUDPSize     = 2
	rrEDNSVersion = 5
	rrEDNSFlags   = 6
	rrDataLen     = 8
	rrHeaderLen   = 10
)

// flagDO is the DNSSEC OK bit of the EDNS flags (RFC 3225 section 3).
const flagDO uint16 = 1 << 15

// UDPSize is the EDNS payload size that we advertise. It avoids fragmentation at the
// minimum IPv6 MTU (RFC 9715).
const UDPSize = 1232

// Header flag bits, as in the second 16-bit word of a message (RFC 1035
// section 4.1.1; AD and CD: RFC 4035 section 3.2).
const (
	FlagQR uint16 = 1 << 15
	FlagAA uint16 = 1 << 10
	FlagTC uint16 = 1 << 9
	FlagRD uint16 = 1 << 8
	FlagRA uint16 = 1 << 7
	FlagAD uint16 = 1 << 5
	FlagCD uint16 = 1 << 4

	opcodeMask uint16 = 0xf << 11
	rcodeMask  uint16 = 0xf
)

// Response codes (RFC 1035 section 4.1.1; BADVERS: RFC 6891 section 9).
const (
	RcodeNoError  uint16 = 0
	RcodeFormErr  uint16 = 1
	RcodeServFail uint16 = 2
	RcodeNXDomain uint16 = 3
	RcodeNotImp   uint16 = 4
	RcodeRefused  uint16 = 5
	RcodeBadVers  uint16 = 16
)

// The record types and classes that are handled in wire format. miekg/dns has the others.
const (
	TypeA    uint16 = 1
	TypeSOA  uint16 = 6
	TypeAAAA uint16 = 28
	TypeOPT  uint16 = 41
	TypeTKEY uint16 = 249
	TypeTSIG uint16 = 250
	TypeIXFR uint16 = 251
	TypeAXFR uint16 = 252

	ClassIN uint16 = 1
)

// ID returns the message ID. Like all header accessors, it requires at least HeaderLen
// bytes.
func ID(msg []byte) uint16 { return binary.BigEndian.Uint16(msg) }

// Flags returns the header's flags word: QR, opcode, AA, TC, RD, RA, Z, AD,
// CD and the low four bits of the rcode.
func Flags(msg []byte) uint16 { return binary.BigEndian.Uint16(msg[2:]) }

// Rcode returns the four-bit response code in the header of msg.
func Rcode(msg []byte) uint16 { return Flags(msg) & rcodeMask }

// SetFlags sets the header's flags word.
func SetFlags(msg []byte, flags uint16) { binary.BigEndian.PutUint16(msg[2:], flags) }

// Counts returns the header's four counts: question, answer, authority,
// additional.
func Counts(msg []byte) (qd, an, ns, ar uint16) {
	return binary.BigEndian.Uint16(msg[4:]), binary.BigEndian.Uint16(msg[6:]),
		binary.BigEndian.Uint16(msg[8:]), binary.BigEndian.Uint16(msg[10:])
}

// SetCounts sets the header's four counts.
func SetCounts(msg []byte, qd, an, ns, ar uint16) {
	binary.BigEndian.PutUint16(msg[4:], qd)
	binary.BigEndian.PutUint16(msg[6:], an)
	binary.BigEndian.PutUint16(msg[8:], ns)
	binary.BigEndian.PutUint16(msg[10:], ar)
}
