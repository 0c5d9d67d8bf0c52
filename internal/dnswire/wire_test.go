package dnswire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/miekg/dns"
)

// wire concatenates bytes, big-endian integers and strings.
func wire(parts ...any) []byte {
	var b []byte
	for _, p := range parts {
		switch p := p.(type) {
		case byte:
			b = append(b, p)
		case uint16:
			b = binary.BigEndian.AppendUint16(b, p)
		case uint32:
			b = binary.BigEndian.AppendUint32(b, p)
		case string:
			b = append(b, p...)
		case []byte:
			b = append(b, p...)
		default:
			panic(fmt.Sprintf("wire: %T", p))
		}
	}
	return b
}

// header is a message header with id 0x1234.
func header(flags, qd, an, ns, ar uint16) []byte {
	return wire(uint16(0x1234), flags, qd, an, ns, ar)
}

// record is a resource record with the given owner bytes.
func record(owner string, typ, class uint16, ttl uint32, rdata string) []byte {
	return wire(owner, typ, class, ttl, uint16(len(rdata)), rdata)
}

// option is an EDNS option.
func option(code uint16, value string) string {
	return string(wire(code, uint16(len(value)), value))
}

// exact copies b into an allocation of its own length, so that a read past the
// end cannot go unnoticed.
func exact(b []byte) []byte {
	c := make([]byte, len(b))
	copy(c, b)
	return c[:len(b):len(b)]
}

// wireName packs a name in presentation form, uncompressed.
func wireName(t testing.TB, name string) []byte {
	t.Helper()
	b := make([]byte, MaxNameLen+1)
	n, err := dns.PackDomainName(name, b, 0, nil, false)
	if err != nil {
		t.Fatalf("pack name %q: %v", name, err)
	}
	return exact(b[:n])
}

// lowerName is wireName in lower case.
func lowerName(t testing.TB, name string) []byte {
	t.Helper()
	return lower(wireName(t, name))
}

// lower is the reference implementation of AppendLower.
func lower(name []byte) []byte {
	name = bytes.Clone(name)
	for i, c := range name {
		if 'A' <= c && c <= 'Z' {
			name[i] = c | 0x20
		}
	}
	return name
}

// plainRR is a record found by plainWalk.
type plainRR struct {
	name       string // lower case, presentation form
	typ, class uint16
	ttl        uint32
	rdata      []byte
	off, end   int
}

var errPlain = errors.New("truncated")

// plainWalk reads n records at off, independently of the code under test.
func plainWalk(msg []byte, off, n int) ([]plainRR, error) {
	var rrs []plainRR
	for range n {
		name, end, err := dns.UnpackDomainName(msg, off)
		if err != nil {
			return nil, err
		}
		if end+10 > len(msg) {
			return nil, errPlain
		}
		f := msg[end:]
		rr := plainRR{
			name:  strings.ToLower(name),
			off:   off,
			typ:   binary.BigEndian.Uint16(f),
			class: binary.BigEndian.Uint16(f[2:]),
			ttl:   binary.BigEndian.Uint32(f[4:]),
		}
		rr.end = end + 10 + int(binary.BigEndian.Uint16(f[8:]))
		if rr.end > len(msg) {
			return nil, errPlain
		}
		rr.rdata = msg[end+10 : rr.end]
		rrs = append(rrs, rr)
		off = rr.end
	}
	return rrs, nil
}
