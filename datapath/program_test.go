//go:build linux

package datapath

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/btf"
	"github.com/cilium/ebpf/rlimit"
	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
	"github.com/dnsguard/dnsguard/internal/util/histogram"
)

// loopback is the interface that BPF_PROG_TEST_RUN attributes packets to. Its MAC is zero.
const loopback = 1

// runner runs the programs on crafted frames, without attaching them or sending anything.
type runner struct {
	*Datapath
	t testing.TB
}

func newRunner(t testing.TB) runner {
	testenv.Require(t)
	d, err := New(Config{HeartbeatTimeout: time.Hour})
	must(t, err)
	t.Cleanup(func() { must(t, d.Close()) })
	must(t, d.Update(Settings{Servers: serviceIPs}), d.objects.Veths.Put(uint32(loopback), programVeth{}),
		d.SetLease(ipv4.key(), time.Hour), d.SetLease(ipv6.key(), time.Hour))
	d.Beat()
	return runner{d, t}
}

const clientPort = 40000

// key returns the runner's client.
func (f family) key() Key { return Key{loopback, f.host(2), f.service} }

func (k Key) query(msg []byte) frame {
	client := endpoint{mac: [6]byte{2, 3, 4, 5, 6, 7}, addr: k.Client, port: clientPort}
	server := endpoint{addr: k.Server, port: dnsPort}
	return udpFrame(nil, client, server, msg)
}

func (k Key) response(msg []byte) frame {
	client, server := k.query(nil).endpoints()
	return udpFrame(nil, server, client, msg)
}

// offloaded replaces the checksum with the sum of the pseudo header, as a local socket leaves it.
func offloaded(f frame) frame {
	length := f.get16(f.l4() + udpLengthField)
	f.put16(f.l4()+udpChecksum, checksum(f.addresses(), unix.IPPROTO_UDP+length))
	return f
}

type verdict string

const (
	passed   verdict = "passed"
	dropped  verdict = "dropped"
	answered verdict = "answered"
	missed   verdict = "delivered as a query"
	consumed verdict = "delivered as a probe reply"
	reported verdict = "delivered as an indirect reply"
)

// The programs' return values, from linux/pkt_cls.h.
const (
	tcActUnspec   = 1<<32 - 1
	tcActShot     = 2
	tcActRedirect = 7
)

func (r runner) run(program *ebpf.Program, f frame) (verdict, frame) {
	r.t.Helper()
	opts := ebpf.RunOptions{Data: f, DataOut: make([]byte, 2048)}
	action, err := program.Run(&opts)
	must(r.t, err)
	rec, delivered := r.nextRecord()
	switch {
	case action == tcActRedirect && !delivered:
		return answered, opts.DataOut
	case action == tcActUnspec && !delivered && bytes.Equal(f, opts.DataOut):
		return passed, nil
	case action == tcActShot && !delivered:
		return dropped, nil
	case action == tcActShot && rec.kind == programKindRECORD_QUERY && bytes.Equal(f, rec.data):
		return missed, nil
	case action == tcActShot && rec.kind == programKindRECORD_PROBE_REPLY && bytes.Equal(f.payload(), rec.data):
		return consumed, nil
	case action == tcActShot && rec.kind == programKindRECORD_INDIRECT_REPLY:
		return reported, nil
	}
	r.t.Fatalf("frame %x: action %d, result %x, record %x", f, action, opts.DataOut, rec)
	return "", nil
}

// expect checks the verdict for a frame from a pod.
func (r runner) expect(what string, f frame, want verdict) {
	r.t.Helper()
	if got, _ := r.run(r.objects.DnsguardIngress, f); got != want {
		r.t.Errorf("%s (IPv4 %v): %s, want %s", what, f.is4(), got, want)
	}
}

func (r runner) expectBypass(what string, f frame, why Reason) {
	r.t.Helper()
	want := r.Stats()
	want.Bypassed++
	want.BypassedBy[why]++
	r.expect(what, f, passed)
	if diff := cmp.Diff(want, r.Stats()); diff != "" {
		r.t.Errorf("%s: stats (-want +got):\n%s", what, diff)
	}
}

