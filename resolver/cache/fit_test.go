package cache

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// fitted summarizes a truncated reply.
type fitted struct {
	AN, NS, AR int
	TC         bool
}

// modelFit is a reference implementation of Entry.fit. ends holds the end offset of
// each record.
func modelFit(m *dns.Msg, ends []int, limit int, do, negative bool) fitted {
	answers := len(m.Answer)
	authority := len(m.Answer) + len(m.Ns)
	fits := func(n int) bool { return n == 0 || ends[n-1] <= limit }
	switch {
	case fits(len(ends)):
		return fitted{AN: answers, NS: len(m.Ns), AR: len(m.Extra)}
	case fits(authority):
		return fitted{AN: answers, NS: len(m.Ns)}
	case fits(answers) && !do && !negative:
		return fitted{AN: answers}
	case do:
		return fitted{TC: true}
	}
	f := fitted{TC: true}
	for f.AN < answers && fits(f.AN+1) {
		f.AN++
	}
	return f
}

// checkFit compares a truncated reply with modelFit and with the full reply.
func checkFit(t *testing.T, e Entry, query []byte, limit int) fitted {
	t.Helper()
	var q dnswire.Query
	if v := dnswire.ParseQuery(query, &q); v != dnswire.Accept {
		t.Fatal(v)
	}
	whole := e.AppendReply(nil, query, &q, ReplyOptions{})
	got := e.AppendReply(nil, query, &q, ReplyOptions{Limit: limit})
	m := unpack(t, whole)
	short := unpack(t, got)
	opt := 0
	if q.EDNS {
		opt = (&dnswire.OPT{}).Len() // no options
	}
	m.Extra = m.Extra[:len(m.Extra)-min(1, opt)]
	var ends []int
	for off := q.QuestionEnd(); off < len(whole)-opt; ends = append(ends, off) {
		_, off, _ = dns.UnpackRR(whole, off) // unpack has checked it
	}
	_, an, ns, ar := dnswire.Counts(got)
	f := fitted{AN: int(an), NS: int(ns), AR: int(ar) - min(1, opt), TC: short.Truncated}
	want := modelFit(m, ends, limit-opt, q.DO, e.Kind() == Negative)
	if d := cmp.Diff(want, f); d != "" {
		t.Fatalf("limit %d, DO %v (-want +got):\n%s", limit, q.DO, d)
	}
	end := q.QuestionEnd()
	if n := f.AN + f.NS + f.AR; n > 0 {
		end = ends[n-1]
	}
	if !bytes.Equal(got[dnswire.HeaderLen:len(got)-opt], whole[dnswire.HeaderLen:end]) {
		t.Fatalf("limit %d: not a prefix of the full reply:\n%x\n%x", limit, got, whole)
	}
	if len(got) > max(limit, q.QuestionEnd()+opt) {
		t.Fatalf("limit %d: %d bytes", limit, len(got))
	}
	if rcode := dnswire.Flags(got) & rcodeMask; rcode != e.Rcode() {
		t.Fatalf("limit %d: rcode %d with %+v", limit, rcode, f)
	}
	return f
}

// fitEntry packs a response for www.example A. Each record is prefixed with its
// section.
func fitEntry(t *testing.T, rcode int, records ...string) Entry {
	t.Helper()
	m := new(dns.Msg).SetQuestion("www.example.", dns.TypeA)
	m.Response = true
	m.Compress = true
	m.Rcode = rcode
	for _, line := range records {
		section, text, _ := strings.Cut(line, " ")
		rr, err := dns.NewRR(text)
		if err != nil {
			t.Fatal(err)
		}
		to := map[string]*[]dns.RR{"an": &m.Answer, "ns": &m.Ns, "ar": &m.Extra}[section]
		*to = append(*to, rr)
	}
	e, _, _ := packResponse(t, m, nil)
	if e.Kind() == Miss {
		t.Fatal("unusable response")
	}
	return e
}

// fitQueries are queries for www.example: without EDNS, with it, and with DO.
func fitQueries() map[string][]byte {
	name := []byte("\x03www\x07example\x00")
	query := func(o *dnswire.OPT) []byte {
		return dnswire.AppendQuery(nil, 1, dnswire.FlagRD, name, dnswire.TypeA, dnswire.ClassIN, o)
	}
	return map[string][]byte{
		"plain": query(nil),
		"EDNS":  query(&dnswire.OPT{Size: 1232}),
		"DO":    query(&dnswire.OPT{Size: 1232, DO: true}),
	}
}

// repeated writes n records; %d in the text is the record's number.
func repeated(n int, text string) (records []string) {
	for i := range n {
		records = append(records, strings.ReplaceAll(text, "%d", fmt.Sprint(i+1)))
	}
	return records
}

