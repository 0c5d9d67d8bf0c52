package upstream

import (
	"bytes"
	"errors"
	"net/netip"
	"os"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// attemptKind says why a question is sent.
type attemptKind uint8

const (
	first    attemptKind = iota
	hedged               // no answer yet
	retried              // still none, or an error
	resent               // nobody received it
	followed             // as the answer asks for: over TCP, without OPT, from another server
	probed               // a health check
)

const (
	datagramLen = 1500                                            // one Ethernet frame
	maxQuery    = dnswire.HeaderLen + dnswire.MaxNameLen + 4 + 11 // with an OPT record
)

// attempt is one sending of a question. No other has its socket meanwhile: what comes there, an answer
// or an ICMP error, is about that question, but for a late answer to the one before, which has
// another id.
type attempt struct {
	srv   *server
	index int // of srv in the exchange's servers
	tr    Transport
	kind  attemptKind
	plain bool // without an OPT record
	id    uint16
	sock  socket
	sent  time.Duration

	// What came of it, once it is over: an answer or an error.
	resp  dnswire.Response
	msg   []byte
	err   error
	rtt   time.Duration
	local netip.AddrPort // where the answer came in, if it is an error over UDP
	over  bool           // for the exchange: it knows

	query [maxQuery]byte
}

// ask sends the question; over UDP it leaves with the first receive. An error leaves the attempt over.
func (a *attempt) ask(q *Query, until time.Duration) {
	if a.err = a.srv.open(a, until); a.err != nil {
		return
	}
	if _, a.err = a.sock.Write(a.pack(q)); a.err != nil {
		a.srv.close(a)
	}
}

// pack writes the query, OPT last. AD is set so that a validating server tells even where
// DO is not (RFC 6840 section 5.7).
func (a *attempt) pack(q *Query) []byte {
	flags := dnswire.FlagRD | dnswire.FlagAD
	if q.CD {
		flags |= dnswire.FlagCD
	}
	var opt *dnswire.OPT
	if !a.plain {
		opt = &dnswire.OPT{Size: dnswire.UDPSize, DO: q.DO}
	}
	return dnswire.AppendQuery(a.query[:0], a.id, flags, q.Name, q.Type, q.Class, opt)
}

// receive waits for the answer and reports whether the attempt is over. A wrong answer
// never ends the wait (RFC 5452 section 9.1).
func (a *attempt) receive(q *Query, until time.Duration) bool {
	if a.err != nil {
		return true
	}
	_ = a.sock.SetReadDeadline(a.srv.f.base.Add(until))
	for {
		msg, err := a.sock.next()
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return false
		case err != nil:
			a.err = err
		case !a.accepts(msg, q):
			continue
		}
		a.srv.close(a)
		return true
	}
}

// finish waits for the answer until the instant and no longer.
func (a *attempt) finish(q *Query, until time.Duration) {
	if !a.receive(q, until) {
		a.err = errSilent
		a.srv.close(a)
	}
}

// accepts reports whether the message is an answer to the question, and keeps it. An
// error answer may lack its question: it is known by its id.
func (a *attempt) accepts(msg []byte, q *Query) bool {
	r := &a.resp
	if dnswire.ParseResponse(msg, r) == nil && r.ID == a.id &&
		(r.NameLen == 0 || r.Type == q.Type && r.Class == q.Class && dnswire.EqualFold(msg[dnswire.HeaderLen:dnswire.HeaderLen+r.NameLen], q.Name)) &&
		(!r.Unchecked || new(dns.Msg).Unpack(msg[:r.End]) == nil) {
		a.msg, a.rtt = msg[:r.End], a.srv.f.now()-a.sent
		if a.tr == UDP { // the buffer is used again
			a.msg = bytes.Clone(a.msg)
		}
		return true
	}
	a.srv.count(func() { a.srv.paths[a.tr].Wrong++ })
	return false
}

// answer returns the answer that came. An error that came without its question gets the
// one that was asked.
func (a *attempt) answer(q *Query) Response {
	ans := Response{Msg: new(dns.Msg), Server: a.srv.addr, Transport: a.tr}
	_ = ans.Msg.Unpack(a.msg) // validated by accepts
	ans.Msg.Question = []dns.Question{{Name: dnswire.NameString(q.Name), Qtype: q.Type, Qclass: q.Class}}
	return ans
}

func (a *attempt) truncated() bool { return a.resp.Flags&dnswire.FlagTC != 0 }

// failed reports whether another server might know better: the answer is an error, or a
// referral from a server that does not recurse.
func (a *attempt) failed() bool {
	switch {
	case a.truncated() || a.resp.Rcode == dnswire.RcodeNXDomain:
		return false
	case a.resp.Rcode == dnswire.RcodeNoError:
		_, an, ns, _ := dnswire.Counts(a.msg)
		return an == 0 && ns > 0 && a.resp.Classify(a.msg).Kind == dnswire.Referral
	}
	return true
}

// refusesOPT reports whether the error may be about the OPT record (RFC 6891 section 7).
func (a *attempt) refusesOPT() bool {
	r := a.resp.Rcode
	return !a.plain && (r == dnswire.RcodeFormErr || r == dnswire.RcodeNotImp || r == dnswire.RcodeBadVers)
}
