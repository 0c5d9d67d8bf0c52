//go:build linux && system

package node

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestUnusualQueries compares the responses with those on the same node before dnsguard starts.
// Only a client that cannot be reinjected may get an error from dnsguard instead.
func TestUnusualQueries(t *testing.T) {
	t.Parallel()
	// With CoreDNS's cache, a response would depend on the queries before it.
	n := newCoreDNSNode(t, ".:53 {\n kubernetes cluster.local\n forward . /etc/resolv.conf\n}\n")
	podUDP := clientPath{n.pod.Namespace, "udp"}
	queries := slices.Concat(unusualQueries(t, cartService), unusualQueries(t, cachedName))
	control := map[clientPath][]gist{}
	for _, p := range n.clientPaths() {
		for _, q := range queries {
			want, err := p.exchange(clusterIP4, q.wire, eventually)
			must(t, err)
			control[p] = append(control[p], want)
		}
	}
	compare := func(p clientPath, server netip.AddrPort) {
		for i, q := range queries {
			got, err := p.exchange(server, q.wire, eventually)
			if err != nil {
				t.Fatalf("%v to %v: %s: %v", p, server, q.name, err)
			}
			mayReject := p != podUDP && q.rejection != supported
			if mayReject && got == (gist{Rcode: q.rejection}) {
				continue
			}
			if want := control[p][i]; got != want {
				t.Errorf("%v to %v: %s: got %+v, want %+v", p, server, q.name, got, want)
			}
		}
	}

	d := n.startCache()
	compare(podUDP, clusterIP4) // begins without a lease, and with empty caches
	for _, server := range n.servers() {
		d.awaitKernelHit(func() { podUDP.resolve(server, cachedName) })
		for _, p := range n.clientPaths() {
			hits := d.metric("dnsguard_cache_hits_total")
			await(t, "a comparison that is not bypassed", func() bool {
				compare(p, server)
				return d.metric("dnsguard_cache_hits_total") > hits
			})
		}
	}
}

// TestUnsupportedQueryIsBypassed checks that such a query is reported like any other bypassed one,
// and that a policy applies to it at once, even if the pod still has a lease.
func TestUnsupportedQueryIsBypassed(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	podUDP := clientPath{n.pod.Namespace, "udp"}
	update, err := new(dns.Msg).SetUpdate("example.com.").Pack() // CoreDNS's NOTIMP has no question
	must(t, err)
	d := n.startCache()
	log := new(logBuffer)
	logger := n.program(log, "log", "--config", d.config, "--failed")
	defer logger.Kill()

	await(t, "the query in the metrics and the log", func() bool {
		_, err := podUDP.exchange(clusterIP4, update, eventually)
		must(t, err)
		return d.metric("dnsguard_intercept_bypassed_total", `reason="unsupported_packet"`) > 0 &&
			d.metric("dnsguard_responses_total", `source="bypass"`) > 0 &&
			containsAll(log.String(), []string{"default/client", "NOTIMP", "bypass"})
	})
	if got := d.metric("dnsguard_responses_total", `source="local"`); got != 0 {
		t.Errorf("%v responses are counted as local", got)
	}

	d.awaitKernelHit(func() { podUDP.resolve(clusterIP4, cachedName) })
	n.denyEgress(n.pod.IP4)
	for _, server := range []netip.AddrPort{clusterIP4, linkLocal4} {
		if got, err := podUDP.exchange(server, update, pollTimeout); err == nil {
			t.Errorf("a denied pod got %+v from %v", got, server)
		}
	}
}

// unusualQuery is a message that no libc sends.
type unusualQuery struct {
	name string
	wire []byte
	// rejection is the error that dnsguard sends if it cannot reinject the query, or supported.
	rejection int
}

const supported = dns.RcodeSuccess

