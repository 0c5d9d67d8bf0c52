//go:build linux

package testbed_test

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// With healthy servers, every kind of load delivers each query exactly once.
func TestLoad(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	pods := testenv.AddDNS(t, l, "dns-a", "dns-b")
	client := testenv.AddPod(t, l, "client")
	names := []string{echo, "api.example.com", "many.prod.svc.cluster.local"}
	cases := []struct {
		name string
		load testbed.Load
	}{
		{"udp, four ports", testbed.Load{Sockets: 4}},
		{"udp, a port each", testbed.Load{}},
		{"tcp, four connections", testbed.Load{TCP: true, Sockets: 4}},
		{"tcp, a connection each", testbed.Load{TCP: true}},
	}
	eachFamily(t, l, func(t *testing.T, is4 bool) {
		for _, c := range cases {
			t.Run(c.name, func(t *testing.T) {
				const queries = 90
				before := countAll(pods)
				load := c.load
				load.Server, load.Rate, load.Queries, load.Names = l.DNS.Addr(is4), 1000, queries, names
				load.Timeout = longTimeout
				r, err := load.Run(t.Context(), client.Namespace)
				if err != nil {
					t.Fatal(err)
				}
				t.Log(r)
				if r.Sent != queries || r.Answered != queries || r.Failed() != 0 || r.Stray != 0 {
					t.Errorf("%v", r)
				}
				if from, length := r.LongestOutage(); length != 0 {
					t.Errorf("outage of %v at %v", length, from)
				}
				if r.Percentile(50) <= 0 || r.Percentile(50) > r.Percentile(100) {
					t.Errorf("percentiles %v, %v", r.Percentile(50), r.Percentile(100))
				}
				// Sent on time, not before: the last was due at (queries - 1) ms.
				if r.Elapsed < (queries-1)*time.Millisecond {
					t.Errorf("took %v", r.Elapsed)
				}
				for _, name := range names {
					q := testbed.Question{Name: dns.CanonicalName(name), Type: dns.TypeA}
					if got := countAll(pods)[q] - before[q]; got != queries/len(names) {
						t.Errorf("%s was queried %d times, want %d", name, got, queries/len(names))
					}
				}
			})
		}
	})
}

// countAll adds the counts of several servers.
func countAll(pods []*testbed.DNSPod) map[testbed.Question]int {
	sum := make(map[testbed.Question]int)
	for _, p := range pods {
		for q, n := range p.Server.Counts() {
			sum[q] += n
		}
	}
	return sum
}

func TestLoadUsesItsSockets(t *testing.T) {
	testenv.CheckLeaks(t)
	for _, sockets := range []int{1, 3, 0} {
		l := testenv.New(t)
		testenv.AddDNS(t, l, "dns-a")
		client := testenv.AddPod(t, l, "client")
		const queries = 60
		if _, err := (testbed.Load{Server: l.DNS.Addr(true), Rate: 1000, Queries: queries, Sockets: sockets, Names: []string{echo}}).Run(t.Context(), client.Namespace); err != nil {
			t.Fatal(err)
		}
		flows, err := l.Node.Flows()
		if err != nil {
			t.Fatal(err)
		}
		want, slack := sockets, 0
		if sockets == 0 {
			want, slack = queries, 4 // the kernel may pick a port twice
		}
		if len(flows) > want || len(flows) < want-slack {
			t.Errorf("%d sockets: %d flows, want %d", sockets, len(flows), want)
		}
	}
}

func TestLoadUnique(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	pod := testenv.AddDNS(t, l, "dns-a")[0]
	client := testenv.AddPod(t, l, "client")
	const queries = 120
	r, err := testbed.Load{
		Server: l.DNS.Addr(true), Rate: 2000, Queries: queries, Sockets: 2, Unique: true, Timeout: longTimeout,
		Names: []string{"uncached.example.com", "uncached.svc.cluster.local"},
	}.Run(t.Context(), client.Namespace)
	if err != nil {
		t.Fatal(err)
	}
	counts := pod.Server.Counts()
	if r.Answered != queries || len(counts) != queries {
		t.Errorf("%v; %d different questions", r, len(counts))
	}
	if counts[testbed.Question{Name: "00000119.uncached.svc.cluster.local.", Type: dns.TypeA}] != 1 {
		t.Errorf("the last name was not queried: %v", counts)
	}
}

