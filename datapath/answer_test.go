package datapath

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
)

// BPF_PROG_TEST_RUN's packets come from the loopback device.
const loopback = 1

// answered is the verdict on a query that the program has answered: TC_ACT_REDIRECT.
const answered = 7

// bench runs the programs on made-up packets, without any link.
type bench struct {
	*Tap
	t testing.TB
}

// benchServers are the DNS Service's addresses there.
var benchServers = []netip.Addr{netip.MustParseAddr("10.96.0.10"), netip.MustParseAddr("fd00::a")}

func newBench(t testing.TB) *bench {
	testenv.Require(t)
	b, err := New(Config{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = b.Close() })
	if err := b.Update(Settings{Servers: benchServers}); err != nil {
		t.Fatal(err)
	}
	return &bench{b, t}
}

// query returns the frame of a query to the DNS Service; its checksum may be left to the device.
func (b *bench) query(is4, offloaded bool, msg []byte) frame {
	client, server, proto := netip.MustParseAddr("fd00::2"), netip.MustParseAddr("fd00::a"), uint16(unix.ETH_P_IPV6)
	if is4 {
		client, server, proto = netip.MustParseAddr("10.244.0.2"), netip.MustParseAddr("10.96.0.10"), unix.ETH_P_IP
	}
	head := frame(make([]byte, maxHeaders)) // of an answer
	binary.BigEndian.PutUint16(head[12:], proto)
	copy(head.addresses(), append(server.AsSlice(), client.AsSlice()...))
	copy(head[head.udp():], []byte{0, 53, 0x9c, 0x40})
	f := head.reply(append(make([]byte, maxHeaders), msg...))
	if offloaded {
		udp := f.udp()
		binary.LittleEndian.PutUint16(f[udp+6:], fold(sum(f.addresses(), unix.IPPROTO_UDP<<8)+sum(f[udp+4:udp+6], 0)))
	}
	return f
}

// prove lets both clients of query be served.
func (b *bench) prove(f frame) {
	c := programClient{Link: loopback}
	c.Address.A, c.Server.A = f.ends()
	if err := b.objects.Proofs.Put(c, programProof{Seen: b.now()}); err != nil {
		b.t.Fatal(err)
	}
	b.control.Alive = b.now()
}

// answer is what the program makes of a query that is in the cache; nil: it left it to the daemon.
func (b *bench) answer(f frame) frame {
	verdict, out, err := b.objects.TapIngress.Test(f)
	if err != nil {
		b.t.Fatal(err)
	}
	if verdict != answered {
		return nil
	}
	return out
}

// checkFrame checks what is around an answer: ends, lengths, checksums.
func checkFrame(t testing.TB, query, answer frame, offloaded bool) {
	t.Helper()
	want := query.reply(append(make([]byte, maxHeaders), answer.message()...))
	udp := want.udp()
	switch {
	case offloaded:
		binary.LittleEndian.PutUint16(want[udp+6:], fold(sum(want.addresses(), unix.IPPROTO_UDP<<8)+sum(want[udp+4:udp+6], 0)))
	case want.is4():
		want[udp+6], want[udp+7] = 0, 0 // none
	}
	// Identification and flags of IPv4 stay as the client sent them.
	if want.is4() {
		copy(want[ethLen+4:ethLen+8], answer[ethLen+4:ethLen+8])
		want[ethLen+10], want[ethLen+11] = 0, 0
		binary.LittleEndian.PutUint16(want[ethLen+10:], ^fold(sum(want[ethLen:udp], 0)))
	}
	if diff := cmp.Diff([]byte(want), []byte(answer)); diff != "" {
		t.Errorf("frame (-want +got):\n%s", diff)
	}
}