// cached puts an answer into the kernel and returns a query for it.
func (r runner) cached(f family) frame {
	r.Put(wireName(r.t, testName), dns.TypeA, newEntry(r.t, addresses(r.t, 1), 0), 1500*time.Millisecond)
	return offloaded(f.key().query(pack(r.t, newQuery())))
}

func TestAdmission(t *testing.T) {
	r := newRunner(t)
	for _, f := range families {
		k, query := f.key(), r.cached(f)
		if used := r.LastUsed(k); !used.IsZero() {
			t.Errorf("LastUsed = %v before the first query", used)
		}
		r.expect("lease", query, answered)
		if used := r.LastUsed(k); time.Since(used).Abs() > timeout {
			t.Errorf("LastUsed = %v after a query", used)
		}
		r.expect("another client", offloaded(Key{loopback, f.host(3), f.service}.query(query.payload())), missed)
		r.expect("another server", Key{loopback, k.Client, f.service.Next()}.query(query.payload()), passed)
		r.expectBypass("IP fragment", k.query(make([]byte, 2000)).fragments(1)[0], ReasonUnsupported)
		r.expectBypass("oversized query", k.query(make([]byte, 600)), ReasonUnsupported)

		must(t, r.Update(Settings{Servers: serviceIPs, Exclude: []netip.Prefix{f.pods}}))
		r.expectBypass("excluded", query, ReasonExcluded)
		for _, whole := range families {
			all := netip.PrefixFrom(whole.service, 0).Masked()
			must(t, r.Update(Settings{Servers: serviceIPs, Exclude: []netip.Prefix{all}}))
			if whole == f {
				r.expectBypass("its family is excluded", query, ReasonExcluded)
			} else {
				r.expect("the other family is excluded", query, answered)
			}
		}
		must(t, r.Update(Settings{Servers: serviceIPs, BypassAll: true}))
		r.expectBypass("BypassAll", query, ReasonDisabled)
		r.Pause()
		r.expectBypass("BypassAll while paused", query, ReasonDisabled)
		r.Beat()
		must(t, r.Update(Settings{Servers: serviceIPs}))
		r.state.Heartbeat = r.now() - nanos(2*time.Hour)
		r.expectBypass("old heartbeat", query, ReasonDaemonDown)
		r.Beat()
		r.Suspend()
		r.expectBypass("suspended", query, ReasonDaemonSlow)
		r.Beat()

		must(t, r.DeleteLease(k), r.SetLease(Key{loopback + 1, k.Client, k.Server}, time.Hour))
		r.expect("lease on another veth", query, missed)
		r.run(r.objects.DnsguardEgress, k.response(pack(t, addresses(t, 1))))
		r.expect("after a response from kube-dns", query, missed)
		must(t, r.SetLease(k, 0))
		r.expect("expired lease", query, missed)
		must(t, r.SetBypass(k, ReasonUnverified, time.Hour))
		r.expectBypass("unverified", query, ReasonUnverified)
		must(t, r.SetBypass(k, ReasonDenied, time.Hour))
		r.expectBypass("denied", query, ReasonDenied)
		must(t, r.SetBypass(k, ReasonDenied, 0))
		r.expect("expired denial", query, missed)
	}
	mapped := Key{loopback, ipv6.host(2), netip.AddrFrom16(ipv4.service.As16())}
	r.expect("IPv4-mapped server", mapped.query(pack(t, newQuery())), passed)
}

// expectProbe registers a probe without sending it.
func (r runner) expectProbe(k Key, id uint16, ttl time.Duration) {
	must(r.t, r.objects.Probes.Put(programProbeKey{Address: kernelAddr(k.Client), Port: clientPort},
		programProbe{Expires: r.now() + nanos(ttl), Client: k.kernel(), Id: id}))
}

