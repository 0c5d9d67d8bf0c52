package dnswire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"github.com/miekg/dns"
)

// maxPointers limits the compression pointers in a name to one per label of the longest
// name. miekg/dns has the same limit.
const maxPointers = (MaxNameLen+1)/2 - 2

// errName reports a name that is incomplete, too long, or has an invalid label type or
// pointer.
var errName = errors.New("malformed name")

// toLower lowercases an ASCII letter (RFC 4343). Label lengths are at most 63 and
// therefore unaffected, so it can be applied to every byte of a wire-format name.
func toLower(c byte) byte {
	if c-'A' < 26 {
		return c + ('a' - 'A')
	}
	return c
}

// lowerWord lowercases eight bytes at once, because it runs for every query. Each comparison is an
// addition to the low seven bits of every byte, which leaves its result in that byte's top bit and
// cannot carry into the next.
func lowerWord(w uint64) uint64 {
	const ones = 0x01_01_01_01_01_01_01_01
	low := w & (0x7f * ones)
	atLeastA := low + (0x80-'A')*ones
	aboveZ := low + (0x7f-'Z')*ones
	letters := (atLeastA ^ aboveZ) &^ w & (0x80 * ones) // &^ w excludes bytes that are not ASCII
	return w | letters>>2                               // 0x80>>2 is 'a' - 'A'
}

// ParseName converts a domain name, with or without the trailing dot, to lowercased
// wire format. It returns an error for escapes, empty labels, and names or labels that
// are too long.
func ParseName(text string) ([]byte, error) {
	text = strings.TrimSuffix(text, ".")
	bad := strings.Contains(text, `\`)

	var name []byte
	if text != "" {
		for label := range strings.SplitSeq(text, ".") {
			bad = bad || label == "" || len(label) > maxLabel
			name = append(name, byte(len(label)))
			name = append(name, label...)
		}
	}
	name = append(name, 0)

	if bad || len(name) > MaxNameLen {
		return nil, fmt.Errorf("%q is not a domain name", text)
	}
	return AppendLower(nil, name), nil
}

// AppendLower appends a wire-format name to dst in lower case.
func AppendLower(dst, name []byte) []byte {
	n := len(dst)
	dst = append(dst, name...)
	lowered := dst[n:]
	if len(lowered) < 8 {
		for i, c := range lowered {
			lowered[i] = toLower(c)
		}
		return dst
	}
	for i := 0; ; i += 8 {
		// The last word may overlap the previous one; lowercasing is idempotent.
		i = min(i, len(lowered)-8)
		w := lowered[i : i+8]
		binary.NativeEndian.PutUint64(w, lowerWord(binary.NativeEndian.Uint64(w)))
		if i == len(lowered)-8 {
			return dst
		}
	}
}

// EqualFold reports whether two uncompressed wire-format names are equal, ignoring
// ASCII case. Bytes after the root label are compared exactly, so it also works on
// whole questions: type 65 (HTTPS) must not match type 97.
func EqualFold(a, b []byte) bool {
	if len(a) != len(b) {
		return false
	}
	for len(a) > 0 && a[0] != 0 {
		n := 1 + int(a[0])
		if n > len(a) || a[0] != b[0] || !equalLetters(a[1:n], b[1:n]) {
			return false
		}
		a = a[n:]
		b = b[n:]
	}
	return bytes.Equal(a, b)
}

// equalLetters compares two labels of the same length, ignoring ASCII case.
func equalLetters(a, b []byte) bool {
	for i, c := range a {
		if c != b[i] && toLower(c) != toLower(b[i]) {
			return false
		}
	}
	return true
}

// PlainNameLen returns the length of the uncompressed name at off, including the root
// label, or an error if it is malformed.
func PlainNameLen(msg []byte, off int) (int, error) {
	for n := off; n < len(msg); {
		c := int(msg[n])
		if c == 0 {
			return n + 1 - off, nil
		}
		n += 1 + c
		if c > maxLabel || n-off >= MaxNameLen { // leave space for the root label
			return 0, errName
		}
	}
	return 0, errName
}

// Pointer holds the bits that mark the first byte of a compression pointer (RFC 1035 section
// 4.1.4).
const Pointer = 0xc0

// nameEnd validates the possibly compressed name at off and returns the offset that
// follows it.
//
// A pointer must lead to a prior occurrence of a name (RFC 1035 section 4.1.4), which
// lies entirely before the labels that contain the pointer. That rules out loops.
func nameEnd(msg []byte, off int) (int, error) {
	var (
		end      int // the result, known at the first pointer or the root label
		total    int // the length without compression
		pointers int
	)
	// The current run of labels must lie in msg[start:limit].
	start := off
	limit := len(msg)
	for off < limit {
		c := int(msg[off])
		switch {
		case c == 0:
			if end == 0 {
				end = off + 1
			}
			return end, nil
		case c <= maxLabel:
			off += 1 + c
			total += 1 + c
			if total >= MaxNameLen { // leave space for the root label
				return 0, errName
			}
		case c >= Pointer:
			if off+1 >= limit {
				return 0, errName
			}
			if end == 0 {
				end = off + 2
			}
			to := (c&^Pointer)<<8 | int(msg[off+1])
			pointers++
			if to < HeaderLen || pointers > maxPointers {
				return 0, errName
			}
			limit = start // a forward pointer ends the loop
			start = to
			off = to
		default:
			return 0, errName
		}
	}
	return 0, errName
}

// IsSubdomain reports whether child equals parent or is below it. Both are lowercased
// wire-format names.
func IsSubdomain(child, parent []byte) bool {
	for off := 0; off < len(child); off += 1 + int(child[off]) {
		if len(child)-off <= len(parent) {
			return bytes.Equal(child[off:], parent)
		}
	}
	return false
}

// LabelCount returns the number of labels in a wire-format name, excluding the root.
func LabelCount(name []byte) int {
	n := 0
	for off := 0; off < len(name) && name[off] != 0; off += 1 + int(name[off]) {
		n++
	}
	return n
}

// NameString returns an uncompressed wire-format name in presentation format, with the trailing dot
// and with special bytes escaped. It returns "" for a malformed name.
func NameString(name []byte) string {
	text, _, _ := dns.UnpackDomainName(name, 0)
	return text
}
