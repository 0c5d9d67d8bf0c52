package admin

import (
	"bufio"
	"encoding/json"
	"io"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/admin/traffic"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver"
)

// A subscriber that falls behind loses entries instead of delaying queries.
func TestQueryLogOverflow(t *testing.T) {
	var l queryLog
	sub := newSubscriber(nil)
	l.subscribe(sub, datapath.TraceAll)
	for i := range logBacklog + 5 {
		l.add(&traffic.Response{Client: netip.AddrFrom4([4]byte{3: byte(i)}), Rcode: dns.RcodeFormatError}, time.Time{}) // a malformed query has no name
	}
	l.subscribe(sub, datapath.TraceNone)
	if sub.dropped.Load() != 5 || len(l.failures()) != keptFailures || l.trace.Load() != 0 {
		t.Errorf("dropped %d, kept %d failures, trace %#x", sub.dropped.Load(), len(l.failures()), l.trace.Load())
	}
	if got := (&State{Cluster: new(kube.State)}).lookup(<-sub.entries); got.Rcode != "FORMERR" {
		t.Errorf("logged %v", got)
	}
}

func TestQuotaWithManyFloods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const floods = 30
		var q quota
		for i := range floods * maxRecords {
			q.take(netip.AddrFrom4([4]byte{10, 244, 1, byte(i % floods)}))
		}
		for i := range 5 {
			if !q.take(netip.MustParseAddr("10.244.0.8")) {
				t.Fatalf("a quiet client got only %d records", i)
			}
		}
		for i := range maxRecords {
			q.take(netip.AddrFrom4([4]byte{10, 245, byte(i >> 8), byte(i)}))
		}
		if q.total != maxRecords {
			t.Errorf("%d records were allowed, want %d", q.total, maxRecords)
		}
	})
}

func TestRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		flood, quiet := netip.MustParseAddr("10.244.0.7"), netip.MustParseAddr("10.244.0.8")
		cluster := &kube.State{Clients: map[netip.Addr]kube.Client{quiet: {Namespace: "shop", Name: "cart-0"}}}
		in, out := io.Pipe() // blocks the writer until the test reads
		defer in.Close()
		srv, lines := newTestServer(), bufio.NewScanner(in)
		srv.opts.QueryLog = slog.NewJSONHandler(out, nil)
		configure := func(q config.QueryLog) {
			srv.Publish(&State{Config: &config.Config{Log: config.Log{Queries: q}}, Cluster: cluster, Search: new(resolver.Search)})
		}
		respond := func(client netip.Addr, rcode uint16, n int) {
			for range n {
				srv.Observe(resolver.Event{
					Client: client, Name: []byte("\x01a\x03org\x00"), Type: dns.TypeA, Rcode: rcode, Source: resolver.SourceUpstream, Latency: time.Second / 4,
				})
			}
		}
		read := func() (l status.Lookup) {
			if !lines.Scan() || json.Unmarshal(lines.Bytes(), &l) != nil {
				t.Fatalf("record %q: %v", lines.Text(), lines.Err())
			}
			return l
		}
		configure(config.QueriesNone)
		stop := srv.Start()
		respond(quiet, dns.RcodeRefused, 1)

		configure(config.QueriesFailures)
		respond(quiet, dns.RcodeNameError, 1)
		respond(quiet, dns.RcodeServerFailure, 1)
		want := status.Lookup{Time: time.Now(), Client: quiet.String(), Pod: "shop/cart-0", Name: "a.org.", Type: "A", Rcode: "SERVFAIL", Source: "upstream", Took: 0.25}
		if diff := cmp.Diff(want, read()); diff != "" {
			t.Errorf("the first record:\n%s", diff)
		}

		configure(config.QueriesAll)
		time.Sleep(time.Second)
		respond(flood, dns.RcodeSuccess, 10_000)
		respond(quiet, dns.RcodeSuccess, 10)
		written, missed := map[string]int{}, uint64(0)
		for range maxRecords/2 + 10 {
			l := read()
			written[l.Client]++
			missed += l.Missed
		}
		if want := uint64(10_000 - maxRecords/2); written[quiet.String()] != 10 || missed != want || srv.records.dropped.Load() != want {
			t.Errorf("during a flood: written %v, %d reported as missed, %d counted; want %d", written, missed, srv.records.dropped.Load(), want)
		}

		// Nobody reads any more. That must block neither queries nor the shutdown.
		for range 2 * logBacklog / 50 {
			time.Sleep(time.Second)
			respond(quiet, dns.RcodeSuccess, 50)
		}
		if srv.records.dropped.Load() == missed {
			t.Error("nothing was dropped while the output was blocked")
		}
		stop()
	})
}