func TestProbeReplies(t *testing.T) {
	r := newRunner(t)
	for _, c := range []struct {
		name string
		ttl  time.Duration
		ids  []uint16
		want []verdict
	}{
		{"consumed once", time.Hour, []uint16{7, 7}, []verdict{consumed, passed}},
		{"cancelled by a wrong guess", time.Hour, []uint16{8, 7}, []verdict{passed, passed}},
		{"too late", 0, []uint16{7}, []verdict{passed}},
	} {
		for _, f := range families {
			r.expectProbe(f.key(), 7, c.ttl)
			for i, id := range c.ids {
				m := addresses(t, 1)
				m.Id = id
				if got, _ := r.run(r.objects.DnsguardEgress, f.key().response(pack(t, m))); got != c.want[i] {
					t.Errorf("%s, %s: response %d %s, want %s", c.name, f.name, i, got, c.want[i])
				}
			}
		}
	}
}

func TestProbeReplyMustRetraceThePath(t *testing.T) {
	r := newRunner(t)
	reply := addresses(t, 1)
	for _, f := range families {
		k := f.key()
		for _, probed := range []Key{{loopback + 1, k.Client, k.Server}, {loopback, k.Client, k.Server.Next()}} {
			r.expectProbe(probed, reply.Id, time.Hour)
			if got, _ := r.run(r.objects.DnsguardEgress, k.response(pack(t, reply))); got != passed {
				t.Errorf("probe for %v: a response to %v was %s", probed, k, got)
			}
		}
	}
}

// portUnreachable returns the ICMP error with which a pod rejects a datagram.
func portUnreachable(rejected frame) frame {
	src, dst := rejected.endpoints()
	f := udpFrame(nil, dst, src, rejected[ethLen:]) // ICMP's header is as long as UDP's
	copy(f[:6], make([]byte, 6))
	if f.is4() {
		f[ethLen+9] = unix.IPPROTO_ICMP
		copy(f[f.l4():], []byte{3, 3, 0, 0, 0, 0, 0, 0})
	} else {
		f[ethLen+6] = unix.IPPROTO_ICMPV6
		copy(f[f.l4():], []byte{1, 4, 0, 0, 0, 0, 0, 0})
	}
	return f
}

func TestProbeReplyRejectedByThePod(t *testing.T) {
	r, reply := newRunner(t), addresses(t, 1)
	for _, f := range families {
		k := f.key()
		rejection := portUnreachable(k.response(pack(t, reply)))
		r.expect("no probe", rejection, passed)
		r.expectProbe(Key{loopback + 1, k.Client, k.Server}, reply.Id, time.Hour)
		r.expect("another pod's probe", rejection, passed)
		r.expectProbe(k, reply.Id+1, time.Hour)
		r.expect("another ID", rejection, passed)
		r.expectProbe(k, reply.Id, time.Hour)
		r.expect("the pod's probe", rejection, reported)
		r.expect("again", rejection, passed)
	}
}

func TestPauseServesOnlyHits(t *testing.T) {
	r := newRunner(t)
	k := ipv4.key()
	query := r.cached(ipv4)
	r.state.Heartbeat = 0
	r.Pause()
	r.expect("hit", query, answered)

	must(t, r.SetBypass(k, ReasonUnverified, time.Hour))
	r.expectBypass("revoked lease", query, ReasonUnverified)
	must(t, r.SetLease(k, 0))
	r.expectBypass("expired lease", query, ReasonDaemonSlow)
	must(t, r.SetLease(k, time.Hour))
	r.expect("renewed lease", query, answered)

	r.Invalidate(func(string) bool { return true })
	r.expectBypass("miss", query, ReasonDaemonSlow)
	r.state.Heartbeat = r.now() - nanos(2*time.Hour)
	r.expectBypass("old heartbeat", query, ReasonDaemonDown)
	r.Beat()
	r.expect("miss after the pause", query, missed)
}

func TestProbeRepliesSurviveAPause(t *testing.T) {
	r, reply := newRunner(t), addresses(t, 1)
	r.Pause()
	r.expectProbe(ipv4.key(), reply.Id, time.Hour)
	_, err := r.objects.DnsguardEgress.Run(&ebpf.RunOptions{Data: ipv4.key().response(pack(t, reply))})
	must(t, err)
	r.Pause()
	if rec, ok := r.nextRecord(); !ok || rec.kind != programKindRECORD_PROBE_REPLY {
		t.Error("the reply was discarded")
	}
}