// Each kind of failure increments its own counter.
func TestLoadFailures(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	pod := testenv.AddDNS(t, l, "dns-a")[0]
	client := testenv.AddPod(t, l, "client")
	closedPort := netip.AddrPortFrom(client.IP4, 53)
	const queries = 50
	cases := []struct {
		name   string
		faults testbed.Faults
		qname  string
		server netip.AddrPort
		tcp    bool
		check  func(r *testbed.LoadResult) bool
	}{
		{"unresponsive", testbed.Faults{Unresponsive: true}, echo, l.DNS.Addr(true), false, func(r *testbed.LoadResult) bool { return r.Lost == queries && r.Refused == 0 }},
		{"unresponsive, tcp", testbed.Faults{Unresponsive: true}, echo, l.DNS.Addr(true), true, func(r *testbed.LoadResult) bool { return r.Lost == queries }},
		{"blocked, tcp", testbed.Faults{BlockTCP: true}, echo, l.DNS.Addr(true), true, func(r *testbed.LoadResult) bool { return r.Lost == queries }},
		{"servfail", testbed.Faults{Rcode: dns.RcodeServerFailure}, echo, l.DNS.Addr(true), false, func(r *testbed.LoadResult) bool { return r.Rcodes[dns.RcodeServerFailure] == queries }},
		{"nxdomain", testbed.Faults{}, "missing.example.com", l.DNS.Addr(true), false, func(r *testbed.LoadResult) bool { return r.Rcodes[dns.RcodeNameError] == queries }},
		{"nodata", testbed.Faults{}, "_dns._udp.kube-dns.kube-system.svc.cluster.local", l.DNS.Addr(true), false, func(r *testbed.LoadResult) bool { return r.Wrong == queries }},
		{"truncated", testbed.Faults{Truncate: true}, echo, l.DNS.Addr(true), false, func(r *testbed.LoadResult) bool { return r.Wrong == queries }},
		{"late", testbed.Faults{Delay: shortTimeout * 5 / 4}, echo, l.DNS.Addr(true), false, func(r *testbed.LoadResult) bool { return r.Lost == queries }},
		{"refused", testbed.Faults{}, echo, closedPort, false, func(r *testbed.LoadResult) bool { return r.Lost == queries && r.Refused > 0 }},
		{"refused, tcp", testbed.Faults{}, echo, closedPort, true, func(r *testbed.LoadResult) bool { return r.Lost == queries && r.Refused == queries }},
	}
	for _, c := range cases {
		for _, sockets := range []int{0, 2} {
			if err := pod.Server.SetFaults(c.faults); err != nil {
				t.Fatal(err)
			}
			// An ICMP error does not end the queries of a shared UDP socket.
			refusedShared := c.server == closedPort && !c.tcp && sockets > 0
			timeout := longTimeout
			if c.faults.Unresponsive || c.faults.BlockTCP || c.faults.Delay > 0 || refusedShared {
				timeout = shortTimeout
			}
			r, err := testbed.Load{
				Server: c.server, TCP: c.tcp, Rate: 1000, Queries: queries, Sockets: sockets,
				Names: []string{c.qname}, Timeout: timeout,
			}.Run(t.Context(), client.Namespace)
			if err != nil {
				t.Fatal(err)
			}
			if !c.check(r) || r.Answered != 0 || r.Failed() != queries {
				t.Errorf("%s, %d sockets: %v", c.name, sockets, r)
			}
			if _, length := r.LongestOutage(); length != queries*time.Millisecond {
				t.Errorf("%s: longest outage %v", c.name, length)
			}
		}
	}
}

func TestLoadIsBounded(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	pod := testenv.AddDNS(t, l, "dns-a")[0]
	client := testenv.AddPod(t, l, "client")
	good := testbed.Load{Server: l.DNS.Addr(true), Rate: 100, Queries: 10000, Sockets: 1, Names: []string{echo}}

	ctx := cancelWhen(t, func() bool { return len(pod.Server.Counts()) > 0 })
	r, err := good.Run(ctx, client.Namespace)
	if !errors.Is(err, context.Canceled) || r.Sent == 0 || r.Sent == good.Queries {
		t.Errorf("interrupted: %v, %v", r, err)
	}
	for name, spoil := range map[string]func(*testbed.Load){
		"no server":        func(l *testbed.Load) { l.Server = netip.AddrPort{} },
		"no rate":          func(l *testbed.Load) { l.Rate = 0 },
		"no end":           func(l *testbed.Load) { l.Queries = 0 },
		"negative sockets": func(l *testbed.Load) { l.Sockets = -1 },
		"no names":         func(l *testbed.Load) { l.Names = nil },
		"bad name":         func(l *testbed.Load) { l.Names = []string{"a..b"} },
		"ids run out":      func(l *testbed.Load) { l.Rate, l.Timeout = 20000, 4*time.Second },
	} {
		bad := good
		spoil(&bad)
		if _, err := bad.Run(t.Context(), client.Namespace); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

// BenchmarkLoad measures the generator's CPU time per query and the end-to-end latency.
func BenchmarkLoad(b *testing.B) {
	for _, c := range []struct {
		name string
		load testbed.Load
	}{
		{"udp/kept", testbed.Load{Rate: 10000, Sockets: 4}},
		{"udp/fresh", testbed.Load{Rate: 10000}},
		{"tcp/kept", testbed.Load{Rate: 5000, Sockets: 4, TCP: true}},
	} {
		b.Run(c.name, func(b *testing.B) {
			l := testenv.New(b)
			pod := testenv.AddDNS(b, l, "dns-a")[0]
			client := testenv.AddPod(b, l, "client")
			load := c.load
			load.Server, load.Names, load.Queries = endpoint(pod.Pod, true), []string{echo}, 10000
			for b.Loop() {
				r, err := load.Run(b.Context(), client.Namespace)
				if err != nil {
					b.Fatal(err)
				}
				b.Log(r)
				b.ReportMetric(float64(r.CPU.Nanoseconds())/float64(r.Sent), "cpu-ns/query")
				b.ReportMetric(float64(r.Failed()), "failed")
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}