// compare stores the answer in a cache and in the kernel, has both answer the query, and reports
// whether the kernel did.
func (b *bench) compare(t testing.TB, answer, query []byte, age time.Duration, is4, offloaded bool) bool {
	t.Helper()
	var r dnswire.Response
	var q dnswire.Query
	if dnswire.ParseResponse(answer, &r) != nil || dnswire.ParseQuery(query, &q) != dnswire.Accept {
		return false
	}
	c, err := cache.New(1 << 20)
	if err != nil {
		t.Fatal(err)
	}
	key := cache.AppendKey(nil, q.Name(query), q.Type, q.Class, false, false)
	c.Store(key, answer, &r, 0, cache.Terms{Positive: 24 * time.Hour, Negative: 24 * time.Hour})
	e, kind := c.Peek(key, age)
	if kind != cache.Positive && kind != cache.Negative || q.Class != dnswire.ClassIN {
		return false
	}
	if err := b.Learn(key[:len(key)-5], q.Type, int64(b.now()), func() *Answer { return viewed(e, age) }); err != nil {
		t.Fatal(err)
	}
	f := b.query(is4, offloaded, query)
	b.prove(f)
	got := b.answer(f)
	if got == nil {
		return false
	}
	want := e.AppendReply(nil, query, &q, cache.ReplyOptions{Now: age, Limit: int(q.UDPSize)})
	if diff := cmp.Diff(want, got.message()); diff != "" {
		t.Errorf("query %x, answer %x: (-cache +kernel)\n%s", query, answer, diff)
	}
	checkFrame(t, f, got, offloaded)
	return true
}

func viewed(e cache.Entry, now time.Duration) *Answer {
	v := e.View()
	return &Answer{Flags: v.Flags, Counts: v.Counts, Body: v.Records, TTLs: v.TTLs, First: v.First, Rotating: v.Rotating, Age: now - v.Stored, Left: e.TTL(now)}
}

// The kernel's answers are the cache's, octet by octet.
func TestAnswers(t *testing.T) {
	b := newBench(t)
	soa := "example.com. 300 IN SOA ns.example.com. host.example.com. 1 7200 900 1209600 86400"
	for _, c := range []struct {
		name      string
		query     func(*dns.Msg)
		records   []string // of the answer section
		authority string
		reply     func(*dns.Msg)
		age       time.Duration
		left      bool // to the daemon
	}{
		{name: "plain", records: []string{"api.example.com. 60 IN A 192.0.2.1"}},
		{name: "aged", records: []string{"api.example.com. 60 IN A 192.0.2.1"}, age: 59500 * time.Millisecond},
		{name: "EDNS", records: []string{"api.example.com. 60 IN A 192.0.2.1"}, query: func(m *dns.Msg) { m.SetEdns0(1232, false) }},
		{name: "small EDNS size", records: []string{"api.example.com. 60 IN A 192.0.2.1"}, query: func(m *dns.Msg) { m.SetEdns0(100, false) }},
		{name: "case", records: []string{"api.example.com. 60 IN A 192.0.2.1"}, query: func(m *dns.Msg) { m.Question[0].Name = "aPi.ExAmPlE.cOm." }},
		{name: "no recursion desired", records: []string{"api.example.com. 60 IN A 192.0.2.1"}, query: func(m *dns.Msg) { m.RecursionDesired = false }},
		{name: "authentic, asked for", records: []string{"api.example.com. 60 IN A 192.0.2.1"}, query: func(m *dns.Msg) { m.AuthenticatedData = true }, reply: func(m *dns.Msg) { m.AuthenticatedData = true }},
		{name: "authentic, not asked for", records: []string{"api.example.com. 60 IN A 192.0.2.1"}, reply: func(m *dns.Msg) { m.AuthenticatedData = true }},
		{name: "authoritative", records: []string{"api.example.com. 60 IN A 192.0.2.1"}, reply: func(m *dns.Msg) { m.Authoritative = true }},
		{name: "alias", records: []string{"api.example.com. 60 IN CNAME www.example.com.", "www.example.com. 30 IN A 192.0.2.1", "www.example.com. 30 IN A 192.0.2.2"}, age: 1500 * time.Millisecond},
		{name: "several addresses", records: []string{"api.example.com. 60 IN A 192.0.2.1", "api.example.com. 60 IN A 192.0.2.2", "api.example.com. 60 IN A 192.0.2.3"}},
		{name: "NODATA", authority: soa, age: 2500 * time.Millisecond},
		{name: "NXDOMAIN", authority: soa, reply: func(m *dns.Msg) { m.Rcode = dns.RcodeNameError }, query: func(m *dns.Msg) { m.SetEdns0(1232, false) }},
		{name: "DNSSEC", records: []string{"api.example.com. 60 IN A 192.0.2.1"}, query: func(m *dns.Msg) { m.SetEdns0(1232, true) }, left: true},
		{name: "checking disabled", records: []string{"api.example.com. 60 IN A 192.0.2.1"}, query: func(m *dns.Msg) { m.CheckingDisabled = true }, left: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			reply := new(dns.Msg).SetQuestion("api.example.com.", dns.TypeA)
			reply.Response, reply.RecursionAvailable, reply.Compress = true, true, true
			for _, text := range c.records {
				reply.Answer = append(reply.Answer, rr(t, text))
			}
			if c.authority != "" {
				reply.Ns = append(reply.Ns, rr(t, c.authority))
			}
			if c.reply != nil {
				c.reply(reply)
			}
			for id := range uint16(4) {
				query := new(dns.Msg).SetQuestion("api.example.com.", dns.TypeA)
				query.Id = id * 21845
				if c.query != nil {
					c.query(query)
				}
				for _, is4 := range []bool{true, false} {
					if !b.compare(t, pack(t, reply), pack(t, query), c.age, is4, true) != c.left {
						t.Errorf("id %d, IPv4 %v: left to the daemon: %v, want %v", query.Id, is4, !c.left, c.left)
					}
				}
				if !b.compare(t, pack(t, reply), pack(t, query), c.age, true, false) != c.left {
					t.Errorf("a complete checksum: left to the daemon: %v, want %v", !c.left, c.left)
				}
			}
		})
	}
}