func TestFullRingFailsOpen(t *testing.T) {
	r := newRunner(t)
	const flood = 3000
	miss := ipv4.key().query(pack(t, new(dns.Msg).SetQuestion("miss.", dns.TypeA)))
	run := func(what string, program *ebpf.Program, f frame, repeat, want uint32) {
		t.Helper()
		if got, err := program.Run(&ebpf.RunOptions{Data: f, Repeat: repeat}); err != nil || got != want {
			t.Errorf("%s: action %d, %v; want %d", what, got, err, want)
		}
	}
	run("miss", r.objects.DnsguardIngress, miss, flood, tcActUnspec)
	// A new quota stands for another pod. Five floods leave room, and the sixth fills the ring.
	for range 5 {
		must(t, r.objects.Veths.Put(uint32(loopback), programVeth{}))
		run("another pod's miss", r.objects.DnsguardIngress, miss, 1, tcActShot)
		run("its flood", r.objects.DnsguardIngress, miss, flood, tcActUnspec)
	}
	must(t, r.objects.Veths.Put(uint32(loopback), programVeth{}))
	run("miss, ring full", r.objects.DnsguardIngress, miss, 1, tcActUnspec)
	run("hit", r.objects.DnsguardIngress, r.cached(ipv4), 1, tcActRedirect)
	reply := addresses(t, 1)
	r.expectProbe(ipv4.key(), reply.Id, time.Hour)
	run("probe reply", r.objects.DnsguardEgress, ipv4.key().response(pack(t, reply)), 1, tcActShot)
	r.state.OldestRecord -= nanos(time.Hour / 2)
	run("miss, ring not read for long", r.objects.DnsguardIngress, miss, 1, tcActUnspec)
	must(t, r.Update(Settings{Servers: serviceIPs, Outage: true}))
	run("miss, not counted as slow during an outage", r.objects.DnsguardIngress, miss, 1, tcActUnspec)

	var queries, probeReplies uint64
	for rec, ok := r.nextRecord(); ok; rec, ok = r.nextRecord() {
		if rec.kind == programKindRECORD_PROBE_REPLY {
			probeReplies++
		} else {
			queries++
		}
	}
	// A signal restarts the repetitions, so there may have been more than flood.
	if s := r.Stats(); s.Delivered != queries || s.BypassedBy[ReasonRingFull] < flood-queries || s.BypassedBy[ReasonDaemonSlow] != 1 || probeReplies != 1 {
		t.Errorf("%d queries and %d probe replies in the ring; stats %+v", queries, probeReplies, s)
	}
	r.expect("after reading", miss, missed)
}

// The daemon must be able to parse every frame that is delivered.
func TestMalformedFrames(t *testing.T) {
	r := newRunner(t)
	for _, f := range families {
		whole := f.key().query(pack(t, newQuery()))
		udp := whole.l4()
		for size := range len(whole) - udp + 1 {
			for _, length := range []int{0, 7, 8, 19, 20, size - 1, size, size + 1, 65535} {
				whole.put16(udp+4, length)
				cut, want := slices.Clone(whole[:udp+size]), passed
				if length >= udpLen+dnsHeaderLen && length <= size {
					want = missed
					(&record{data: cut}).packet().frame.setChecksum()
				}
				r.expect("truncated frame", cut, want)
			}
		}
	}
}

func TestCountersPerVethAreBounded(t *testing.T) {
	r := newRunner(t)
	must(t, r.Update(Settings{Servers: serviceIPs, BypassAll: true}))
	const limit, excess = int(programQuotaCLIENTS_PER_VETH), 50
	for host := range limit + excess {
		r.expect("query", Key{loopback, ipv4.host(host), ipv4.service}.query(pack(t, newQuery())), passed)
	}
	all := r.Counters()
	if shared := all[Key{loopback, netip.IPv6Unspecified(), netip.IPv6Unspecified()}]; len(all) != limit+1 || shared.Bypassed != excess {
		t.Errorf("%d entries, %d queries in the shared one; want %d and %d", len(all), shared.Bypassed, limit+1, excess)
	}
}

