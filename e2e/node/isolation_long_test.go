//go:build linux && long

package node

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestFloodsSpareOtherPods checks that a flood from one pod neither affects other pods nor leaks
// resources. Latencies are compared only within the run.
func TestFloodsSpareOtherPods(t *testing.T) {
	n := newNode(t)
	h := n.addHostile()
	attacker, victim := testenv.AddPod(t, n.Testbed, "attacker"), n.pod
	d := n.start("a", h.upstreams())
	defer d.stop()
	if err := n.query(victim.Namespace, "udp", listen4, cachedName); err != nil {
		t.Fatal(err)
	}
	const length = 3 * time.Second
	calm := n.hotLoad(victim, false, 500, 2*time.Second)
	if lost := drive(t, []*stream{calm})(); lost > 0 {
		t.Fatalf("%d lost without a flood", lost)
	}
	before := d.footprint()
	attack := func(name string, rate int) *stream {
		return &stream{name: name, ns: attacker.Namespace, load: testbed.Load{
			Server: listen4, Rate: rate, Queries: int(float64(rate) * length.Seconds()), Sockets: 4,
			Names: []string{name}, Unique: true, Timeout: 4 * time.Second,
		}}
	}
	failed := func(s *stream) int { return s.result.Failed() }

	t.Run("random names", func(t *testing.T) {
		// Misses take 200 ms, which exposes hits that queue behind them.
		for _, pod := range n.dns {
			if err := pod.Server.SetFaults(testbed.Faults{Delay: 200 * time.Millisecond}); err != nil {
				t.Fatal(err)
			}
		}
		hot, flood := n.hotLoad(victim, false, 500, length), attack("uncached.example.com.", 800)
		drive(t, []*stream{hot, flood})()
		for _, pod := range n.dns {
			if err := pod.Server.SetFaults(testbed.Faults{}); err != nil {
				t.Fatal(err)
			}
		}
		t.Logf("p99 of cached names: %v without, %v beside the flood; a random name: %v", calm.result.Percentile(99), hot.result.Percentile(99), flood.result.Percentile(50))
		if failed(hot) > 0 {
			t.Errorf("%d queries for cached names failed", failed(hot))
		}
		for _, p := range []float64{50, 99} {
			if flood.result.Answered == 0 || hot.result.Percentile(p) > flood.result.Percentile(p)/2 {
				t.Errorf("hits take %v and misses %v at percentile %v", hot.result.Percentile(p), flood.result.Percentile(p), p)
			}
		}
		if got := d.metric("dnsguard_cache_evictions_total"); got > 0 {
			t.Errorf("%v entries were evicted for names with a TTL of 0", got)
		}
	})

	t.Run("in-flight slots", func(t *testing.T) {
		flood := attack("silent."+hostileZone, 4000)
		// Uncached names need in-flight slots.
		misses := &stream{name: "polite", ns: victim.Namespace, load: testbed.Load{
			Server: listen4, Rate: 100, Queries: int(100 * length.Seconds()), Sockets: 4,
			Names: []string{"uncached.example.com."}, Unique: true, Timeout: 4 * time.Second,
		}}
		hot := n.hotLoad(victim, false, 200, length)
		drive(t, []*stream{flood, misses, hot})()
		if failed(misses) > 0 || failed(hot) > 0 {
			t.Errorf("another client lost %d misses and %d hits", failed(misses), failed(hot))
		}
		t.Logf("shed: %v by the per-client limit, %v by the total", d.metric("dnsguard_shed_total", `reason="client"`), d.metric("dnsguard_shed_total"))
		if d.metric("dnsguard_shed_total") == 0 {
			t.Error("nothing was shed: the flood did not reach the limit")
		}
	})

	many := n.manyAddresses(attacker)
	for _, tt := range []struct {
		name   string
		conns  int
		from   func() netip.Addr
		reason string // the limit that the attacker hits
	}{
		{"slow connections", 900, func() netip.Addr { return netip.Addr{} }, "tcp_client"},
		{"slow connections from many", 1500, many, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			ctx, stop := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			query := pipeline(t, cachedName, dns.TypeA, 1)
			for range tt.conns {
				wg.Go(func() { slowLoris(ctx, attacker, tt.from, query) })
			}
			if tt.reason != "" {
				await(t, "connections of the attacker to be displaced", func() bool { return d.metric("dnsguard_shed_total", fmt.Sprintf("reason=%q", tt.reason)) > 0 })
			} else {
				await(t, "the connection limit", func() bool { return d.metric("dnsguard_tcp_connections") >= 240 })
			}
			others, hot := n.hotLoad(victim, true, 100, length), n.hotLoad(victim, false, 200, length)
			drive(t, []*stream{others, hot})()
			stop()
			wg.Wait()
			if failed(hot) > 0 {
				t.Errorf("another client lost %d UDP queries", failed(hot))
			}
			// An attacker with many addresses can exhaust the total.
			if tt.reason != "" && failed(others) > 0 {
				t.Errorf("another client lost %d TCP queries", failed(others))
			}
		})
	}

	t.Run("malformed", func(t *testing.T) {
		good := n.malformed(t, attacker, length)
		if good > 0 {
			t.Errorf("%d malformed queries got NOERROR", good)
		}
		hot := n.hotLoad(victim, false, 200, time.Second)
		if lost := drive(t, []*stream{hot})(); lost > 0 {
			t.Errorf("%d queries lost after the flood", lost)
		}
	})

	d.awaitFootprint(t, before)
}

