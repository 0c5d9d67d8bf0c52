package dnswire

import (
	"encoding/binary"
	"time"
	"unicode/utf8"
)

// Extended DNS error codes (RFC 8914 section 4).
const (
	EDEOther        uint16 = 0
	EDEStale        uint16 = 3
	EDECachedError  uint16 = 13
	EDENotReady     uint16 = 14
	EDEBlocked      uint16 = 15
	EDEFiltered     uint16 = 17
	EDENoReachable  uint16 = 22
	EDENetworkError uint16 = 23
	EDEInvalidData  uint16 = 24
)

const (
	optHeaderLen      = 1 + rrHeaderLen // the owner is the root
	edeCodeLen        = 2
	keepaliveLen      = 2
	maxEDEText        = 64 // keeps error responses within 512 bytes
	keepaliveUnit     = 100 * time.Millisecond
	maxKeepaliveUnits = 65535
)

// OPT is an OPT record that we send (RFC 6891 section 6.1).
type OPT struct {
	Size      uint16 // advertised UDP payload size in bytes
	Rcode     uint16 // extended rcode; its upper eight bits go into the record
	DO        bool
	HasEDE    bool
	EDE       uint16
	EDEText   string        // UTF-8; truncated to 64 bytes
	Keepalive time.Duration // edns-tcp-keepalive, in steps of 100 ms; none if zero
	Options   []byte        // further options, packed by AppendOption
}

// Len returns the wire length of the record.
func (o *OPT) Len() int {
	n := optHeaderLen + len(o.Options)
	if o.HasEDE {
		n += optionHeaderLen + edeCodeLen + len(o.text())
	}
	if o.Keepalive > 0 {
		n += optionHeaderLen + keepaliveLen
	}
	return n
}

// text returns EDEText, truncated at a character boundary.
func (o *OPT) text() string {
	if len(o.EDEText) <= maxEDEText {
		return o.EDEText
	}
	n := maxEDEText
	for n > 0 && !utf8.RuneStart(o.EDEText[n]) {
		n--
	}
	return o.EDEText[:n]
}

// AppendOPT appends the record to dst. The caller increments ARCOUNT.
func AppendOPT(dst []byte, o *OPT) []byte {
	dst = append(dst, 0) // the root
	dst = binary.BigEndian.AppendUint16(dst, TypeOPT)
	dst = binary.BigEndian.AppendUint16(dst, o.Size)
	flags := uint16(0)
	if o.DO {
		flags = flagDO
	}
	dst = append(dst, byte(o.Rcode>>4), 0) // the extended rcode and the version
	dst = binary.BigEndian.AppendUint16(dst, flags)
	dst = binary.BigEndian.AppendUint16(dst, uint16(o.Len()-optHeaderLen))

	dst = append(dst, o.Options...)
	if o.HasEDE {
		text := o.text()
		dst = binary.BigEndian.AppendUint16(dst, optEDE)
		dst = binary.BigEndian.AppendUint16(dst, uint16(edeCodeLen+len(text)))
		dst = binary.BigEndian.AppendUint16(dst, o.EDE)
		dst = append(dst, text...)
	}
	if o.Keepalive > 0 {
		dst = binary.BigEndian.AppendUint16(dst, optKeepalive)
		dst = binary.BigEndian.AppendUint16(dst, keepaliveLen)
		dst = binary.BigEndian.AppendUint16(dst, uint16(min(o.Keepalive/keepaliveUnit, maxKeepaliveUnits)))
	}
	return dst
}

// AppendQuery appends a query for a wire-format name, with an OPT record unless opt
// is nil. A query may have the flags RD, AD and CD.
func AppendQuery(dst []byte, id, flags uint16, name []byte, qtype, qclass uint16, opt *OPT) []byte {
	var ar byte
	if opt != nil {
		ar = 1
	}
	dst = append(dst,
		byte(id>>8), byte(id),
		byte(flags>>8), byte(flags),
		0, 1, // QDCOUNT
		0, 0, // ANCOUNT
		0, 0, // NSCOUNT
		0, ar, // ARCOUNT
	)
	dst = append(dst, name...)
	dst = binary.BigEndian.AppendUint16(dst, qtype)
	dst = binary.BigEndian.AppendUint16(dst, qclass)
	if opt != nil {
		dst = AppendOPT(dst, opt)
	}
	return dst
}

// replyFlags are copied from a query to its response.
const replyFlags = opcodeMask | FlagRD | FlagCD

// AppendError appends a response without records to dst. It copies the ID, opcode, RD,
// CD and, if readable, the question from the query. If the query has EDNS, it adds opt
// with Rcode and DO filled in (RFC 6891 section 6.1.1).
func AppendError(dst, query []byte, q *Query, rcode uint16, opt OPT) []byte {
	n := len(dst)
	dst = append(dst, query[:q.QuestionEnd()]...)
	msg := dst[n:]
	SetFlags(msg, FlagQR|FlagRA|q.Flags&replyFlags|rcode&rcodeMask)
	var qd, ar uint16
	if q.NameLen > 0 {
		qd = 1
	}
	if q.EDNS {
		ar = 1
	}
	SetCounts(msg, qd, 0, 0, ar)
	if q.EDNS {
		opt.Rcode = rcode
		opt.DO = q.DO
		dst = AppendOPT(dst, &opt)
	}
	return dst
}

// SetTTL sets the TTL at offset off, in seconds.
func SetTTL(msg []byte, off int, ttl uint32) { binary.BigEndian.PutUint32(msg[off:], ttl) }

// AgeTTL subtracts age seconds from the TTL at offset off, stopping at zero.
func AgeTTL(msg []byte, off int, age uint32) {
	ttl := binary.BigEndian.Uint32(msg[off:])
	SetTTL(msg, off, ttl-min(ttl, age))
}

// IsBlock reports whether an extended error is Blocked, Censored or Filtered (RFC 8914 sections
// 4.16 to 4.18): the server has withheld the answer on purpose.
func IsBlock(ede uint16) bool { return ede >= EDEBlocked && ede <= EDEFiltered }
