//go:build linux

package agent

import (
	"context"
	"io"
	"log/slog"
	"testing"

	"github.com/dnsguard/dnsguard/internal/config"
)

// Without an observer, the components build no events.
func TestObserverOnlyAtDebugLevel(t *testing.T) {
	for level, want := range map[slog.Level]bool{slog.LevelDebug: true, slog.LevelInfo: false} {
		ctx, cancel := context.WithCancel(t.Context())
		cfg := new(config.Config)
		cfg.Log.Level = level
		a := newAgent(Options{Log: io.Discard}, cfg, cancel)
		a.startDebugLog(ctx)
		if got := a.observer != nil; got != want {
			t.Errorf("level %v: has an observer = %t, want %t", level, got, want)
		}
		cancel()
		a.tasks.Wait()
		a.health.Close()
	}
}
