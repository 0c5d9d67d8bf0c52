package upstream

import (
	"slices"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// pack returns q in wire format with an ID from crypto/rand. It sets AD, so that a validating
// server reports its result even without DO (RFC 6840 section 5.7).
func (q *Query) pack(edns bool, udpSize uint16) []byte {
	flags := dnswire.FlagRD | dnswire.FlagAD
	if q.CD {
		flags |= dnswire.FlagCD
	}
	var opt *dnswire.OPT
	if edns {
		opt = &dnswire.OPT{Size: udpSize, DO: q.DO}
		if len(q.Subnet) > 0 {
			opt.Options = dnswire.AppendOption(nil, dns.EDNS0SUBNET, q.Subnet)
		}
	}
	return dnswire.AppendQuery(make([]byte, 0, 128), dns.Id(), flags, q.Name, q.Type, q.Class, opt)
}

// parse validates and classifies a message received for query. The returned message is nil for
// mismatched. A large one must not be retained; see [Response.Decode].
func parse(wire, query []byte) (outcome, *dns.Msg) {
	if !dnswire.IsResponseTo(wire, query) {
		return mismatched, nil
	}
	m := new(dns.Msg)
	if err := m.Unpack(wire); err != nil || !hasAllRecords(m, wire) {
		if !m.Truncated {
			return mismatched, nil
		}
		if err != nil { // the message may end in the middle of a record (RFC 2181 section 9)
			m.Answer = nil
			m.Ns = nil
			m.Extra = nil
		}
	}

	if m.Truncated && (m.Rcode == dns.RcodeSuccess || m.Rcode == dns.RcodeNameError) {
		m.Compress = true
		return truncated, m
	}
	switch m.Rcode {
	case dns.RcodeSuccess:
		return classifySuccess(m), m
	case dns.RcodeNameError:
		return negative, m
	case dns.RcodeFormatError, dns.RcodeNotImplemented, dns.RcodeBadVers:
		if _, _, _, additional := dnswire.Counts(query); additional > 0 { // the OPT record
			return ednsRejected, m // RFC 6891 section 7
		}
	}
	if blockReason(m) != 0 {
		return blocked, m
	}
	return errorResponse, m
}

// blockReason returns the extended error with which m blocks its name, or 0.
func blockReason(m *dns.Msg) uint16 {
	if opt := m.IsEdns0(); opt != nil {
		for _, option := range opt.Option {
			if ede, ok := option.(*dns.EDNS0_EDE); ok && dnswire.IsBlock(ede.InfoCode) {
				return ede.InfoCode
			}
		}
	}
	return 0
}

// hasAllRecords rejects two defects that miekg/dns tolerates: fewer records than the header counts,
// and the empty RDATA of dynamic updates.
func hasAllRecords(m *dns.Msg, wire []byte) bool {
	records := slices.Concat(m.Answer, m.Ns, m.Extra)
	for _, rr := range records {
		switch rr.(type) {
		case *dns.OPT, *dns.NULL, *dns.APL, *dns.RFC3597: // these may be empty
		default:
			if rr.Header().Rdlength == 0 {
				return false
			}
		}
	}
	_, an, ns, ar := dnswire.Counts(wire)
	return len(wire) == dnswire.HeaderLen || len(records) == int(an)+int(ns)+int(ar)
}

// classifySuccess distinguishes data, NODATA and referrals (RFC 2308 section 2.2). Some load
// balancers send NODATA with NS records and no SOA, so AA or RA rules out a referral, as in glibc.
func classifySuccess(m *dns.Msg) outcome {
	if hasType(m.Answer, m.Question[0].Qtype) {
		return positive
	}
	delegates := len(m.Answer) == 0 && hasType(m.Ns, dns.TypeNS) && !hasType(m.Ns, dns.TypeSOA)
	if delegates && !m.Authoritative && !m.RecursionAvailable {
		return referral
	}
	return negative
}

// hasType reports whether a section has a record of the type, which may be ANY.
func hasType(section []dns.RR, rrtype uint16) bool {
	return slices.ContainsFunc(section, func(rr dns.RR) bool {
		return rrtype == dns.TypeANY || rr.Header().Rrtype == rrtype
	})
}
