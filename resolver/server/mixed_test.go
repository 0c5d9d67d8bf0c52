//go:build linux

package server

import (
	"bytes"
	"context"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver"
)

// mixedAddr derives an address from a name, so that mixed-up responses are detected.
func mixedAddr(name string) string {
	h := fnv.New32a()
	_, _ = h.Write([]byte(dns.CanonicalName(name)))
	s := h.Sum32()
	return fmt.Sprintf("10.%d.%d.%d", byte(s>>16), byte(s>>8), byte(s))
}

// longAnswer records exceed a batch buffer and most EDNS sizes.
const longAnswer = 150

// mixedUpstream responds according to a name's first letter: slow, failing, nonexistent
// (x) or long.
func mixedUpstream(t testing.TB) *fakeForwarder {
	return &fakeForwarder{answer: func(_ context.Context, m *dns.Msg) error {
		q := m.Question[0]
		name := dns.CanonicalName(q.Name)
		switch name[0] {
		case 's':
			time.Sleep(time.Duration(len(name)%5) * time.Millisecond)
		case 'f':
			m.Rcode = dns.RcodeRefused
			return nil
		case 'x':
			m.Rcode = dns.RcodeNameError
			m.Ns = []dns.RR{rr(t, "example. 60 IN SOA ns.example. h.example. 1 2 3 4 5")}
			return nil
		}
		n := 1
		if name[0] == 'l' {
			n = longAnswer
		}
		for i := range n {
			addr := mixedAddr(name + strings.Repeat("+", i))
			m.Answer = append(m.Answer, rr(t, "%s 60 IN A %s", q.Name, addr))
		}
		return nil
	}}
}

// mixedQuery returns a random query and whether it should get a response.
func mixedQuery(t testing.TB, rng *rand.Rand, id uint16) (wire []byte, answered bool) {
	kinds := []string{"h", "h", "h", "s", "f", "x", "l", "m"}
	kind := kinds[rng.IntN(len(kinds))]
	name := fmt.Sprintf("%s%d.", kind, rng.IntN(20))
	if kind == "m" || kind == "s" { // unique, so it misses
		name = fmt.Sprintf("%s%d.", kind, rng.IntN(1<<30))
	}
	for range rng.IntN(3) {
		name += string(bytes.Repeat([]byte{byte('a' + rng.IntN(26)), byte('A' + rng.IntN(26))}, 1+rng.IntN(30))) + "."
	}
	name += "eXample."
	m := new(dns.Msg).SetQuestion(name, dns.TypeA)
	m.Id = id
	m.RecursionDesired = rng.IntN(2) == 0
	m.CheckingDisabled = rng.IntN(8) == 0
	switch rng.IntN(12) {
	case 1:
		m.Opcode = dns.OpcodeNotify
	case 2:
		m.Question[0].Qtype = dns.TypeAXFR
	case 3:
		m.Question = append(m.Question, m.Question[0])
	case 4:
		m.Question[0].Qclass = dns.ClassHESIOD
	}
	if rng.IntN(2) == 0 {
		m.SetEdns0(uint16(rng.IntN(5000)), rng.IntN(2) == 0)
		o := m.IsEdns0()
		switch rng.IntN(5) {
		case 0:
			o.Option = append(o.Option, &dns.EDNS0_PADDING{Padding: bytes.Repeat([]byte("p"), rng.IntN(1600))})
		case 1:
			o.SetVersion(1)
		case 2:
			o.Option = append(o.Option, &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: "0102030405060708"})
		}
	}
	wire, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	switch rng.IntN(10) {
	case 0: // cut
		if n := rng.IntN(len(wire)); n != dnswire.HeaderLen { // a bare header is not counted
			wire = wire[:n]
		}
	case 1: // trailing bytes, possibly beyond datagramLen
		wire = append(wire, bytes.Repeat([]byte("t"), rng.IntN(3000))...)
	case 2:
		wire[2] |= 0x80 // an answer
	}
	return wire, len(wire) >= dnswire.HeaderLen && wire[2]&0x80 == 0
}

