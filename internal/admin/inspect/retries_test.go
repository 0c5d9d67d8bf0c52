//go:build linux

package inspect

import (
	"testing"

	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/admin/traffic"
)

func TestRetryWindow(t *testing.T) {
	var w retryWindow
	expect := func(when string, total, want status.Forwarded) {
		t.Helper()
		if got := w.recent(total); got != want {
			t.Errorf("%s: got %+v, want %+v", when, got, want)
		}
	}
	burst := status.Forwarded{Responses: 100, Retried: 40}
	expect("before the first tick", burst, burst)
	for range traffic.Window / traffic.TickInterval {
		w.tick(burst)
	}
	expect("at the end of the window", burst, burst)
	w.tick(burst)
	expect("after it", status.Forwarded{Responses: 110, Retried: 40}, status.Forwarded{Responses: 10})
	expect("with a new forwarder", status.Forwarded{Responses: 500, Retried: 1}, status.Forwarded{Responses: 500, Retried: 1})
}
