package dnswire

import "encoding/binary"

// EDNS option codes.
const (
	OptionSubnet = 8  // RFC 7871
	OptionCookie = 10 // RFC 7873
	optKeepalive = 11 // RFC 7828
	optEDE       = 15 // RFC 8914
)

// ClientCookieLen is the length in bytes of a COOKIE option without a server cookie.
const ClientCookieLen = 8

const (
	optionHeaderLen = 4 // code and length

	// A server cookie has 8 to 32 bytes (RFC 7873 section 4).
	minFullCookieLen = ClientCookieLen + 8
	maxFullCookieLen = ClientCookieLen + 32
)

// AppendOption appends an EDNS option (RFC 6891 section 6.1.2) whose value is below 64 KiB.
func AppendOption(dst []byte, code uint16, value []byte) []byte {
	dst = binary.BigEndian.AppendUint16(dst, code)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(value)))
	return append(dst, value...)
}

// optionValue returns the value that starts at off, or nil if off is 0. Its length precedes it.
func optionValue(msg []byte, off int) []byte {
	if off == 0 {
		return nil
	}
	return msg[off : off+int(binary.BigEndian.Uint16(msg[off-2:]))]
}

// validCookie checks the length of a COOKIE option.
func validCookie(value []byte) bool {
	n := len(value)
	return n == ClientCookieLen || (n >= minFullCookieLen && n <= maxFullCookieLen)
}

// validSubnet checks a client subnet option (RFC 7871 section 6) as leniently as CoreDNS does, but
// bounds its length. dig +subnet=0 sends family 0.
func validSubnet(value []byte) bool {
	const addressOffset = 4
	if len(value) < addressOffset {
		return false
	}
	family := int(binary.BigEndian.Uint16(value))
	sourcePrefix := int(value[2])
	scopePrefix := int(value[3])
	addressBits := 8 * len(value[addressOffset:])

	maxBits := [...]int{0, 32, 128} // by family: none, IPv4, IPv6
	return family < len(maxBits) && max(sourcePrefix, scopePrefix, addressBits) <= maxBits[family]
}

// cutOption splits the first EDNS option off an OPT record's RDATA (RFC 6891 section 6.1.2).
func cutOption(data []byte) (code uint16, value, rest []byte, ok bool) {
	if len(data) < optionHeaderLen {
		return 0, nil, nil, false
	}
	end := optionHeaderLen + int(binary.BigEndian.Uint16(data[2:]))
	if len(data) < end {
		return 0, nil, nil, false
	}
	return binary.BigEndian.Uint16(data), data[optionHeaderLen:end], data[end:], true
}
