package cache

import (
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// nameInTTL returns a response whose second owner name is a compression pointer into
// the first record's TTL, where the bytes read as "a.".
func nameInTTL() []byte {
	msg, _ := responseA([]byte("\x03www\x07example\x03com\x00"), 0x0161, 2).Pack()
	second := dnswire.HeaderLen + 17 + 4 + 16
	msg[second] = 0xc0
	msg[second+1] = byte(dnswire.HeaderLen + 17 + 4 + 6 + 2)
	return msg
}

// targetInTTL is the same for a name in RDATA.
func targetInTTL() []byte {
	msg, _ := responseA([]byte("\x03www\x07example\x03com\x00"), 0x0161, 1).Pack()
	msg = append(msg, 0xc0, 12, 0, 12, 0, 1, 0, 0, 1, 0x61, 0, 2, 0xc0, byte(dnswire.HeaderLen+17+4+6+2))
	dnswire.SetCounts(msg, 1, 2, 0, 0)
	return msg
}

// Aging a TTL must not change a name that the upstream compressed into it.
func TestNameInTTL(t *testing.T) {
	for _, tt := range []struct {
		name string
		wire []byte
		got  func(dns.RR) string
	}{
		{"owner", nameInTTL(), func(rr dns.RR) string { return rr.Header().Name }},
		{"target", targetInTTL(), func(rr dns.RR) string { return rr.(*dns.PTR).Ptr }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			e, query, q := packResponse(t, unpack(t, tt.wire), nil)
			for _, age := range []time.Duration{0, 1, 100, 352} {
				var m dns.Msg
				if err := m.Unpack(e.AppendReply(nil, query, q, ReplyOptions{Now: age * time.Second})); err != nil {
					t.Fatal(err)
				}
				if got := tt.got(m.Answer[1]); got != "a." {
					t.Errorf("after %d s the name is %q", age, got)
				}
			}
		})
	}
}

// SRV targets must not be compressed (RFC 2782). Expanding them can exceed the maximum
// message size.
func TestTooLongWhenPacked(t *testing.T) {
	for _, tt := range []struct {
		name    string
		records int
		fits    bool
	}{{"fits", 1000, true}, {"too long", 2000, false}} {
		t.Run(tt.name, func(t *testing.T) {
			name := []byte("\x04_dns\x04_udp\x07example\x03com\x00")
			wire := dnswire.AppendQuery(nil, 1, dnswire.FlagQR, name, dns.TypeSRV, dnswire.ClassIN, nil)
			dnswire.SetCounts(wire, 1, uint16(tt.records), 0, 0)
			for i := range tt.records {
				wire = append(wire, 0xc0, 12)
				wire = append(wire, 0, 33, 0, 1, 0, 0, 1, 0x2c, 0, 8, 0, 0, 0, 0, byte(i>>8), byte(i), 0xc0, 12)
			}
			e, query, q := packResponse(t, unpack(t, wire), nil)
			var m dns.Msg
			if err := m.Unpack(e.AppendReply(nil, query, q, ReplyOptions{})); err != nil {
				t.Fatal(err)
			}
			if tt.fits && len(m.Answer) != tt.records || !tt.fits && m.Rcode != dns.RcodeServerFailure {
				t.Errorf("rcode %d, %d answers", m.Rcode, len(m.Answer))
			}
		})
	}
}

func TestManySets(t *testing.T) {
	m := new(dns.Msg)
	m.SetQuestion("www.example.com.", dns.TypeA)
	m.Response, m.Compress = true, true
	for i := range 200 {
		rr := &dns.A{Hdr: dns.RR_Header{Name: "www.example.com.", Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 300}, A: []byte{192, 0, 2, byte(i)}}
		if i > 0 {
			rr.Hdr.Name = string(rune('a'+i%26)) + string(rune('a'+i/26)) + ".example.com."
		}
		m.Answer = append(m.Answer, rr)
	}
	// The last record belongs to the first RRset.
	m.Answer = append(m.Answer, dns.Copy(m.Answer[0]))
	e, query, q := packResponse(t, m, nil)
	got := unpack(t, e.AppendReply(nil, query, q, ReplyOptions{}))
	if len(got.Answer) != len(m.Answer) {
		t.Fatalf("%d records, want %d", len(got.Answer), len(m.Answer))
	}
	for i, rr := range got.Answer {
		if rr.String() != m.Answer[i].String() {
			t.Errorf("record %d is %v, want %v", i, rr, m.Answer[i])
		}
	}
}

// Rotating addresses in place would overwrite a record between them, here and in the kernel.
func TestInterleavedAddressesAreNotRotated(t *testing.T) {
	m := responseA([]byte("\x03www\x07example\x03com\x00"), 300, 3)
	m.Answer[1].Header().Name = "example.com." // a pointer too, so all records have the same length
	if e, _, _ := packResponse(t, m, nil); e.View().Rotating != 0 {
		t.Errorf("%d records rotate", e.View().Rotating)
	}
}
