package cache

import (
	"encoding/binary"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// maxPointer is the highest offset that a compression pointer can hold.
const maxPointer = 1<<14 - 1

// appendAliased is like appendRecords, but first appends the CNAME record of ReplyOptions.Alias if
// that fits. It adjusts the compression pointers in place: unpacking and packing a large answer
// would take milliseconds, however little of it is sent.
func (e Entry) appendAliased(dst []byte, q *dnswire.Query, o *ReplyOptions, limit int) (_ []byte, aliases uint16, n int, tc bool) {
	const cnameHeader = 12 // a pointer to the qname, type, class, TTL and RDLENGTH
	target := e.name()
	from, shift := e.firstRecord(), q.NameLen+cnameHeader
	if from+shift > limit {
		return dst, 0, 0, true
	}
	ttl := seconds(max(0, o.AliasTTL))
	if o.Stale {
		ttl = min(max(ttl, 1), staleTTL)
	}
	dst = append(dst, dnswire.Pointer, dnswire.HeaderLen)
	dst = binary.BigEndian.AppendUint16(dst, dns.TypeCNAME)
	dst = binary.BigEndian.AppendUint16(dst, q.Class)
	dst = binary.BigEndian.AppendUint32(dst, ttl)
	dst = append(append(dst, 0, e.blob[blobNameLen]), target...)

	base := len(dst) - from
	dst, n, tc = e.appendRecords(dst, q, o, limit-shift)
	msg := dst[base:] // the records are at their offsets in the entry
	for i, start := 0, from; i < n; i++ {
		end, ok := e.relocateRecord(msg, i, start, from, shift)
		if !ok {
			n, end, tc = e.fit(start, q.DO)
			return dst[:base+end], 1, n, tc
		}
		start = end
	}
	return dst, 1, n, tc
}

// relocateRecord applies relocate to the owner name and the RDATA of the i-th record, which begins at
// msg[start], and returns its end.
func (e Entry) relocateRecord(msg []byte, i, start, from, shift int) (end int, ok bool) {
	ttl, end := e.ttlOff(i), e.recordEnd(i)
	rrtype, rdata := binary.BigEndian.Uint16(msg[ttl-4:]), ttl+6 // RFC 1035 section 4.1.3
	skip, names := compressedNames(rrtype)
	return end, relocate(msg[start:end], 1, from, shift) && relocate(msg[min(rdata+skip, end):end], names, from, shift)
}

// compressedNames returns the offset and number of the names that may be compressed in the RDATA of
// a type (RFC 3597 section 4).
func compressedNames(rrtype uint16) (offset, n int) {
	switch rrtype {
	case dns.TypeNS, dns.TypeMD, dns.TypeMF, dns.TypeCNAME, dns.TypeMB, dns.TypeMG, dns.TypeMR, dns.TypePTR:
		return 0, 1
	case dns.TypeSOA, dns.TypeMINFO:
		return 0, 2
	case dns.TypeMX:
		return 2, 1
	}
	return 0, 0
}

// relocate adjusts the first n names in b for records that have moved from the offset from by shift
// bytes. It returns false if a name has moved beyond maxPointer.
func relocate(b []byte, n, from, shift int) bool {
	for off := 0; n > 0 && off+1 < len(b); {
		switch length := int(b[off]); {
		case length == 0:
			off, n = off+1, n-1
		case length < dnswire.Pointer:
			off += 1 + length
		default:
			to := int(binary.BigEndian.Uint16(b[off:]) & maxPointer)
			if to < from {
				to += 4 // the entry's name is no longer followed by a type and a class
			}
			if to += shift; to > maxPointer {
				return false
			}
			binary.BigEndian.PutUint16(b[off:], dnswire.Pointer<<8|uint16(to))
			off, n = off+2, n-1
		}
	}
	return true
}
