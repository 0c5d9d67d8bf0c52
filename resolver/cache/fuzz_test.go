package cache

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// wantReply is a reference implementation of Put and AppendReply. It returns the
// untruncated reply, without OPT, for an entry that is age seconds old.
func wantReply(answer, query *dns.Msg, kind Kind, limits TTLPolicy, age uint32) *dns.Msg {
	m := answer.Copy()
	m.Id = query.Id
	m.Question = query.Question
	m.RecursionDesired = query.RecursionDesired
	m.CheckingDisabled = query.CheckingDisabled
	m.RecursionAvailable = true
	m.Zero = false
	opt := query.IsEdns0()
	do := opt != nil && opt.Do()
	m.AuthenticatedData = answer.AuthenticatedData && (query.AuthenticatedData || do)

	for i, section := range []*[]dns.RR{&m.Answer, &m.Ns, &m.Extra} {
		*section = slices.DeleteFunc(*section, func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeOPT })
		for rest := *section; len(rest) > 0; {
			var set []dns.RR
			set, rest = splitSet(rest)
			limit := seconds(limits.Positive)
			_, isSOA := set[0].(*dns.SOA)
			negativeSOA := isSOA && kind == Negative && i == authority
			if negativeSOA {
				limit = seconds(limits.Negative)
			}
			for _, rr := range set {
				if negativeSOA {
					limit = min(limit, rr.(*dns.SOA).Minttl)
				}
				ttl := rr.Header().Ttl
				if ttl > 1<<31-1 {
					ttl = 0
				}
				limit = min(limit, ttl)
			}
			for _, rr := range set {
				rr.Header().Ttl = limit - min(limit, age)
				if strings.EqualFold(rr.Header().Name, query.Question[0].Name) {
					rr.Header().Name = query.Question[0].Name
				}
			}
		}
	}
	return m
}

// rotate rotates the answer's addresses.
func rotate(m *dns.Msg) {
	first := slices.IndexFunc(m.Answer, func(rr dns.RR) bool {
		return rr.Header().Rrtype == dns.TypeA || rr.Header().Rrtype == dns.TypeAAAA
	})
	set, _ := splitSet(m.Answer[first:])
	k := rotation(m.Id, len(set))
	copy(m.Answer[first:], slices.Concat(set[k:], set[:k]))
}

// splitSet takes the first record's RRset out of rrs.
func splitSet(rrs []dns.RR) (set, rest []dns.RR) {
	for _, rr := range rrs {
		if sameSetRR(rrs[0], rr) {
			set = append(set, rr)
		} else {
			rest = append(rest, rr)
		}
	}
	return set, rest
}

func sameSetRR(a, b dns.RR) bool {
	x := a.Header()
	y := b.Header()
	if x.Rrtype != y.Rrtype || x.Class != y.Class || dns.CanonicalName(x.Name) != dns.CanonicalName(y.Name) {
		return false
	}
	s, signed := a.(*dns.RRSIG)
	return !signed || s.TypeCovered == b.(*dns.RRSIG).TypeCovered
}

// lines renders a message for comparison. Only the qname and TXT data keep their case:
// other names may be compressed into the question and then follow the client's.
func lines(m *dns.Msg) []string {
	h := dns.Msg{MsgHdr: m.MsgHdr}
	out := []string{h.String(), m.Question[0].String()}
	for _, section := range [][]dns.RR{m.Answer, m.Ns, m.Extra} {
		out = append(out, "--")
		for _, rr := range section {
			if opt, ok := rr.(*dns.OPT); ok {
				out = append(out, opt.String())
				continue
			}
			line := rr.String()
			if rr.Header().Rrtype != dns.TypeTXT {
				owner := rr.Header().String()
				line = owner + strings.ToLower(strings.TrimPrefix(line, owner))
			}
			if !strings.EqualFold(rr.Header().Name, m.Question[0].Name) {
				line = strings.ToLower(line)
			}
			out = append(out, line)
		}
	}
	return out
}

