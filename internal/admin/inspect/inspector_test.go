//go:build linux

package inspect

import (
	"io"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dnsguard/dnsguard/internal/admin/purgelog"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver"
)

func newInspector() *Inspector {
	log := slog.New(slog.DiscardHandler)
	return New(Options{Conditions: finding.NewConditions(log), Purges: purgelog.New(log)})
}

func TestStalledInterceptorIsNotLive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := newInspector()
		neverRuns := intercept.New(intercept.Config{Conditions: in.opts.Conditions})
		time.Sleep(2 * stallTimeout)
		in.Publish(&State{Config: new(config.Config), Cluster: new(kube.State), Interceptor: neverRuns})
		if err := in.Live(); err == nil || !strings.Contains(err.Error(), "interceptor") {
			t.Errorf("Live() = %v, want an error because of the interceptor", err)
		}
	})
}

func TestBlockedQueryLogDoesNotBlockShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unread, out := io.Pipe()
		defer unread.Close()
		in := New(Options{LoggedQueries: config.QueriesAll, QueryLog: slog.NewJSONHandler(out, nil)})
		in.Publish(&State{Config: new(config.Config), Cluster: new(kube.State)})
		stop, start := in.Start(), time.Now()
		in.Observe(resolver.Event{Client: netip.MustParseAddr("10.244.0.7"), Name: []byte{0}})
		if stop(); time.Since(start) != flushTimeout {
			t.Errorf("the shutdown waited %v for the output, want %v", time.Since(start), flushTimeout)
		}
	})
}
