//go:build linux

package debuglog

import (
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/intercept/access"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// output collects a log. Writes block until ready is closed.
type output struct {
	ready chan struct{}
	lines []string
}

func (o *output) Write(p []byte) (int, error) {
	<-o.ready
	_, line, _ := strings.Cut(string(p), "level=DEBUG ")
	o.lines = append(o.lines, strings.TrimSpace(line))
	return len(p), nil
}

// run runs test in virtual time, and returns the logged lines. The writer blocks until test calls
// unblock.
func run(t *testing.T, test func(l *Log, unblock func())) []string {
	t.Helper()
	var out output
	synctest.Test(t, func(t *testing.T) {
		out.ready = make(chan struct{})
		handler := slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})
		names := map[netip.Addr]string{client(1).Pod: "shop/cart"}
		l := New(slog.New(handler), func(pod netip.Addr) string { return names[pod] })
		go l.Run(t.Context())
		test(l, func() { close(out.ready) })
	})
	return out.lines
}

func client(ifindex int) access.Client {
	addr := netip.AddrFrom4([4]byte{10, 244, 0, byte(ifindex)})
	return access.Client{
		Key:     datapath.Key{Ifindex: ifindex, Client: addr, Server: netip.MustParseAddr("10.96.0.10")},
		Pod:     addr,
		Verdict: access.Denied,
	}
}

func expectCount(t *testing.T, lines []string, text string, want int) {
	t.Helper()
	if got := strings.Count(strings.Join(lines, "\n"), text); got != want {
		t.Errorf("%d lines with %q, want %d", got, text, want)
	}
}

func TestRecords(t *testing.T) {
	path := upstream.Path{Addr: netip.MustParseAddrPort("10.96.0.10:53")}
	err := errors.New("broken")
	got := run(t, func(l *Log, unblock func()) {
		unblock()
		check := health.Evidence{Cause: health.CauseCheck, NodeProbes: 12, PodsAnswered: 2, Err: err}
		l.HealthChanged(health.Change{Path: path, From: health.Healthy, To: health.Outage, Evidence: check})
		syncCheck := health.Evidence{Cause: health.CauseSyncCheck, NodeProbes: 40, NodeAnswered: 32, ServFails: 32}
		l.HealthChanged(health.Change{From: health.Healthy, To: health.Unsynced, Evidence: syncCheck})
		loss := access.Evidence{Cause: access.CauseLoss, PodProbes: 12, NodeAnswered: 11, NodeAnsweredAfter: 1}
		l.VerdictChanged(client(1), access.Allowed, loss)
		l.DatapathFailed(client(2), access.OpSetLease, err)
		l.PauseChanged(intercept.PauseChange{From: "serving", To: "paused", Delay: time.Second / 3, Remaining: time.Second})
		l.ListenerStopFailed(err)
	})
	want := []string{
		`msg="health changed" upstream=10.96.0.10:53/udp from=healthy to=outage cause=check node_probes=12 node_answered=0 pods_answered=2 error=broken`,
		`msg="health changed" upstream="DNS Service" from=healthy to=unsynced cause="sync check" node_probes=40 node_answered=32 servfails=32`,
		`msg="verdict changed" pod=shop/cart ifindex=1 client=10.244.0.1 server=10.96.0.10 from=allowed to=denied cause="probes lost" pod_probes=12 node_answered=11 node_answered_after=1`,
		`msg="datapath operation failed" pod=10.244.0.2 ifindex=2 client=10.244.0.2 server=10.96.0.10 operation="set lease" error=broken`,
		`msg="pause changed" from=serving to=paused queued=0s delay=333ms average_delay=0s remaining=1s invalidated=false outage=false`,
		`msg="stopping the listener failed" error=broken`,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("log (-want +got):\n%s", diff)
	}
}

// A pod that spoofs addresses neither floods the log nor displaces other records.
func TestFlood(t *testing.T) {
	const windows = 2
	lines := run(t, func(l *Log, unblock func()) {
		unblock()
		spoofed := client(1)
		for range windows {
			for range podLimit + 5000 {
				spoofed.Client = spoofed.Client.Next()
				l.VerdictChanged(spoofed, access.Unknown, access.Evidence{})
			}
			l.VerdictChanged(client(2), access.Unknown, access.Evidence{})
			l.HealthChanged(health.Change{})
			time.Sleep(window + time.Second)
		}
	})
	expectCount(t, lines, "pod=shop/cart", windows*podLimit)
	expectCount(t, lines, `count=5000 cause="rate limit" about=pod ifindex=1`, windows)
	expectCount(t, lines, "pod=10.244.0.2", windows)
	expectCount(t, lines, "health changed", windows)
}

func TestBlockedWriter(t *testing.T) {
	lines := run(t, func(l *Log, unblock func()) {
		l.HealthChanged(health.Change{})
		synctest.Wait() // until Run blocks
		for i := range queueLength + 7 {
			l.VerdictChanged(client(i+1), access.Unknown, access.Evidence{})
		}
		unblock()
	})
	expectCount(t, lines, "verdict changed", queueLength)
	expectCount(t, lines, `count=7 cause="queue full"`, 1)
}