// checkMixed validates the response to a query.
func checkMixed(query, answer []byte) error {
	var q dnswire.Query
	verdict := dnswire.ParseQuery(query[:min(len(query), datagramLen)], &q)
	a := new(dns.Msg)
	if err := a.Unpack(answer); err != nil {
		return err
	}

	question := func(msg []byte) []byte { return msg[dnswire.HeaderLen:q.QuestionEnd()] }
	opcode := int(query[2] >> 3 & 15)
	rd := query[2]&1 != 0
	cd := query[3]&0x10 != 0
	switch {
	case !a.Response || a.Opcode != opcode || a.RecursionDesired != rd || a.CheckingDisabled != cd:
		return fmt.Errorf("flags of %v", a)
	case q.NameLen == 0 && len(a.Question) > 0, q.NameLen > 0 && !bytes.Equal(question(answer), question(query)):
		return fmt.Errorf("question of %v", a)
	case len(answer) > int(q.UDPSize):
		return fmt.Errorf("%d bytes for %d", len(answer), q.UDPSize)
	case (a.IsEdns0() != nil) != q.EDNS:
		return fmt.Errorf("OPT of %v", a)
	}

	want := map[dnswire.Verdict]int{
		dnswire.FormErr: dns.RcodeFormatError,
		dnswire.NotImp:  dns.RcodeNotImplemented,
		dnswire.BadVers: dns.RcodeBadVers,
	}[verdict]
	if verdict != dnswire.Accept {
		if a.Rcode != want || len(a.Answer)+len(a.Ns) > 0 {
			return fmt.Errorf("want rcode %d and no records: %v", want, a)
		}
		return nil
	}
	records := 0
	switch kind := q.Name(query)[1]; {
	case q.Type == dnswire.TypeAXFR:
		want = dns.RcodeNotImplemented
	case kind == 'x':
		want = dns.RcodeNameError
	case kind == 'f':
		want = dns.RcodeServerFailure
	case kind != 'l':
		records = 1
	case !a.Truncated:
		records = longAnswer
	case int(q.UDPSize) > q.QuestionEnd()+longAnswer*16+11, q.DO && len(a.Answer) > 0, !q.DO && len(a.Answer) < 10:
		return fmt.Errorf("incorrectly truncated: %v", a)
	default:
		records = len(a.Answer)
	}
	if a.Rcode != want || len(a.Answer) != records {
		return fmt.Errorf("rcode %d and %d records, want %d and %d: %v", a.Rcode, len(a.Answer), want, records, a)
	}
	if a.Truncated {
		records = longAnswer // any of them may be left
	}
	mine := map[string]bool{}
	for i := range records {
		mine[mixedAddr(dns.CanonicalName(a.Question[0].Name)+strings.Repeat("+", i))] = true
	}
	for i, r := range a.Answer {
		if r.Header().Name != a.Question[0].Name {
			return fmt.Errorf("owner of %v", r)
		}
		if r, ok := r.(*dns.A); ok && !mine[r.A.String()] {
			return fmt.Errorf("record %d of %v", i, a)
		}
	}
	return nil
}

// TestMixedBatches sends bursts of hits, misses, failures and malformed queries. Each
// must get its own response and be counted once.
func TestMixedBatches(t *testing.T) {
	for listen, target := range map[string]string{"127.0.0.1:0": "127.0.0.1", "[::1]:0": "::1", "0.0.0.0:0": "127.0.0.2", "[::]:0": "::1"} {
		t.Run(listen, func(t *testing.T) {
			hostenv.RequireAddr(t, netip.MustParseAddr(target))
			srv := newTestServer(t, mixedUpstream(t))
			bound := serve(t, srv, listen, 1)
			addr := netip.AddrPortFrom(netip.MustParseAddr(target), bound.addr.Port())
			var wg sync.WaitGroup
			var expected atomic.Uint64
			const clients, rounds, burst = 4, 10, 48
			for i := range clients {
				c := dial(t, "udp", addr)
				wg.Go(func() {
					rng := rand.New(rand.NewPCG(uint64(i), 7))
					var id uint16
					buf := make([]byte, 65535)
					for range rounds {
						waiting := map[uint16][]byte{}
						for range burst {
							id++
							wire, answered := mixedQuery(t, rng, id)
							if answered {
								waiting[id] = wire
								expected.Add(1)
							}
							if _, err := c.Write(wire); err != nil {
								t.Error(err)
								return
							}
						}
						for len(waiting) > 0 {
							n, err := c.Read(buf)
							if err != nil {
								t.Errorf("%d without an answer: %v", len(waiting), err)
								return
							}
							q, ok := waiting[dnswire.ID(buf)]
							if !ok {
								t.Errorf("unexpected response %x", buf[:n])
								return
							}
							delete(waiting, dnswire.ID(buf))
							if err := checkMixed(q, buf[:n]); err != nil {
								t.Errorf("query %x: answer %x: %v", q, buf[:n], err)
							}
						}
					}
				})
			}
			wg.Wait()
			// The last datagrams may get no response, so wait for the counters.
			const sent = clients * rounds * burst
			s := srv.resolver.Stats()
			for start := time.Now(); s.Queries[resolver.UDP]+s.Dropped < sent && time.Since(start) < time.Minute; s = srv.resolver.Stats() {
				time.Sleep(time.Millisecond)
			}
			if s.Queries[resolver.UDP] != expected.Load() || s.Dropped != sent-expected.Load() {
				t.Errorf("sent %d, dropped %d, counted %d queries, want %d", sent, s.Dropped, s.Queries[resolver.UDP], expected.Load())
			}
		})
	}
}