// Counters reads the map in batches, of which the last is partial.
func TestCountersOfManyClients(t *testing.T) {
	r := newRunner(t)
	want := map[Key]Counters{}
	for i := range 500 {
		k := Key{1000 + i, ipv4.host(2), ipv4.service}
		var u programUsage
		u.Counters[programCounterHIT_POSITIVE] = uint64(i)
		must(t, r.objects.ClientUsage.Put(k.kernel(), u))
		want[k] = Counters{Positive: uint64(i)}
	}
	if diff := cmp.Diff(want, r.Counters()); diff != "" {
		t.Errorf("(-want +got)\n%s", diff)
	}
}

func TestEvents(t *testing.T) {
	r := newRunner(t)
	query := r.cached(ipv6)
	after := func(hits int) (events []Event) {
		for range hits {
			r.expect("query", query, answered)
		}
		r.ReadEvents(func(e Event) {
			e.Name = bytes.Clone(e.Name)
			events = append(events, e)
		})
		return events
	}
	r.expect("query", query, answered)
	must(t, r.SetBypass(ipv6.key(), ReasonDenied, time.Hour))
	r.expect("bypassed query", query, passed)
	must(t, r.SetLease(ipv6.key(), time.Hour))
	for range 2 { // the second response is unsolicited
		r.run(r.objects.DnsguardEgress, ipv6.key().response(pack(t, new(dns.Msg).SetRcode(newQuery(), dns.RcodeServerFailure))))
	}
	want := []Event{
		{Client: ipv6.host(2), Name: wireName(t, testName), Type: dns.TypeA},
		{Client: ipv6.host(2), Name: wireName(t, testName), Type: dns.TypeA, Rcode: dns.RcodeServerFailure, Bypassed: true},
	}
	if diff := cmp.Diff(want, after(0), cmpopts.EquateComparable(netip.Addr{}), cmpopts.IgnoreFields(Event{}, "Time", "Latency")); diff != "" {
		t.Errorf("events (-want +got):\n%s", diff)
	}

	start := time.Now()
	if got, limit := len(after(500)), int(programQuotaEVENTS_PER_WINDOW)*int(2+time.Since(start)/time.Second); got > limit {
		t.Errorf("%d sampled events, want at most %d", got, limit)
	}
	r.SetTrace(TraceFailures)
	must(t, r.SetBypass(ipv6.key(), ReasonDenied, time.Hour))
	for range 100 {
		r.expect("bypassed query", query, passed)
		r.run(r.objects.DnsguardEgress, ipv6.key().response(pack(t, new(dns.Msg).SetRcode(newQuery(), dns.RcodeRefused))))
	}
	must(t, r.SetLease(ipv6.key(), time.Hour))
	if got := len(after(500)); got < 100 || got >= 600 {
		t.Errorf("tracing 100 failures among 500 hits: %d events", got)
	}
	r.SetTrace(TraceAll)
	if got, lost := len(after(4000)), int(r.Stats().EventsLost); got+lost != 4000 || got < 2300 || lost == 0 {
		t.Errorf("tracing 4000 hits: %d events and %d lost", got, lost)
	}
}

func TestFloodDoesNotHideEvents(t *testing.T) {
	r := newRunner(t)
	flood, quiet := r.cached(ipv6), r.cached(ipv4)
	r.SetTrace(TraceAll)
	for range 4000 {
		r.expect("flood", flood, answered)
	}
	for range 10 {
		r.expect("query", quiet, answered)
	}
	events := map[netip.Addr]int{}
	r.ReadEvents(func(e Event) { events[e.Client]++ })
	if got := events[ipv4.host(2)]; got != 10 {
		t.Errorf("%d of the quiet client's 10 responses were reported: %v", got, events)
	}
}

