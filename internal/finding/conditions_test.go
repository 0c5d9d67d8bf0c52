package finding

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestConditions(t *testing.T) {
	var log strings.Builder
	c := NewConditions(slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key != slog.LevelKey && a.Key != slog.MessageKey {
			return slog.Attr{}
		}
		return a
	}})))
	for i, step := range []struct {
		kind   Kind
		text   string
		logged string
		want   []Kind
		ready  bool
	}{
		{ConfigRejected, "a", "level=WARN msg=warning\n", []Kind{ConfigRejected}, true},
		{ConfigRejected, "a", "", []Kind{ConfigRejected}, true},
		{ShuttingDown, "b", "level=WARN msg=\"not ready\"\n", []Kind{ShuttingDown, ConfigRejected}, false},
		{NodeLocked, "c", "level=INFO msg=\"not ready\"\n", []Kind{NodeLocked, ShuttingDown, ConfigRejected}, false},
		{ShuttingDown, "", "", []Kind{NodeLocked, ConfigRejected}, false},
		{NodeLocked, "", "level=INFO msg=ready\n", []Kind{ConfigRejected}, true},
		{ConfigRejected, "", "level=INFO msg=\"warning cleared\"\n", nil, true},
	} {
		log.Reset()
		c.Set(step.kind, step.text)
		all, ready := c.Get()
		var got []Kind
		for _, f := range all {
			got = append(got, f.Kind)
		}
		if diff := cmp.Diff(step.want, got); diff != "" || ready != step.ready || c.Has(step.kind) != (step.text != "") || log.String() != step.logged {
			t.Errorf("step %d: ready is %v, logged %q, findings (-want +got):\n%s", i, ready, log.String(), diff)
		}
	}
}
