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

// Conditions with one code and different subjects neither replace nor clear each other.
func TestConditionSubjects(t *testing.T) {
	var log strings.Builder
	c := NewConditions(slog.New(slog.NewTextHandler(&log, nil)))
	expect := func(want ...Finding) {
		t.Helper()
		got, _ := c.Get()
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("conditions (-want +got):\n%s", diff)
		}
	}
	port, socket := HTTPUnavailable.Newf("address in use"), ControlUnavailable.Newf("read-only file system")
	c.Set(port.Kind, port.Text)
	c.Set(socket.Kind, socket.Text)
	expect(socket, port)

	c.Set(port.Kind, "")
	expect(socket)
	if want := `msg="warning cleared" code=` + port.Code + " subject=http\n"; !strings.HasSuffix(log.String(), want) {
		t.Errorf("the log does not end with %q:\n%s", want, &log)
	}
}