// FuzzReply compares replies to generated responses with wantReply. It also checks that
// a hit equals the reply to the miss, and that a truncated reply is a prefix of the
// full one.
func FuzzReply(f *testing.F) {
	for i := range 64 {
		f.Add([]byte{byte(i), byte(i * 7), byte(i * 31), byte(i * 101)})
	}
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, data []byte) {
		c := newCache(t, 1<<20)
		g := newGenerator(data)
		answer := g.answer()
		wire, err := answer.Pack()
		if err != nil {
			t.Skip("no message: ", err)
		}
		if err := answer.Unpack(wire); err != nil {
			t.Fatal(err)
		}
		query := g.query(answer)
		edns := query.IsEdns0() != nil
		do := edns && query.IsEdns0().Do()
		qwire, err := query.Pack()
		if err != nil {
			t.Fatal(err)
		}
		var q dnswire.Query
		if v := dnswire.ParseQuery(qwire, &q); v != dnswire.Accept {
			t.Fatalf("query rejected: %v", v)
		}
		key := AppendKey(nil, q.Name(qwire), q.Type, q.Class, q.DO, q.CD())
		const stored = 90 * time.Second
		e, cached := c.Put(testClient, key, answer.Copy(), stored, Fixed(testLimits))
		if e.Kind() == Miss {
			answer.Compress = true
			if class, _ := classify(answer); class != classUnusable && answer.Len() < dnswire.MaxMsgLen {
				t.Fatalf("usable response rejected:\n%v", answer)
			}
			return
		}
		age := uint32(g.n(256))
		now := stored + time.Duration(age)*time.Second + time.Duration(g.n(256))*time.Millisecond
		o := ReplyOptions{Now: now}
		reply := e.AppendReply(nil, qwire, &q, o)
		var got dns.Msg
		if err := got.Unpack(reply); err != nil {
			t.Fatalf("reply: %v\n%x", err, reply)
		}
		if opt := got.IsEdns0(); (opt != nil) != edns || opt != nil && (opt.Do() != do || opt.UDPSize() != dnswire.UDPSize || len(opt.Option) != 0) {
			t.Fatalf("OPT %v for\n%v", opt, query)
		}
		got.Extra = slices.DeleteFunc(got.Extra, func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeOPT })
		want := wantReply(answer, query, e.Kind(), testLimits, age)
		if _, n := e.addresses(); n > 0 {
			rotate(want)
		}
		if diff := cmp.Diff(lines(want), lines(&got)); diff != "" {
			t.Fatalf("reply to\n%v\nafter %d s from\n%v\n-want +got\n%s", query, age, answer, diff)
		}
		if !bytes.Equal(reply[dnswire.HeaderLen:q.QuestionEnd()], qwire[dnswire.HeaderLen:q.QuestionEnd()]) {
			t.Fatal("the reply has a different question section")
		}

		hit, kind := c.Lookup(key, now)
		if fresh := cached && now < stored+e.ttl(); fresh != (kind == Positive || kind == Negative) {
			t.Fatalf("cached %v, TTL %v, age %d: found %v", cached, e.ttl(), age, kind)
		}
		if kind == Positive || kind == Negative {
			if again := hit.AppendReply(nil, qwire, &q, o); !bytes.Equal(again, reply) {
				t.Fatalf("a hit differs from the reply to the miss:\n%x\n%x", again, reply)
			}
		}

		o.Limit = pick(g, 512, 1232, 4096)
		short := e.AppendReply(nil, qwire, &q, o)
		var cut dns.Msg
		if err := cut.Unpack(short); err != nil {
			t.Fatalf("truncated reply: %v", err)
		}
		if len(short) > o.Limit {
			t.Fatalf("%d bytes, limit %d", len(short), o.Limit)
		}
		cut.Extra = slices.DeleteFunc(cut.Extra, func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeOPT })
		isPrefix(t, &got, &cut, do)
		missed := len(cut.Answer) < len(got.Answer) || len(cut.Ns) < len(got.Ns) && (do || e.Kind() == Negative)
		if got.Question[0].Qtype == dns.TypeSRV {
			missed = missed || len(cut.Ns) < len(got.Ns) || len(cut.Extra) < len(got.Extra)
		}
		if cut.Truncated != missed {
			t.Fatalf("TC is %v for %d of %d answer and %d of %d authority records", cut.Truncated, len(cut.Answer), len(got.Answer), len(cut.Ns), len(got.Ns))
		}
	})
}

// isPrefix checks that short is a prefix of whole. It may end inside an RRset only in
// the answer section or, for SRV, the additional section, with TC and without DO.
func isPrefix(t *testing.T, whole, short *dns.Msg, do bool) {
	t.Helper()
	open := true // no record has been omitted yet
	for i, pair := range [][2][]dns.RR{{whole.Answer, short.Answer}, {whole.Ns, short.Ns}, {whole.Extra, short.Extra}} {
		all := pair[0]
		some := pair[1]
		if len(some) > len(all) || (!open && len(some) > 0) {
			t.Fatalf("section %d: %d records of %d after an omitted record", i, len(some), len(all))
		}
		for j := range some {
			if all[j].String() != some[j].String() {
				t.Fatalf("section %d: %v instead of %v", i, some[j], all[j])
			}
		}
		if n := len(some); n < len(all) {
			open = false
			partial := (i == 0 || i == 2 && whole.Question[0].Qtype == dns.TypeSRV) && short.Truncated && !do
			if n > 0 && sameSetRR(all[n-1], all[n]) && !partial {
				t.Fatalf("section %d: RRset of %v is partial", i, all[n])
			}
		}
	}
}

// FuzzRaw checks that any response that miekg/dns parses gives well-formed replies at
// any age and size limit.
func FuzzRaw(f *testing.F) {
	for i := range 32 {
		if wire, err := newGenerator([]byte{byte(i * 13)}).answer().Pack(); err == nil {
			f.Add(wire, uint16(i*37), i%2 == 0)
		}
	}
	f.Add(nameInTTL(), uint16(512), false)
	f.Add(targetInTTL(), uint16(512), false)
	f.Fuzz(func(t *testing.T, wire []byte, limit uint16, do bool) {
		m := new(dns.Msg)
		if m.Unpack(wire) != nil || len(m.Question) != 1 {
			return
		}
		records := len(slices.DeleteFunc(slices.Concat(m.Answer, m.Ns, m.Extra), func(rr dns.RR) bool {
			return rr.Header().Rrtype == dns.TypeOPT
		}))
		e, query, q := packResponse(t, m, &dnswire.OPT{Size: 1232, DO: do})
		if again, err := m.Pack(); e.Kind() == Miss || err != nil || new(dns.Msg).Unpack(again) != nil {
			return // unusable, or malformed RDATA that miekg/dns does not round-trip
		}
		for _, o := range []ReplyOptions{{}, {Now: 97 * time.Second}, {Now: 100 * time.Hour}, {Stale: true}} {
			got := unpack(t, e.AppendReply(nil, query, q, o))
			if got.Id != q.ID || got.IsEdns0() == nil || len(got.Answer)+len(got.Ns)+len(got.Extra) != records+1 {
				t.Fatalf("%+v: want %d records and OPT, got\n%v", o, records, got)
			}
		}
		checkFit(t, e, query, max(1, int(limit)))
	})
}
