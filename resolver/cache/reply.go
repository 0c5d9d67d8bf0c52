package cache

import (
	"encoding/binary"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// staleTTL limits the TTLs in stale replies, in seconds (RFC 8767 section 4). Shorter ones are
// kept, so that clients do not cache a stale record for longer than a fresh one.
const staleTTL = 30

// clampStaleTTL returns a record's TTL in a stale reply, which RFC 8767 requires to be above 0.
func clampStaleTTL(ttl uint32) uint32 { return min(max(ttl, 1), staleTTL) }

// ReplyOptions are the inputs of a reply other than the entry and the query.
type ReplyOptions struct {
	Now   time.Duration
	Limit int // maximum length in bytes, including OPT; 0 means 65,535
	// Stale marks the reply as stale (RFC 8767): TTLs of at most 30 s, and EDE 3 for clients
	// with EDNS.
	Stale bool
	// Keepalive, if not 0, is the idle timeout sent to TCP clients that request it (RFC
	// 7828).
	Keepalive time.Duration
	// Options are further EDNS options, packed by dnswire.AppendOption.
	Options []byte
	// Alias answers a query for another name. The reply starts with a CNAME record from that name
	// to the entry's, with AliasTTL, and has neither AA nor AD.
	Alias    bool
	AliasTTL time.Duration
}

// AppendReply appends the reply to a query to dst. q is the parsed form of query, which
// must hold at least the header and the question.
//
// The ID, question, RD and CD come from the query; AA, AD and the rcode from the entry. TTLs are
// aged to o.Now unless they are fixed, and the reply has an OPT record if the query does. A reply
// longer than o.Limit is truncated, with TC if required records are missing.
//
// Unless o.Alias is set, the query must have the entry's question. If the names differ in
// length, the reply is SERVFAIL.
func (e Entry) AppendReply(dst, query []byte, q *dnswire.Query, o ReplyOptions) []byte {
	if len(e.blob) == 0 || (!o.Alias && q.NameLen != int(e.blob[blobNameLen])) {
		return dnswire.AppendError(dst, query, q, dnswire.RcodeServFail, o.opt(q))
	}

	limit := dnswire.MaxMsgLen
	if o.Limit > 0 {
		limit = o.Limit
	}
	var opt dnswire.OPT
	var optCount uint16
	if q.EDNS {
		opt = o.opt(q)
		limit -= opt.Len()
		optCount = 1
	}

	base := len(dst)
	dst = append(dst, query[:q.QuestionEnd()]...)
	echoed := q.Flags & (dnswire.FlagRD | dnswire.FlagCD)
	flags := dnswire.FlagQR | dnswire.FlagRA | echoed | e.flags()&storedFlags
	var n int
	var aliases uint16
	var tc bool
	if o.Alias {
		flags &^= dnswire.FlagAA | dnswire.FlagAD
		dst, aliases, n, tc = e.appendAliased(dst, q, &o, limit)
	} else {
		dst, n, tc = e.appendRecords(dst, q, &o, limit)
	}

	if tc {
		flags |= dnswire.FlagTC
	}
	if !q.AD() && !q.DO { // RFC 6840 section 5.8
		flags &^= dnswire.FlagAD
	}
	an, ns, ar := kept(e.count(answer), e.count(authority), e.count(additional), uint16(n))
	dnswire.SetFlags(dst[base:], flags)
	dnswire.SetCounts(dst[base:], 1, aliases+an, ns, ar+optCount)
	if q.EDNS {
		dst = dnswire.AppendOPT(dst, &opt)
	}
	return dst
}

// appendRecords appends the records that fit into a reply of limit bytes, and returns their number
// and whether TC must be set. dst must already hold at least e.firstRecord() bytes, because the
// records are patched at their offsets in a reply to the entry's own question.
func (e Entry) appendRecords(dst []byte, q *dnswire.Query, o *ReplyOptions, limit int) (_ []byte, n int, tc bool) {
	from := e.firstRecord()
	body := e.body()
	end := from + len(body)
	n = e.records()
	if end > limit {
		n, end, tc = e.fit(limit, q.DO)
	}
	dst = append(dst, body[:end-from]...)

	msg := dst[len(dst)-end:]
	if first, addrs := e.addresses(); addrs > 1 && n > first {
		e.rotate(msg, min(addrs, n-first), q.ID)
	}
	e.age(msg, n, o)
	return dst, n, tc
}

// opt returns the OPT record of the reply to q.
func (o *ReplyOptions) opt(q *dnswire.Query) dnswire.OPT {
	opt := dnswire.OPT{
		Size:    dnswire.UDPSize,
		Options: o.Options,
		DO:      q.DO,
		HasEDE:  o.Stale,
		EDE:     dnswire.EDEStale,
	}
	if q.Keepalive {
		opt.Keepalive = o.Keepalive
	}
	return opt
}

// age sets the remaining TTL in each of the n records of msg.
func (e Entry) age(msg []byte, n int, o *ReplyOptions) {
	if o.Stale {
		for i := range n {
			off := e.ttlOff(i)
			ttl := binary.BigEndian.Uint32(msg[off:])
			dnswire.SetTTL(msg, off, clampStaleTTL(ttl))
		}
		return
	}
	// The caller may have read the clock before a concurrent Put.
	age := seconds(max(0, o.Now-e.Stored()))
	if age == 0 || e.flags()&flagFixedTTLs != 0 {
		return
	}
	for i := range n {
		dnswire.AgeTTL(msg, e.ttlOff(i), age)
	}
}