func rr(t testing.TB, text string) dns.RR {
	t.Helper()
	r, err := dns.NewRR(text)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func pack(t testing.TB, m *dns.Msg) []byte {
	t.Helper()
	b, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// FuzzAnswers has the kernel and the cache answer whatever query from whatever answer.
func FuzzAnswers(f *testing.F) {
	b := newBench(f)
	for _, records := range [][]string{
		{"a.example. 60 IN A 192.0.2.1", "a.example. 60 IN A 192.0.2.2", "a.example. 60 IN A 192.0.2.3"},
		{"a.example. 60 IN CNAME b.example.", "b.example. 30 IN AAAA 2001:db8::1", "b.example. 30 IN AAAA 2001:db8::2"},
		{"a.example. 60 IN MX 10 a.example.", "a.example. 60 IN MX 20 b.example."},
	} {
		m := new(dns.Msg).SetQuestion("a.example.", rr(f, records[len(records)-1]).Header().Rrtype)
		query := pack(f, m)
		m.Response, m.Compress = true, true
		for _, text := range records {
			m.Answer = append(m.Answer, rr(f, text))
		}
		f.Add(pack(f, m), query, uint16(3), true, true)
		f.Add(pack(f, m), pack(f, m.Copy().SetEdns0(1400, false)), uint16(0), false, true)
	}
	f.Fuzz(func(t *testing.T, answer, query []byte, age uint16, is4, offloaded bool) {
		if len(query) <= frameMax-maxHeaders {
			b.compare(t, answer, query, time.Duration(age)*time.Second+time.Second/2, is4, offloaded)
		}
	})
}

// A client that computes its checksums gets a right one, also where its own looks as if it was left
// to the device.
func TestAmbiguousChecksum(t *testing.T) {
	b := newBench(t)
	for name, wire := range map[string]string{"Api.example.com.": "\x03api\x07example\x03com\x00", "even.example.com.": "\x04even\x07example\x03com\x00"} {
		if err := b.Learn([]byte(wire), dns.TypeA, 1, func() *Answer { return &Answer{Left: time.Minute} }); err != nil {
			t.Fatal(err)
		}
		for _, edns := range []bool{false, true} {
			for _, is4 := range []bool{true, false} {
				m := new(dns.Msg).SetQuestion(name, dns.TypeA)
				if edns {
					m.SetEdns0(1232, false)
				}
				msg := pack(t, m)
				for id := range 1 << 16 {
					binary.BigEndian.PutUint16(msg, uint16(id))
					f, offloaded := b.query(is4, false, msg), b.query(is4, true, msg)
					if !bytes.Equal(f, offloaded) {
						continue
					}
					b.prove(f)
					if got := b.ingress(f); got != taken {
						t.Errorf("%s, EDNS %v, IPv4 %v, id %d: the query is %s, want %s", name, edns, is4, id, got, taken)
					}
				}
			}
		}
	}
}