func TestFitEveryLimit(t *testing.T) {
	const (
		soa = "ns example. 900 SOA ns.example. host.example. 1 7200 3600 86400 300"
		ns  = "ns example. 900 NS ns%d.example."
	)
	for name, tt := range map[string]struct {
		rcode   int
		records []string
	}{
		"one A":         {records: repeated(1, "an www.example. 60 A 192.0.2.%d")},
		"ten A":         {records: repeated(10, "an www.example. 60 A 192.0.2.%d")},
		"chain":         {records: slices.Concat([]string{"an www.example. 60 CNAME a.example.", "an a.example. 60 CNAME b.example."}, repeated(4, "an b.example. 60 A 192.0.2.%d"))},
		"mixed case":    {records: slices.Concat([]string{"an www.example. 60 CNAME pool.example."}, repeated(2, "an pool.example. 60 A 192.0.2.%d"), repeated(2, "an POOL.Example. 60 A 192.0.2.10%d"))},
		"signed":        {records: slices.Concat(repeated(3, "an www.example. 60 A 192.0.2.%d"), repeated(2, "an www.example. 60 RRSIG A %d 2 60 20300101000000 20200101000000 1 example. AAAA"))},
		"all sections":  {records: slices.Concat(repeated(2, "an www.example. 60 A 192.0.2.%d"), repeated(3, ns), repeated(2, "ar ns1.example. 60 A 192.0.2.%d"), repeated(2, "ar ns2.example. 60 A 192.0.2.%d"))},
		"NXDOMAIN":      {rcode: dns.RcodeNameError, records: []string{soa}},
		"NODATA":        {records: []string{soa, "ns www.example. 900 NSEC x.example. AAAA"}},
		"NODATA, chain": {records: slices.Concat([]string{"an www.example. 60 CNAME w.example."}, repeated(1, ns), []string{soa})},
		"large record":  {records: []string{"an www.example. CNAME w.example.", "an w.example. TXT " + strings.Repeat("x", 200), "an w.example. A 192.0.2.1", "ar z. A 192.0.2.1"}},
	} {
		for client, query := range fitQueries() {
			t.Run(name+", "+client, func(t *testing.T) {
				e := fitEntry(t, tt.rcode, tt.records...)
				for limit := 1; limit < len(e.body())+100; limit++ {
					checkFit(t, e, query, limit)
				}
			})
		}
	}
}

func TestFit(t *testing.T) {
	const (
		cname = "an www.example. 60 CNAME w.example."
		a1    = "an www.example. 60 A 192.0.2.1"
		a2    = "an www.example. 60 A 192.0.2.2"
		ns1   = "ns example. 900 NS ns1.example."
		ns2   = "ns example. 900 NS ns2.example."
		soa   = "ns example. 900 SOA ns.example. host.example. 1 7200 3600 86400 300"
	)
	for _, tt := range []struct {
		name    string
		records []string
		less    int // how many bytes the limit is below the full length
		client  string
		want    fitted
	}{
		{"part of an RRset, with TC", []string{a1, a2}, 1, "plain", fitted{AN: 1, TC: true}},
		{"part of an RRset, with EDNS", []string{a1, a2}, 1, "EDNS", fitted{AN: 1, TC: true}},
		{"no partial RRset with DO", []string{a1, a2}, 1, "DO", fitted{TC: true}},
		{"no CNAME without its target with DO", []string{cname, "an w.example. 60 A 192.0.2.1"}, 1, "DO", fitted{TC: true}},
		{"CNAME and part of an RRset", []string{cname, "an w.example. 60 A 192.0.2.1", "an w.example. 60 A 192.0.2.2"}, 1, "plain", fitted{AN: 2, TC: true}},
		{"glue is optional", []string{a1, "ar ns.example. 60 A 192.0.2.1"}, 1, "DO", fitted{AN: 1}},
		{"authority is optional and never partial", []string{a1, ns1, ns2}, 1, "plain", fitted{AN: 1}},
		{"authority is required with DO", []string{a1, ns1}, 1, "DO", fitted{TC: true}},
		{"SOA is required", []string{soa}, 1, "plain", fitted{TC: true}},
		{"SOA after a CNAME is required", []string{cname, soa}, 1, "plain", fitted{AN: 1, TC: true}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			e := fitEntry(t, dns.RcodeSuccess, tt.records...)
			query := fitQueries()[tt.client]
			var q dnswire.Query
			dnswire.ParseQuery(query, &q)
			whole := len(e.AppendReply(nil, query, &q, ReplyOptions{}))
			if d := cmp.Diff(tt.want, checkFit(t, e, query, whole-tt.less)); d != "" {
				t.Errorf("(-want +got):\n%s", d)
			}
		})
	}
}

func TestFitSRV(t *testing.T) {
	m := new(dns.Msg).SetQuestion("www.example.", dns.TypeSRV)
	m.Response = true
	for _, host := range []string{"a.example.", "b.example."} {
		header := dns.RR_Header{Name: "www.example.", Rrtype: dns.TypeSRV, Class: dns.ClassINET, Ttl: 60}
		m.Answer = append(m.Answer, &dns.SRV{Hdr: header, Target: host})
		header.Name, header.Rrtype = host, dns.TypeA
		m.Extra = append(m.Extra, &dns.A{Hdr: header, A: []byte{192, 0, 2, 1}})
	}
	e, _, _ := packResponse(t, m, nil)
	for do, want := range map[bool]int{false: 3, true: 2} {
		if n, _, tc := e.fit(e.Len()-1, do); n != want || !tc {
			t.Errorf("DO %v: %d records and TC %v, want %d and TC", do, n, tc, want)
		}
	}
}