// slowLoris keeps a connection open by sending an incomplete query byte by byte.
func slowLoris(ctx context.Context, pod *testbed.Pod, from func() netip.Addr, query []byte) {
	for ctx.Err() == nil {
		c, err := dialFrom(ctx, pod, from(), listen4)
		if err != nil {
			continue // refused
		}
		for i := 0; i < len(query)-1 && ctx.Err() == nil; i++ {
			if _, err := c.Write(query[i : i+1]); err != nil {
				break
			}
			select {
			case <-ctx.Done():
			case <-time.After(300 * time.Millisecond):
			}
		}
		c.Close()
	}
}

// malformed floods the daemon with invalid queries and returns the number of NOERROR
// responses.
func (n *node) malformed(t *testing.T, from *testbed.Pod, length time.Duration) (good int) {
	t.Helper()
	conn, err := from.Dial(t.Context(), "udp", listen4.String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	query, err := new(dns.Msg).SetQuestion(cachedName, dns.TypeA).SetEdns0(1232, true).Pack()
	if err != nil {
		t.Fatal(err)
	}
	mutate := []func(m []byte) []byte{
		func(m []byte) []byte { return m[:5] },
		func(m []byte) []byte { return m[:12] },
		func(m []byte) []byte { return m[:20] },                      // within the name
		func(m []byte) []byte { return m[:len(m)-3] },                // within OPT
		func(m []byte) []byte { m[2] |= 0x80; return m },             // an answer
		func(m []byte) []byte { m[2] |= 0x28; return m },             // an unsupported opcode
		func(m []byte) []byte { m[5] = 2; return m },                 // two questions
		func(m []byte) []byte { m[5] = 0; return m },                 // none
		func(m []byte) []byte { m[7] = 9; return m },                 // answers in a query
		func(m []byte) []byte { m[12] = 0xc0; m[13] = 12; return m }, // a name that points to itself
		func(m []byte) []byte { m[12] = 77; return m },               // a label of 77 bytes
		func(m []byte) []byte { m[11] = 40; return m },               // 40 records announced
		func(m []byte) []byte { return make([]byte, 1400) },
	}
	var answers, sent int
	var wg sync.WaitGroup
	wg.Go(func() {
		buf := make([]byte, 4096)
		for {
			k, err := conn.Read(buf)
			if err != nil {
				return
			}
			answers++
			if k >= 12 && buf[3]&0xf == dns.RcodeSuccess && buf[2]&0x80 != 0 {
				good++
			}
		}
	})
	end := time.Now().Add(length)
	for i := 0; time.Now().Before(end); i++ {
		m := append(make([]byte, 0, 2*len(query)), query...)
		binary.BigEndian.PutUint16(m, uint16(i))
		if _, err := conn.Write(mutate[i%len(mutate)](m)); err == nil {
			sent++
		}
	}
	_ = conn.SetReadDeadline(time.Now().Add(500 * time.Millisecond))
	wg.Wait()
	t.Logf("%d sent, %d answers", sent, answers)
	if answers == 0 {
		t.Error("no answer at all: the flood did not arrive")
	}
	return good
}

// TestLargeAnswersCauseNoPause has a pod request a cached 60 KB answer faster than the daemon can
// send it on a busy core. That must not pause the node.
func TestLargeAnswersCauseNoPause(t *testing.T) {
	const name, rate, period = hugeName, 5000, 1500 * time.Millisecond // of bursts of 1 s
	zone := hugeZone(t)
	query, err := new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(dns.MaxMsgSize, false).Pack()
	must(t, err)

	for _, tt := range []struct {
		network                   string
		message                   []byte
		sockets, messages, bursts int // messages are per burst
		request                   int // of CPU, in millicores
	}{
		{"udp", query, 1, rate, 4, 200},
		{"tcp", bytes.Repeat(testbed.Frame(query), 100), 90, 3 * 90, 2, 500},
	} {
		t.Run(tt.network, func(t *testing.T) {
			core, n := newBusyCore(t), newCoreDNSNode(t, testbed.KubeadmCorefile)
			core.request(t, tt.request)
			n.external.Server.SetZones(zone, testbed.ExternalZone(), testbed.RootZone())
			attacker := n.addPod("evil/attacker")
			n.spareKubeDNS(attacker, "\x04huge")
			n.bystanders(time.Second)() // the control, without dnsguard or a flood

			d := n.startCache()
			must(t, n.query(attacker.Namespace, "tcp", clusterIP4, name))
			for range 2 { // for expectUnpaused: a miss could wait behind the backlog until it is reinjected early
				must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
			}
			sockets := make([]net.Conn, tt.sockets)
			for i := range sockets {
				sockets[i] = clientPath{attacker.Namespace, tt.network}.dial(t, clusterIP4).Conn
				go func() { _, _ = io.Copy(io.Discard, sockets[i]) }() // until the socket is closed
			}
			defer core.starve(d)()
			wait := n.bystanders(time.Duration(tt.bursts) * period)
			for range tt.bursts {
				start := time.Now()
				for i := range tt.messages {
					after(start, time.Duration(i)*time.Second/time.Duration(tt.messages))
					_, _ = sockets[i%len(sockets)].Write(tt.message) // the attacker may be reset
				}
				after(start, period)
			}
			wait()
			if d.metric("dnsguard_responses_total", `source="cache"`) == 0 {
				t.Error("the answer was not cached")
			}
			d.expectUnpaused()
		})
	}
}

// Such answers are not cached, so dnsguard fetches and decodes 64 KiB for each of these queries.
func TestOversizedFloodSparesOtherPods(t *testing.T) {
	const seconds = 4
	for name, tt := range map[string]testbed.Load{
		"one name, UDP":  {Rate: 2000, Names: []string{"70000.sized.test."}},
		"one name, TCP":  {Rate: 2000, Names: []string{"70000.sized.test."}, TCP: true},
		"new names, UDP": {Rate: 200, Names: oversizedNames(200 * seconds)},
		"new names, TCP": {Rate: 200, Names: oversizedNames(200 * seconds), TCP: true},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNodeWithSizedAnswers(t)
			attacker := n.addPod("evil/attacker")
			d := n.startCache()
			n.awaitIntercepted(attacker, clusterIP4)
			n.awaitIntercepted(n.pod, clusterIP4)

			if m := n.reply("tcp", clusterIP4, tt.Names[0], dns.TypeTXT); !m.Truncated || len(m.Answer) == 0 {
				t.Fatalf("got %d records and TC %t, want a truncated answer", len(m.Answer), m.Truncated)
			}

			flood := tt
			flood.Server, flood.Type, flood.Sockets, flood.Queries = clusterIP4, dns.TypeTXT, 8, seconds*flood.Rate
			flooded := drive(t, []*stream{{name: "flood", ns: attacker.Namespace, load: flood}})
			n.bystanders(seconds * time.Second)()
			flooded()
			d.expectUnpaused()
		})
	}
}

