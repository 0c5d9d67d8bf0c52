package cache

import (
	"encoding/binary"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// maxPointer is the highest offset that a compression pointer can hold.
const maxPointer = 1<<14 - 1

// appendAliased is like appendRecords, but first appends the CNAME record of ReplyOptions.Alias if
// that fits; aliases is then 1. It adjusts the compression pointers in place: unpacking and packing
// a large answer would take milliseconds, however little of it is sent.
func (e Entry) appendAliased(
	dst []byte, q *dnswire.Query, o *ReplyOptions, limit int,
) (_ []byte, aliases uint16, n int, tc bool) {
	// The entry's name moves from the question into the CNAME's RDATA, so the records move by the
	// new qname and the rest of the CNAME record.
	const cnameHeader = pointerLen + typeClassLen + ttlLen + rdlengthLen
	from := e.firstRecord()
	shift := q.NameLen + cnameHeader
	if from+shift > limit {
		return dst, 0, 0, true
	}

	target := e.name()
	ttl := seconds(max(0, o.AliasTTL) + time.Second - 1) // rounded up, like the remaining TTL of other records
	if o.Stale {
		ttl = clampStaleTTL(ttl)
	}
	dst = append(dst, dnswire.Pointer, dnswire.HeaderLen) // the owner is the qname
	dst = binary.BigEndian.AppendUint16(dst, dns.TypeCNAME)
	dst = binary.BigEndian.AppendUint16(dst, q.Class)
	dst = binary.BigEndian.AppendUint32(dst, ttl)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(target)))
	dst = append(dst, target...)

	base := len(dst) - from
	dst, n, tc = e.appendRecords(dst, q, o, limit-shift)
	msg := dst[base:] // the records are at their offsets in the entry
	start := from
	for i := range n {
		end, ok := e.relocateRecord(msg, i, start, from, shift)
		if !ok {
			n, end, tc = e.fit(start, q.DO) // truncate before this record
			return dst[:base+end], 1, n, tc
		}
		start = end
	}
	return dst, 1, n, tc
}

// relocateRecord applies relocate to the owner name and the RDATA of the i-th record, which begins
// at msg[start], and returns its end.
func (e Entry) relocateRecord(msg []byte, i, start, from, shift int) (end int, ok bool) {
	ttlOff := e.ttlOff(i)
	end = e.recordEnd(i)
	if !relocate(msg[start:end], 1, from, shift) {
		return end, false
	}

	rrtype := binary.BigEndian.Uint16(msg[ttlOff-typeClassLen:])
	rdata := ttlOff + ttlLen + rdlengthLen
	skip, names := compressedNames(rrtype)
	firstName := min(rdata+skip, end) // the RDATA may be empty
	return end, relocate(msg[firstName:end], names, from, shift)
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

// relocate adds shift to the compression pointers of the first n names in b. It returns false if a
// pointer would exceed maxPointer.
//
// If the qname has become a CNAME's target, from is the old offset of the first record, which
// identifies the pointers into the qname. Otherwise from is 0.
func relocate(b []byte, n, from, shift int) bool {
	for off := 0; n > 0 && off+1 < len(b); {
		switch length := int(b[off]); {
		case length == 0:
			off++
			n--
		case length < dnswire.Pointer:
			off += 1 + length
		default:
			to := int(binary.BigEndian.Uint16(b[off:]) & maxPointer)
			if to < from {
				to += typeClassLen // the question's type and class now precede that name
			}
			to += shift
			if to > maxPointer {
				return false
			}
			binary.BigEndian.PutUint16(b[off:], dnswire.Pointer<<8|uint16(to))
			off += pointerLen
			n--
		}
	}
	return true
}
