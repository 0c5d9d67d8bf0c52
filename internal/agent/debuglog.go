//go:build linux

package agent

import (
	"context"
	"log/slog"
	"net/netip"

	"github.com/dnsguard/dnsguard/internal/admin/debuglog"
)

// startDebugLog has decisions logged until ctx ends, if the log level is debug. It must be called
// before the health monitor has paths, and before the interceptor is created.
func (a *agent) startDebugLog(ctx context.Context) {
	if !a.log.Enabled(ctx, slog.LevelDebug) {
		return
	}
	log := debuglog.New(a.log, a.podName)
	a.health.Observe(log.HealthChanged)
	a.observer = log
	a.tasks.Go(func() { log.Run(ctx) })
}

// podName returns namespace/name of the pod with an address, or "". It is safe for concurrent use.
func (a *agent) podName(addr netip.Addr) string {
	state := a.inspector.State()
	if state == nil {
		return ""
	}
	return state.Cluster.Clients[addr].Pod()
}
