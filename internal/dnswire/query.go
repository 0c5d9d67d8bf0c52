package dnswire

import "encoding/binary"

// Verdict is the action to take on a client's message.
type Verdict uint8

// The verdicts of ParseQuery.
const (
	// Drop: do not reply. The message is shorter than a header or is a response, and
	// replying could create a loop.
	Drop Verdict = iota
	// Accept: a query with one question.
	Accept
	// FormErr: answer FORMERR.
	FormErr
	// NotImp: answer NOTIMP; an opcode other than QUERY, or a signed query (TSIG).
	NotImp
	// BadVers: answer BADVERS with version 0 (RFC 6891 section 6.1.3).
	BadVers
)

// Query holds the header fields, the question and the EDNS data of a query. The
// question begins at HeaderLen, and its name is never compressed.
type Query struct {
	ID    uint16
	Flags uint16 // as sent
	Type  uint16
	Class uint16
	// NameLen is the wire length of the qname, including the root label, or 0 if the
	// question is unreadable.
	NameLen int
	// EDNS is set if the query has an OPT record. Otherwise DO, Keepalive and Version are
	// zero.
	EDNS      bool
	DO        bool
	Keepalive bool // edns-tcp-keepalive was sent
	Version   uint8
	// UDPSize is the client's UDP payload limit in bytes, at least 512.
	UDPSize uint16
	// CookieAt and SubnetAt are the offsets of those options' values, or 0 if they are absent.
	CookieAt, SubnetAt int
}

// Cookie returns the value of the COOKIE option (RFC 7873) as a slice of msg, or nil.
func (q *Query) Cookie(msg []byte) []byte { return optionValue(msg, q.CookieAt) }

// Subnet returns the value of the client subnet option (RFC 7871) as a slice of msg, or nil.
func (q *Query) Subnet(msg []byte) []byte { return optionValue(msg, q.SubnetAt) }

// QuestionEnd returns the offset past the question, or past the header if
// there is no readable question.
func (q *Query) QuestionEnd() int {
	if q.NameLen == 0 {
		return HeaderLen
	}
	return HeaderLen + q.NameLen + typeClassLen
}

// Name returns the qname as it was sent, in wire format.
func (q *Query) Name(msg []byte) []byte { return msg[HeaderLen : HeaderLen+q.NameLen] }

// AD reports whether the client requests the AD bit in the response (RFC 6840 section
// 5.7).
func (q *Query) AD() bool { return q.Flags&FlagAD != 0 }

// CD reports whether checking is disabled.
func (q *Query) CD() bool { return q.Flags&FlagCD != 0 }

// ParseQuery parses a client's message into q. Unless the verdict is Drop, q can be
// passed to [AppendError].
//
// It validates the cookie and client subnet options. It ignores trailing bytes, unknown
// options and the RDATA of other additional records. Records in the answer or authority
// section give FormErr, which includes IXFR queries (RFC 1995 section 3). TSIG gives
// NotImp, because the response would have to be signed (RFC 8945 section 5.3).
func ParseQuery(msg []byte, q *Query) Verdict {
	*q = Query{UDPSize: MinUDPSize}
	if len(msg) < HeaderLen {
		return Drop
	}
	q.ID = ID(msg)
	q.Flags = Flags(msg)
	if q.Flags&FlagQR != 0 {
		return Drop
	}
	if q.Flags&opcodeMask != 0 {
		return NotImp
	}

	qd, an, ns, ar := Counts(msg)
	if qd != 1 { // RFC 9619 section 4
		return FormErr
	}
	n, err := PlainNameLen(msg, HeaderLen)
	if err != nil || HeaderLen+n+typeClassLen > len(msg) {
		return FormErr
	}
	off := HeaderLen + n
	q.NameLen = n
	q.Type = binary.BigEndian.Uint16(msg[off:])
	q.Class = binary.BigEndian.Uint16(msg[off+2:])
	if an != 0 || ns != 0 || q.Type == TypeOPT {
		return FormErr
	}

	if ar == 0 {
		return Accept
	}
	return q.parseAdditional(msg, off+typeClassLen, ar)
}

// parseAdditional parses the count records of the additional section, which begins at off.
func (q *Query) parseAdditional(msg []byte, off int, count uint16) Verdict {
	signed := false
	for range count {
		ownerEnd, err := nameEnd(msg, off)
		data := ownerEnd + rrHeaderLen
		if err != nil || data > len(msg) {
			return FormErr
		}
		header := (*[rrHeaderLen]byte)(msg[ownerEnd:])
		next := data + int(binary.BigEndian.Uint16(header[rrDataLen:]))
		if next > len(msg) {
			return FormErr
		}

		switch binary.BigEndian.Uint16(header[rrType:]) {
		case TypeTSIG:
			signed = true
		case TypeOPT:
			if q.EDNS || msg[off] != 0 { // only one is allowed, owned by the root (RFC 6891 section 6.1.1)
				return FormErr
			}
			q.EDNS = true
			q.UDPSize = max(MinUDPSize, binary.BigEndian.Uint16(header[rrUDPSize:]))
			q.Version = header[rrEDNSVersion]
			q.DO = binary.BigEndian.Uint16(header[rrEDNSFlags:])&flagDO != 0
			// The options of a later version may look different.
			if q.Version == 0 && !q.parseOptions(msg[data:next], next) {
				return FormErr
			}
		}
		off = next
	}

	if q.Version != 0 {
		return BadVers
	}
	if signed {
		return NotImp
	}
	return Accept
}

// parseOptions parses the RDATA of an OPT record, which ends at offset end, and reports whether it
// is well formed.
func (q *Query) parseOptions(data []byte, end int) bool {
	for len(data) > 0 {
		code, value, rest, ok := cutOption(data)
		if !ok {
			return false
		}
		switch code {
		case OptionCookie:
			if !validCookie(value) {
				return false
			}
			q.CookieAt = end - len(rest) - len(value)
		case OptionSubnet:
			if !validSubnet(value) {
				return false
			}
			q.SubnetAt = end - len(rest) - len(value)
		case optKeepalive:
			// Clients send no value (RFC 7828 section 3.2.1). A value is not an error here,
			// because the option must be ignored over UDP (section 3.3.1).
			q.Keepalive = q.Keepalive || len(value) == 0
		}
		data = rest
	}
	return true
}
