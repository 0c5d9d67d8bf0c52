package purgelog

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dnsguard/dnsguard/ctguard"
)

func TestFlowFlood(t *testing.T) {
	for _, tt := range []struct {
		name  string
		event bool
		want  map[string]int // how often each text is logged
	}{
		{"new flows", true, map[string]int{"by_event=true": 101, "by_event=false": 1, `"flows not logged" count=19899`: 1}},
		{"existing flows", false, map[string]int{"by_event=false": 5001, "by_event=true": 1, `"flows not logged" count=14999`: 1}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var out bytes.Buffer
				l := New(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})))
				flood := func() {
					for range 10_000 {
						l.Record(ctguard.Purge{Event: tt.event})
					}
				}
				flood()
				time.Sleep(time.Second)
				flood()
				l.Record(ctguard.Purge{Event: !tt.event}) // the other kind is still logged
				time.Sleep(delay)
				synctest.Wait()

				for text, want := range tt.want {
					if got := strings.Count(out.String(), text); got != want {
						t.Errorf("%s is logged %d times, want %d", text, got, want)
					}
				}
				if !strings.Contains(out.String(), `"flows deleted" count=20001`) {
					t.Error("the summary does not count every flow")
				}
			})
		})
	}
}
