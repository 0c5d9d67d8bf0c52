//go:build linux

package agent

import (
	"context"
	"io"
	"log/slog"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

func TestMain(m *testing.M) {
	hostenv.UnsetClusterVariables()
	hostenv.UnsetTempDirIfRoot()
	m.Run()
}

// parse parses a configuration file's text.
func parse(t *testing.T, text string) *config.Config {
	t.Helper()
	cfg, err := config.Parse("", []byte(text), nil)
	if err != nil {
		t.Fatal(err)
	}
	return cfg
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// started returns an agent without listeners or an event loop. options apply before it starts.
func started(t *testing.T, text string, options ...func(*agent)) *agent {
	t.Helper()
	cfg := parse(t, text)
	ctx, shutdown := context.WithCancel(t.Context())
	a := newAgent(Options{Log: io.Discard, Version: "test"}, cfg, shutdown)
	// Pretend that the sockets are open. An empty cfg.Listen would also turn off the watch on all
	// Services and the freshness tracker.
	a.listening = cfg.Listen
	t.Cleanup(func() {
		shutdown()
		if err := a.close(); err != nil {
			t.Error(err)
		}
	})
	for _, option := range options {
		option(a)
	}
	if err := a.start(ctx, cfg); err != nil {
		t.Fatal(err)
	}
	return a
}

// refuseProbes makes all health checks fail without a socket. A read from a real one stops
// synctest's clock, and would never return on a host whose firewall drops ICMP errors.
func refuseProbes(a *agent) {
	a.health.Close()
	a.health = health.New(func(context.Context, upstream.Path, []byte, uint16) (uint16, error) {
		return 0, syscall.ECONNREFUSED
	})
}

// standalone is a configuration without a cluster.
const standalone = "upstreams: [{servers: ['127.0.0.1:9']}]\nkubernetes: {source: none}\nintercept: {mode: none}\n"

// A read of the configuration file that never returns stands for a deadlock in the loop.
func TestBlockedLoopIsNotLive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := started(t, standalone, refuseProbes)
		block := make(chan struct{}, 1)
		release := make(chan struct{})
		a.options.Path = "config.yaml"
		a.options.Load = func() (*config.Config, error) {
			select {
			case <-block:
				<-release
			default:
			}
			return a.settings.Config, nil
		}
		go func() { _ = a.loop(t.Context()) }()
		for _, step := range []struct {
			name string
			do   func()
			live bool
		}{
			{"idle", func() {}, true},
			{"blocked", func() { block <- struct{}{} }, false},
			{"resumed", func() { close(release) }, true},
		} {
			step.do()
			time.Sleep(70 * time.Second)
			if err := a.inspector.Live(); (err == nil) != step.live {
				t.Errorf("%s: Live() = %v", step.name, err)
			}
		}
	})
}

// The upstream never responds, so the daemon does not become ready.
func TestStuckStartLogsWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := started(t, standalone, refuseProbes)
		var log strings.Builder
		a.conditions = finding.NewConditions(slog.New(slog.NewTextHandler(&log, nil)))

		ctx, cancel := context.WithTimeout(t.Context(), finding.StuckAfter+2*pollInterval)
		defer cancel()
		if err := a.loop(ctx); err != nil {
			t.Fatal(err)
		}
		if want := `level=WARN msg="still not ready" code=upstream-silent`; !strings.Contains(log.String(), want) {
			t.Errorf("the log lacks %q:\n%s", want, &log)
		}
	})
}

// eventually polls until a condition holds.
func eventually(t *testing.T, what string, is func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !is(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for: %s", what)
		}
	}
}
