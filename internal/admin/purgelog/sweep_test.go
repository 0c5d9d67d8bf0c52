package purgelog

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
)

func TestSweepLog(t *testing.T) {
	const evidence = "sweep trigger=change scanned=40 matched=30 stale=3 deletions=1 postponed=2 duration=12ms"
	sweep := ctguard.Sweep{
		Trigger:   ctguard.TriggerChange,
		Scanned:   40,
		Matched:   30,
		Stale:     3,
		Postponed: 2,
		Deleted:   1,
		Duration:  12 * time.Millisecond,
	}
	for _, tt := range []struct {
		level slog.Level
		err   error
		want  string
	}{
		{slog.LevelInfo, nil, ""},
		{slog.LevelDebug, nil, evidence},
		{slog.LevelDebug, unix.EPERM, evidence + ` error="operation not permitted"`},
	} {
		var out bytes.Buffer
		l := New(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: tt.level})))
		sweep.Err = tt.err
		l.RecordSweep(sweep)
		if _, got, _ := strings.Cut(strings.TrimSpace(out.String()), "msg="); got != tt.want {
			t.Errorf("level %v: logged %q, want %q", tt.level, got, tt.want)
		}
	}
}
