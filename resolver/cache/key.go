package cache

import (
	"encoding/binary"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// Flags in a key's last byte. Responses depend on DO (RFC 3225) and CD (RFC 4035
// section 3.2.2).
const (
	keyDO = 1 << iota
	keyCD
)

// keySuffixLen is the length of the type, class and flags that follow the name in a
// key.
const keySuffixLen = typeClassLen + 1

// keyName returns the name in a key.
func keyName(key []byte) []byte { return key[:len(key)-keySuffixLen] }

// AppendKey appends the cache key of a query to dst: the lowercased wire-format name,
// the type, the class, and one byte for DO and CD.
func AppendKey(dst, name []byte, qtype, qclass uint16, do, cd bool) []byte {
	dst = dnswire.AppendLower(dst, name)
	dst = binary.BigEndian.AppendUint16(dst, qtype)
	dst = binary.BigEndian.AppendUint16(dst, qclass)
	var bits byte
	if do {
		bits |= keyDO
	}
	if cd {
		bits |= keyCD
	}
	return append(dst, bits)
}