func TestBypassedQueriesAreTimed(t *testing.T) {
	r := newRunner(t)
	must(t, r.Update(Settings{Servers: serviceIPs, BypassAll: true}))
	r.SetTrace(TraceAll)
	k := ipv4.key()
	message := func(id uint16, response bool) []byte {
		m := newQuery()
		m.Id, m.Response = id, response
		return pack(t, m)
	}
	send := func(id uint16) { r.expect("query", k.query(message(id, false)), passed) }
	answer := func(id uint16) (e Event) {
		r.run(r.objects.DnsguardEgress, k.response(message(id, true)))
		r.ReadEvents(func(got Event) { e = got })
		return e
	}

	// Neither a retransmission nor a flood may restart the timer of a slow query.
	const wait, maxFlood, floodTime = 30 * time.Millisecond, 1000, 3 * time.Second // a timer expires after 6 s
	start := time.Now()
	send(0)
	time.Sleep(wait)
	send(0)
	var want histogram.Histogram
	var flood uint64
	for flood < maxFlood && time.Since(start) < floodTime {
		flood++
		send(uint16(flood))
		if e := answer(uint16(flood)); e.Latency > 0 {
			want.Observe(e.Latency)
		}
	}
	e := answer(0)
	if slack := time.Millisecond; e.Latency < wait || e.Latency > time.Since(start)+slack || e.Time.Before(start.Add(e.Latency-slack)) {
		t.Errorf("latency %v at %v, after waiting %v of %v", e.Latency, e.Time.Sub(start), wait, time.Since(start))
	}
	want.Observe(e.Latency)
	want.Observe(answer(0).Latency) // the retransmission's
	if again := answer(0); again.Latency != 0 {
		t.Errorf("the third response took %v", again.Latency)
	}
	if n := want.Count(); n < flood*9/10 || n > flood {
		t.Errorf("%d of %d queries were timed; only those that share the slow query's timers should not be", n, flood+2)
	}
	if diff := cmp.Diff(want, r.Counters()[k].BypassLatency); diff != "" {
		t.Errorf("histogram (-events +counters):\n%s", diff)
	}
}

func TestLossOfTimedQueries(t *testing.T) {
	r := newRunner(t)
	must(t, r.Update(Settings{Servers: serviceIPs, BypassAll: true}))
	k := ipv4.key()
	message := func(id uint16, response bool) []byte {
		m := newQuery()
		m.Id = id
		m.Response = response
		return pack(t, m)
	}
	send := func() { r.expect("query", k.query(message(1, false)), passed) }
	answer := func() { r.run(r.objects.DnsguardEgress, k.response(message(1, true))) }
	stray := func() { r.run(r.objects.DnsguardEgress, k.response(message(2, true))) }
	wait := func() { // for two thirds of a timer
		var u programUsage
		must(t, r.objects.ClientUsage.Lookup(k.kernel(), &u))
		for i, timer := range &u.Timers {
			if timer != 0 {
				start := uint32(timer) - 2*uint32(programTimerTIMER_TICKS)/3
				u.Timers[i] = timer>>32<<32 | uint64(start)
			}
		}
		must(t, r.objects.ClientUsage.Put(k.kernel(), u))
	}
	expire := func() {
		wait()
		wait()
	}

	for name, tt := range map[string]struct {
		steps []func()
		want  LossCounters
	}{
		"in flight":                {[]func(){send}, LossCounters{}},
		"answered":                 {[]func(){send, answer, expire}, LossCounters{}},
		"lost":                     {[]func(){send, expire}, LossCounters{Expired: 1}},
		"answered late":            {[]func(){send, expire, answer}, LossCounters{Expired: 1}},
		"lost after a late answer": {[]func(){send, expire, answer, send, expire}, LossCounters{Expired: 2}},
		"timer reused":             {[]func(){send, expire, send, answer, expire}, LossCounters{Expired: 1}},
		"one attempt answered":     {[]func(){send, send, answer, expire}, LossCounters{Expired: 1}},
		"slow retransmission":      {[]func(){send, wait, send, wait, answer, expire}, LossCounters{Expired: 1}},
		"both attempts answered":   {[]func(){send, send, answer, answer, expire}, LossCounters{}},
		"no free timer":            {[]func(){send, send, send, expire}, LossCounters{Expired: 2, UntimedQueries: 1}},
		"after a stray response":   {[]func(){send, stray, answer, expire}, LossCounters{UntimedResponses: 1}},
	} {
		must(t, r.objects.ClientUsage.Put(k.kernel(), programUsage{}))
		for _, step := range tt.steps {
			step()
		}
		if got := r.Counters()[k].Loss; got != tt.want {
			t.Errorf("%s: got %+v, want %+v", name, got, tt.want)
		}
	}
}

