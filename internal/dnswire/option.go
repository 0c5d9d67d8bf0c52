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

// validSubnet checks a client subnet option (RFC 7871 section 6) as leniently as CoreDNS does, but
// bounds its length. dig +subnet=0 sends family 0.
func validSubnet(value []byte) bool {
	addressBits := [...]int{0, 32, 128} // by family
	if len(value) < 4 || int(binary.BigEndian.Uint16(value)) >= len(addressBits) {
		return false
	}
	return max(int(value[2]), int(value[3]), 8*len(value[4:])) <= addressBits[value[1]]
}

// cutOption splits the first EDNS option off an OPT record's RDATA (RFC 6891 section 6.1.2).
func cutOption(data []byte) (code uint16, value, rest []byte, ok bool) {
	if len(data) < 4 {
		return 0, nil, nil, false
	}
	end := 4 + int(binary.BigEndian.Uint16(data[2:]))
	if len(data) < end {
		return 0, nil, nil, false
	}
	return binary.BigEndian.Uint16(data), data[4:end], data[end:], true
}