// unusualQueries returns variations of an A query for name. CoreDNS responds to all of them.
func unusualQueries(t *testing.T, name string) []unusualQuery {
	t.Helper()
	const (
		formErr = dns.RcodeFormatError
		notImp  = dns.RcodeNotImplemented

		// Offsets in a message.
		flags    = 2
		qdCount  = 4
		anCount  = 6
		arCount  = 10
		question = 12
	)
	with := func(change func(*dns.Msg)) []byte {
		m := new(dns.Msg).SetQuestion(name, dns.TypeA)
		m.Compress = true
		change(m)
		wire, err := m.Pack()
		must(t, err)
		return wire
	}
	withOPT := func(change func(*dns.OPT)) []byte {
		return with(func(m *dns.Msg) { change(m.SetEdns0(1232, false).IsEdns0()) })
	}
	option := func(code uint16, value []byte) []byte {
		return withOPT(func(o *dns.OPT) { o.Option = []dns.EDNS0{&dns.EDNS0_LOCAL{Code: code, Data: value}} })
	}
	plain := with(func(*dns.Msg) {})
	edns := withOPT(func(*dns.OPT) {})
	set := func(offset int, value uint16) []byte {
		wire := slices.Clone(plain)
		binary.BigEndian.PutUint16(wire[offset:], value)
		return wire
	}
	qclass := len(plain) - 2
	qtype := qclass - 2
	record, err := dns.NewRR(name + " A 192.0.2.66")
	must(t, err)

	return []unusualQuery{
		{"no flags", set(flags, 0), supported},
		{"all flags and an rcode", set(flags, 0x07ff), supported},
		{"opcode IQUERY", set(flags, dns.OpcodeIQuery<<11), notImp},
		{"opcode STATUS", set(flags, dns.OpcodeStatus<<11), notImp},
		{"opcode NOTIFY", set(flags, dns.OpcodeNotify<<11), notImp},
		{"opcode UPDATE", set(flags, dns.OpcodeUpdate<<11), notImp},
		{"opcode 15", set(flags, 15<<11), notImp},

		{"class 0", set(qclass, 0), supported},
		{"class CH", set(qclass, dns.ClassCHAOS), supported},
		{"class HS", set(qclass, dns.ClassHESIOD), supported},
		{"class NONE", set(qclass, dns.ClassNONE), supported},
		{"class ANY", set(qclass, dns.ClassANY), supported},

		{"type 0", set(qtype, 0), supported},
		{"type ANY", set(qtype, dns.TypeANY), supported},
		{"type 65535", set(qtype, 65535), supported},
		{"type MAILA", set(qtype, dns.TypeMAILA), supported},
		{"type MAILB", set(qtype, dns.TypeMAILB), supported},
		{"type OPT", set(qtype, dns.TypeOPT), formErr},
		{"type TKEY", set(qtype, dns.TypeTKEY), notImp},
		{"type TSIG", set(qtype, dns.TypeTSIG), notImp},
		{"type AXFR", set(qtype, dns.TypeAXFR), notImp},
		{"type IXFR", with(func(m *dns.Msg) { m.SetIxfr(name, 1, ".", ".") }), formErr},

		{"no question", set(qdCount, 0), formErr},
		{"two questions", with(func(m *dns.Msg) { m.Question = slices.Repeat(m.Question, 2) }), formErr},
		{"answer record", with(func(m *dns.Msg) { m.Answer = []dns.RR{record} }), formErr},
		{"authority record", with(func(m *dns.Msg) { m.Ns = []dns.RR{record} }), formErr},
		{"additional record", with(func(m *dns.Msg) { m.Extra = []dns.RR{record} }), supported},
		{"missing answer record", set(anCount, 1), formErr},
		{"missing additional record", set(arCount, 1), formErr},
		{"TSIG", with(func(m *dns.Msg) { m.SetTsig("key.", dns.HmacSHA256, 300, 1) }), notImp},

		{"trailing zeros", slices.Concat(plain, make([]byte, 4)), supported},
		{"trailing type and class", slices.Concat(plain, plain[qtype:]), supported},
		{"bare header", set(qdCount, 0)[:question], formErr},
		{"ends after the header", plain[:question], formErr},
		{"ends in the name", plain[:question+2], formErr},
		{"ends after the name", plain[:qtype], formErr},
		{"ends after the type", plain[:qclass], formErr},
		{"ends in the OPT record", edns[:len(edns)-3], formErr},

		{"pointer to the root", slices.Concat(plain[:qtype-1], []byte{0xc0, anCount}, plain[qtype:]), formErr},
		{"pointer loop", set(question, 0xc000|question), formErr},
		{"reserved label type", set(question, 0x4100), formErr},

		{"EDNS version 1", withOPT(func(o *dns.OPT) { o.SetVersion(1) }), dns.RcodeBadVers},
		{"EDNS size 0", withOPT(func(o *dns.OPT) { o.SetUDPSize(0) }), supported},
		{"reserved EDNS flags", withOPT(func(o *dns.OPT) { o.SetZ(0x3fff) }), supported},
		{"OPT record with an owner", withOPT(func(o *dns.OPT) { o.Hdr.Name = name }), formErr},
		{"two OPT records", with(func(m *dns.Msg) { m.SetEdns0(1232, false).SetEdns0(1232, false) }), formErr},
		{"unknown option", option(65001, []byte("x")), supported},
		{"short cookie", option(dns.EDNS0COOKIE, make([]byte, 7)), formErr},
		{"long cookie", option(dns.EDNS0COOKIE, make([]byte, 41)), formErr},
		{"subnet of 33 bits", option(dns.EDNS0SUBNET, []byte{0, 1, 33, 0, 192, 0, 2, 1}), formErr},
		{"subnet with a long address", option(dns.EDNS0SUBNET, []byte{0, 1, 24, 0, 192, 0, 2, 0, 0}), formErr},
		{"padding beyond the ring's frame size", option(dns.EDNS0PADDING, make([]byte, 430)), supported},

		{"plain, after all the others", plain, supported},
	}
}

// gist is what a client takes from a response.
type gist struct {
	Rcode  int
	Answer string // without TTLs
}

// exchange sends any message from a new socket.
func (p clientPath) exchange(server netip.AddrPort, query []byte, timeout time.Duration) (gist, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	wire, err := testbed.Exchange(ctx, p.ns, p.network, server, query)
	if err != nil {
		return gist{}, err
	}
	var m dns.Msg
	if err := m.Unpack(wire); err != nil {
		return gist{}, fmt.Errorf("unpack %x: %w", wire, err)
	}
	var records []string
	for _, rr := range m.Answer {
		rr.Header().Ttl = 0
		records = append(records, rr.String())
	}
	slices.Sort(records)
	return gist{Rcode: m.Rcode, Answer: strings.Join(records, "\n")}, nil
}