// output runs a program of the eBPF toolchain.
func output(t *testing.T, name string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput()
	if err != nil {
		testenv.Must(t, fmt.Errorf("%s: %w\n%s", name, err, out))
	}
	return string(out)
}

// compile compiles the source as go generate does, and returns the path of the unstripped object.
func compile(t *testing.T, clang string) string {
	t.Helper()
	directive, err := os.ReadFile("generate.go")
	must(t, err)
	flags := strings.Fields(string(regexp.MustCompile(`-cflags "(.*)"`).FindSubmatch(directive)[1]))
	object := filepath.Join(t.TempDir(), "object")
	flags = append(flags, "-target", "bpfel", "-c", "bpf/datapath.c", "-o", object)
	flags = append(flags, "-fno-ident", "-fdebug-compilation-dir", ".", "-g")
	output(t, clang, flags...)
	return object
}

// TestObject checks that the committed object is what its source compiles to. The object's BTF
// includes types from the system's headers, so the distribution matters as well as the version.
func TestObject(t *testing.T) {
	testenv.Long(t)
	const reference = "Debian clang version 14.0.6"
	if version, _, _ := strings.Cut(output(t, "clang-14", "--version"), "\n"); !strings.HasPrefix(version, reference) {
		hostenv.Missing(t, fmt.Errorf("clang-14 from Debian 12 (found %s); see CONTRIBUTING.md", version))
	}
	object := compile(t, "clang-14")
	output(t, "llvm-strip-14", "-g", object)
	compiled, err := os.ReadFile(object)
	must(t, err)
	if !bytes.Equal(compiled, _ProgramBytes) {
		t.Error("program_bpfel.o is out of date: run go generate ./datapath")
	}
}

// Raspberry Pi OS and many self-built kernels lack CONFIG_DEBUG_INFO_BTF.
func TestObjectNeedsNoKernelBTF(t *testing.T) {
	spec, err := loadProgram()
	must(t, err)
	var externs *btf.Datasec
	if spec.Types.TypeByName(".ksyms", &externs) == nil {
		t.Errorf("the object uses kfuncs or kernel variables: %v", externs.Vars)
	}
	for name, program := range spec.Programs {
		for _, ins := range program.Instructions {
			if relocation := btf.CORERelocationMetadata(&ins); relocation != nil {
				t.Errorf("%s uses CO-RE: %v", name, relocation)
			}
			// Only through the kernel's BTF does the verifier accept a global function's context argument.
			if f := btf.FuncMetadata(&ins); f != nil && f.Name != name && f.Linkage != btf.StaticFunc {
				t.Errorf("%s calls the global function %s: make it static", name, f.Name)
			}
		}
	}
}

// TestCompilers compiles the source with each installed clang. The result must load and answer.
func TestCompilers(t *testing.T) {
	testenv.Require(t)
	compilers, _ := filepath.Glob("/usr/bin/clang-[0-9]*")
	if len(compilers) == 0 {
		hostenv.Missing(t, &exec.Error{Name: "clang", Err: exec.ErrNotFound})
	}
	committed := _ProgramBytes
	defer func() { _ProgramBytes = committed }()
	for _, clang := range compilers {
		t.Run(filepath.Base(clang), func(t *testing.T) {
			var err error
			_ProgramBytes, err = os.ReadFile(compile(t, clang))
			must(t, err)
			r := newRunner(t)
			r.expect("query", r.cached(ipv4), answered)
		})
	}
}

// BenchmarkHit reports the median run time of the ingress program, as measured by the kernel.
func BenchmarkHit(b *testing.B) {
	r := newRunner(b)
	query := r.cached(ipv4)
	var times []time.Duration
	for b.Loop() {
		action, took, err := r.objects.DnsguardIngress.Benchmark(query, 1, nil) // a hit overwrites its input
		if err != nil || action != tcActRedirect {
			b.Fatalf("action %d, %v", action, err)
		}
		times = append(times, took)
	}
	slices.Sort(times)
	b.ReportMetric(float64(times[len(times)/2]), "ns/op")
}

