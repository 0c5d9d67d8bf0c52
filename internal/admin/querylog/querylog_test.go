//go:build linux

package querylog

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
	"github.com/dnsguard/dnsguard/internal/dnswire"
)

var (
	flood = netip.MustParseAddr("10.244.0.7")
	quiet = netip.MustParseAddr("10.244.0.8")
)

func newLog(records config.QueryLog, output slog.Handler) *Log {
	pods := map[netip.Addr]string{quiet: "shop/cart-0"}
	return New(Config{
		Records: records,
		Output:  output,
		Poll:    func() {},
		PodOf:   func(a netip.Addr) string { return pods[a] },
	})
}

func response(client netip.Addr, name string, rcode uint16) *traffic.Response {
	wire, _ := dnswire.ParseName(name)
	return &traffic.Response{
		Client:  client,
		Name:    wire,
		Type:    dns.TypeA,
		Rcode:   rcode,
		Source:  traffic.Upstream,
		Latency: time.Second / 4,
	}
}

func TestFollow(t *testing.T) {
	everyone := func(netip.Addr, string) bool { return true }
	for name, tt := range map[string]struct {
		filter Filter
		want   []string
	}{
		"all":      {Filter{Client: everyone}, []string{"a.org.", "b.org.", "c.net."}},
		"failures": {Filter{Client: everyone, Failed: true}, []string{"c.net."}},
		"name":     {Filter{Client: everyone, Name: ".ORG"}, []string{"a.org.", "b.org."}},
		"client":   {Filter{Client: func(_ netip.Addr, pod string) bool { return pod == "shop/cart-0" }}, []string{"b.org."}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				log := newLog(config.QueriesNone, nil)
				log.Add(response(quiet, "earlier.org", dns.RcodeRefused), time.Time{})
				time.AfterFunc(streamPoll/2, func() {
					log.Add(response(flood, "a.org", dns.RcodeSuccess), time.Time{})
					log.Add(response(quiet, "b.org", dns.RcodeNameError), time.Time{})
					log.Add(response(flood, "c.net", dns.RcodeServerFailure), time.Time{})
				})
				var got []string
				log.Follow(t.Context(), tt.filter, func(l status.Lookup) error {
					got = append(got, l.Name)
					return nil
				}, func() error { return io.ErrClosedPipe })
				if diff := cmp.Diff(tt.want, got); diff != "" {
					t.Errorf("(-want +got)\n%s", diff)
				}
				if log.Trace() != datapath.TraceNone {
					t.Error("the datapath is still traced after the reader has left")
				}
			})
		})
	}
}

// A subscriber that falls behind loses entries instead of delaying queries.
func TestQueryLogOverflow(t *testing.T) {
	l := newLog(config.QueriesNone, nil)
	sub := newSubscriber(nil)
	l.subscribe(sub, datapath.TraceAll)
	for i := range backlog + 5 {
		l.Add(&traffic.Response{Client: netip.AddrFrom4([4]byte{3: byte(i)}), Rcode: dns.RcodeFormatError}, time.Time{}) // a malformed query has no name
	}
	l.subscribe(sub, datapath.TraceNone)
	if sub.dropped.Load() != 5 || len(l.Failures()) != keptFailures || l.Trace() != 0 {
		t.Errorf("dropped %d, kept %d failures, trace %#x", sub.dropped.Load(), len(l.Failures()), l.Trace())
	}
	if got := l.lookup(<-sub.entries); got.Rcode != "FORMERR" {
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
		in, out := io.Pipe() // blocks the writer until the test reads
		defer in.Close()
		lines := bufio.NewScanner(in)
		var log *Log
		start := func(records config.QueryLog) {
			log = newLog(records, slog.NewJSONHandler(out, nil))
			go log.WriteRecords(t.Context())
		}
		respond := func(client netip.Addr, rcode uint16, n int) {
			for range n {
				log.Add(response(client, "a.org", rcode), time.Time{})
			}
		}
		read := func() (l status.Lookup) {
			if !lines.Scan() || json.Unmarshal(lines.Bytes(), &l) != nil {
				t.Fatalf("record %q: %v", lines.Text(), lines.Err())
			}
			return l
		}
		start(config.QueriesNone)
		respond(quiet, dns.RcodeRefused, 1)
		synctest.Wait()

		start(config.QueriesFailures)
		respond(quiet, dns.RcodeNameError, 1)
		respond(quiet, dns.RcodeServerFailure, 1)
		want := status.Lookup{Time: time.Now(), Client: quiet.String(), Pod: "shop/cart-0", Name: "a.org.", Type: "A", Rcode: "SERVFAIL", Source: "upstream", Took: 0.25}
		if diff := cmp.Diff(want, read()); diff != "" {
			t.Errorf("the first record:\n%s", diff)
		}

		start(config.QueriesAll)
		respond(flood, dns.RcodeSuccess, 10_000)
		respond(quiet, dns.RcodeSuccess, 10)
		written, missed := map[string]int{}, uint64(0)
		for range maxRecords/2 + 10 {
			l := read()
			written[l.Client]++
			missed += l.Missed
		}
		if want := uint64(10_000 - maxRecords/2); written[quiet.String()] != 10 || missed != want || log.DroppedRecords() != want {
			t.Errorf("during a flood: written %v, %d reported as missed, %d counted; want %d", written, missed, log.DroppedRecords(), want)
		}

		// Nobody reads any more. That must not block queries.
		for range 2 * backlog / 50 {
			time.Sleep(time.Second)
			respond(quiet, dns.RcodeSuccess, 50)
		}
		if log.DroppedRecords() == missed {
			t.Error("nothing was dropped while the output was blocked")
		}
	})
}