func oversizedNames(count int) (names []string) {
	for i := range count {
		names = append(names, fmt.Sprint("70000.n", i, ".sized.test."))
	}
	return names
}

// TestMissFloodCausesNoPause is like TestLargeAnswersCauseNoPause, with queries for new names.
func TestMissFloodCausesNoPause(t *testing.T) {
	const seconds, rate = 3, 10000
	core, n := newBusyCore(t), newNode(t)
	core.request(t, 500)
	attacker := n.addPod("evil/attacker")
	d := n.startCache()
	must(t, n.query(attacker.Namespace, "udp", clusterIP4, cachedName))
	n.spareKubeDNS(attacker, "\x08000") // the sequence number
	defer core.starve(d)()
	flood := uncachedLoad(clusterIP4, rate, seconds*rate)
	flood.Sockets, flood.Timeout = 8, time.Millisecond
	flooded := drive(t, streamsOver([]clientPath{{attacker.Namespace, "udp"}}, flood))
	n.bystanders(seconds * time.Second)()
	flooded()
	d.expectUnpaused()
}

// TestDeadNameFloodSparesOtherPods has two neighbours fill the packet table with queries that
// kube-dns never answers. The reinjected queries of one of them pile up behind its bandwidth limit.
func TestDeadNameFloodSparesOtherPods(t *testing.T) {
	const seconds, floodRate, rate = 6, 4000, 40
	dead := strings.Repeat("dead.", 40) + "example.com."
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		for _, pod := range n.dns {
			nft(t, pod.Namespace, fmt.Sprintf("table inet dead { chain input { type filter hook input priority 0; udp dport 53 udp length > %d drop; }; }", len(dead)))
		}
		limited := n.addPod("evil/limited")
		testenv.Must(t, limited.LimitBandwidth(t.Context()))
		flood := testbed.Load{Server: clusterIP4, Names: []string{dead}, Rate: floodRate, Queries: seconds * floodRate, Sockets: 200, Timeout: time.Millisecond}
		floods := streamsOver([]clientPath{{limited.Namespace, "udp"}, {n.addPod("evil/flood").Namespace, "udp"}}, flood)
		if guarded {
			d := n.start("a", intercepting(n)...)
			defer func() {
				if lost := d.metric("dnsguard_intercept_dropped_total", "send_failed"); lost > 0 {
					t.Errorf("%v queries could not be reinjected", lost)
				}
			}()
		}
		defer drive(t, floods)()
		if failed := drive(t, streamsOver(n.clientPaths(), uncachedLoad(clusterIP4, rate, seconds*rate)))(); failed > 0 {
			t.Errorf("%d queries of other clients failed", failed)
		}
	})
}

