package purgelog

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
)

// Each cause is logged once, with one example flow.
func TestGuardErrors(t *testing.T) {
	var out bytes.Buffer
	log := slog.New(slog.NewTextHandler(&out, nil))
	l := New(log)
	for i := range 3 {
		refused := fmt.Errorf("delete %d: %w", i, unix.EPERM)
		l.RecordError(ctguard.OpDelete, errors.Join(refused, refused))
		l.RecordError(ctguard.OpDump, unix.EPERM)
	}
	if got := out.String(); strings.Count(got, "\n") != 2 || !strings.Contains(got, `operation=delete error="delete 0: operation not permitted"`) {
		t.Error(got)
	}
}

// A rollout that purges thousands of flows logs one line per endpoint, and the
// individual flows only at debug level.
func TestPurgeLog(t *testing.T) {
	for _, tt := range []struct {
		level     slog.Level
		all, sums int
	}{{slog.LevelInfo, 2, 2}, {slog.LevelDebug, 5002, 2}} {
		t.Run(tt.level.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var out bytes.Buffer
				log := slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: tt.level}))
				l := New(log)
				for i := range 5000 {
					p := ctguard.Purge{}
					p.Frontend.Service, p.Reason = "kube-system/kube-dns", ctguard.StaleReasons()[0]
					p.Flow.Reply.Src = netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 244, 0, byte(2 + i%2)}), 53)
					l.Record(p)
				}
				time.Sleep(delay)
				synctest.Wait()
				if n := strings.Count(out.String(), "\n"); n != tt.all {
					t.Errorf("%d lines, want %d", n, tt.all)
				}
				if n := strings.Count(out.String(), `msg="flows deleted" count=2500`); n != tt.sums {
					t.Errorf("%d lines with counts, want %d:\n%.300s", n, tt.sums, out.String())
				}
			})
		})
	}
}

// The status measures kube-proxy's lag by these times, so they must not include the grace period.
func TestRecreatedTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(slog.New(slog.DiscardHandler))
		created := time.Now()
		time.Sleep(ctguard.GracePeriod)
		l.Record(ctguard.Purge{Decision: ctguard.Decision{Reason: ctguard.EndpointGone}, Event: true})
		if got := l.Recreated()[0].Time; !got.Equal(created) {
			t.Errorf("created at %v, want %v", got, created)
		}
	})
}