// BenchmarkOtherTraffic reports what both programs together add to a packet that is not DNS.
func BenchmarkOtherTraffic(b *testing.B) {
	r := newRunner(b)
	f := withProtocol(ipv4.key().query(make([]byte, 100)), unix.IPPROTO_TCP)
	f.put16(f.l4()+2, 443)
	_, ingress, ingressErr := r.objects.DnsguardIngress.Benchmark(f, b.N, nil)
	_, egress, egressErr := r.objects.DnsguardEgress.Benchmark(f, b.N, nil)
	must(b, ingressErr, egressErr)
	b.ReportMetric(float64(ingress+egress), "ns/op")
}

// The verifier is stricter with fewer capabilities. Unlike TestCapabilities in e2e/node, this also
// runs on arm64.
func TestAnswersWithManifestCapabilities(t *testing.T) {
	testenv.Require(t)
	_ = rlimit.RemoveMemlock() // on Linux 5.10, the daemon needs SYS_RESOURCE for this
	runtime.LockOSThread()     // never unlocked, so the thread exits with its reduced capabilities
	caps := [2]unix.CapUserData{
		{Effective: 1<<unix.CAP_NET_ADMIN | 1<<unix.CAP_NET_RAW},
		{Effective: 1<<(unix.CAP_BPF-32) | 1<<(unix.CAP_PERFMON-32)},
	}
	caps[0].Permitted, caps[1].Permitted = caps[0].Effective, caps[1].Effective
	must(t, unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &caps[0]))
	r := newRunner(t)
	r.expect("query", r.cached(ipv4), answered)
}

func TestHasExpired(t *testing.T) {
	const timer = 1<<32 - 1 // started just before the ticks wrap
	const started = time.Duration(timer << programTimerTICK_SHIFT)
	for age, want := range map[time.Duration]bool{
		-time.Second:            false, // started during the read
		5999 * time.Millisecond: false,
		6001 * time.Millisecond: true,
		time.Hour:               true,
	} {
		if got := hasExpired(timer, nanos(started+age)); got != want {
			t.Errorf("after %v: got %v, want %v", age, got, want)
		}
	}
}

func TestMonotonicOffset(t *testing.T) {
	file := filepath.Join(t.TempDir(), "timens_offsets")
	if got, err := monotonicOffset(file); got != 0 || err != nil {
		t.Errorf("without the file: got %v, %v; want 0", got, err)
	}
	for line, want := range map[string]time.Duration{
		"monotonic           0         0": 0,
		"monotonic        3600         0": time.Hour,
		"monotonic         -60 250000000": -59750 * time.Millisecond,
	} {
		must(t, os.WriteFile(file, []byte(line+"\nboottime            7         0\n"), 0o600))
		if got, err := monotonicOffset(file); got != want || err != nil {
			t.Errorf("%q: got %v, %v; want %v", line, got, err, want)
		}
	}
}

// Root in a user namespace has all capabilities, so the error must not advise adding any.
func TestLoadInUserNamespace(t *testing.T) {
	const childEnv = "DNSGUARD_TEST_USERNS"
	if os.Getenv(childEnv) != "" {
		_, err := New(Config{})
		t.Log(err)
		return
	}
	testenv.Require(t)
	const advice = "give the container the capabilities"
	if err := explainLoadError(unix.EPERM); !strings.Contains(err.Error(), advice) {
		t.Errorf("in the initial user namespace: got %q, want %q", err, advice)
	}

	// A process with several threads cannot enter a user namespace.
	child := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.v", "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), childEnv+"=1")
	child.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  unix.CLONE_NEWUSER | unix.CLONE_NEWNET,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}},
	}
	out, err := child.CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("in a user namespace")) || bytes.Contains(out, []byte(advice)) {
		t.Errorf("want the user namespace as the only cause, got %v and:\n%s", err, out)
	}
}
