package cache

// fit truncates a reply to limit bytes. It returns how many
// records remain, where they end, and whether TC must be set.
//
// The additional section is dropped first, then the authority section. That needs no
// TC, unless the authority section is required for validation or negative caching. An
// answer section that is too long is sent in part, with TC (RFC 2181 section 9), as
// BIND and CoreDNS do: clients without TCP (musl before 1.2.4, busybox) use what they
// get. A client with DO gets no records, because a partial RRset fails validation.
func (e Entry) fit(limit int, do bool) (n, end int, tc bool) {
	answers := int(e.count(answer))
	withAuthority := answers + int(e.count(authority))
	needed := answers
	if do || e.Kind() == Negative {
		needed = withAuthority
	}

	for n < withAuthority && e.recordEnd(n) <= limit {
		n++
	}
	switch {
	case n == withAuthority: // only the additional section is dropped
	case n >= needed:
		n = needed
	case do:
		n = 0
		tc = true
	default:
		n = min(n, answers)
		tc = true
	}

	if n == 0 {
		return 0, e.firstRecord(), tc
	}
	return n, e.recordEnd(n - 1), tc
}

// kept returns the section counts of the first n records.
func kept(an, ns, ar, n uint16) (uint16, uint16, uint16) {
	an = min(an, n)
	ns = min(ns, n-an)
	return an, ns, min(ar, n-an-ns)
}
