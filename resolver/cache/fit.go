package cache

import "github.com/miekg/dns"

// fit truncates a reply to limit bytes. It returns how many records remain, where they end, and
// whether TC must be set.
//
// Optional sections are dropped whole and without TC, the additional one first. If the required
// records are too long, they are sent in part, with TC (RFC 2181 section 9), as BIND and CoreDNS
// do: clients without TCP (musl before 1.2.4, busybox) use what they get. A client with DO gets no
// partial section, because a partial RRset fails validation.
func (e Entry) fit(limit int, do bool) (n, end int, tc bool) {
	answers := int(e.count(answer))
	withAuthority := answers + int(e.count(authority))
	for n < e.records() && e.recordEnd(n) <= limit {
		n++
	}

	tc = n < e.required(do)
	switch {
	case n < withAuthority && do:
		n = 0
	case n < withAuthority:
		n = min(n, answers)
	case !tc, do:
		n = withAuthority
	}

	if n == 0 {
		return 0, e.firstRecord(), tc
	}
	return n, e.recordEnd(n - 1), tc
}

// required returns how many of the first records a reply without TC must have.
func (e Entry) required(do bool) int {
	switch {
	case e.qtype() == dns.TypeSRV:
		// Some clients, such as HAProxy, take the targets' addresses from the additional section,
		// and CoreDNS sets TC if one is missing.
		return e.records()
	case do, e.Kind() == Negative: // validation and negative caching use the authority section
		return int(e.count(answer)) + int(e.count(authority))
	default:
		return int(e.count(answer))
	}
}

// kept returns the section counts of the first n records.
func kept(an, ns, ar, n uint16) (uint16, uint16, uint16) {
	an = min(an, n)
	ns = min(ns, n-an)
	return an, ns, min(ar, n-an-ns)
}