// TestConnectionFlood has a pod open more connections than the listener and its accept queue hold,
// before the daemon can react. Each must be answered, by the listener or by kube-dns.
func TestConnectionFlood(t *testing.T) {
	n := newNode(t)
	must(t, n.Node.Sysctl("net.core.somaxconn", "1024"))
	flooder, neighbour := clientPath{n.addPod("evil/attacker").Namespace, "tcp"}, clientPath{n.pod.Namespace, "tcp"}
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	if !n.served(flooder, clusterIP4) || !n.served(neighbour, clusterIP4) {
		t.Fatal("the pods are not intercepted")
	}
	d.signal(syscall.SIGSTOP)
	resume := time.AfterFunc(400*time.Millisecond, func() { _ = d.proc.Signal(syscall.SIGCONT) }) // too short for a hang
	var conns []*dns.Conn
	for _, p := range append(slices.Repeat([]clientPath{flooder}, 1500), neighbour) {
		c := p.dial(t, clusterIP4)
		_ = c.WriteMsg(new(dns.Msg).SetQuestion(cachedName, dns.TypeA)) // the read fails too
		conns = append(conns, c)
	}
	resume.Reset(0)
	failed, deadline := 0, time.Now().Add(eventually)
	for _, c := range conns {
		must(t, c.SetDeadline(deadline))
		if _, err := c.ReadMsg(); err != nil {
			failed++
		}
	}
	if failed > 0 {
		t.Errorf("%d of %d connections got no answer", failed, len(conns))
	}
}

// One of two CoreDNS pods hangs but is still an endpoint, while a neighbour exhausts its own retry
// budget on names that fail.
func TestUpstreamUnresponsivePod(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile+"\nbroken.test:53 {\n errors\n}\n")
		neighbour := n.misses(clusterIP4, "broken.test.", 20, 100)
		neighbour.ns = n.addPod("shop/batch").Namespace
		if guarded {
			d := n.start("a", intercepting(n)...)
			defer d.stop()
			defer func() {
				if d.metric("dnsguard_upstream_budget_exhausted_total") == 0 {
					t.Error("the neighbour did not exhaust its budget")
				}
			}()
		}
		must(t, n.dns[0].Hang())
		victim := n.misses(clusterIP4, "uncached.example.com.", 60, 300)
		victim.load.Sockets = 0 // a new one for each query, like libc
		drive(t, []*stream{neighbour, victim})()
		if failed := victim.result.Failed(); guarded != (failed == 0) {
			t.Errorf("%d of 300 lookups failed", failed)
		}
	})
}

// A lost packet is repaired before the query has to be reinjected, although a neighbour's names are
// slow.
func TestLostPacketBesideSlowNames(t *testing.T) {
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	neighbour := n.misses(clusterIP4, "uncached.example.com.", 10, 4)
	neighbour.ns, neighbour.load.Type = n.addPod("shop/batch").Namespace, dns.TypeAAAA
	must(t, n.external.Server.SetFaults(testbed.Faults{DelayAAAA: 900 * time.Millisecond}))
	d := n.startCache()
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
	drive(t, []*stream{neighbour})()

	for _, pod := range n.dns { // each drops the name once
		nft(t, pod.Namespace, fmt.Sprintf(`table ip loss { chain input { type filter hook input priority 0
			udp dport 53 @th,160,40 0x04%x numgen inc mod 1000 0 drop; }; }`, "lost")) // the question starts at byte 20
	}
	const early = `reason="early"`
	before, start := d.metric("dnsguard_intercept_bypassed_total", early), time.Now()
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, "lost.uncached.example.com."))
	t.Logf("answered after %v", time.Since(start))
	if before == 0 || d.metric("dnsguard_intercept_bypassed_total", early) > before {
		t.Error("want the neighbour's queries to be reinjected early, and not the one that was lost")
	}
}
