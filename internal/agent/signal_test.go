//go:build linux

package agent

import (
	"errors"
	"os"
	"os/signal"
	"syscall"
	"testing"

	"github.com/dnsguard/dnsguard/internal/config"
)

// SIGHUP must not kill the daemon, even before it has read its configuration.
func TestHangupIsIgnored(t *testing.T) {
	// Undo an earlier Run, or nohup(1).
	hangup := make(chan os.Signal, 1)
	signal.Notify(hangup, syscall.SIGHUP)
	defer signal.Stop(hangup)

	errStop := errors.New("stop")
	err := Run(t.Context(), Options{Load: func() (*config.Config, error) {
		if !signal.Ignored(syscall.SIGHUP) {
			t.Error("SIGHUP is not ignored")
		}
		return nil, errStop
	}})
	if !errors.Is(err, errStop) {
		t.Errorf("Run() = %v, want %v", err, errStop)
	}
}
