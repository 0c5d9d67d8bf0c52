//go:build linux

package agent

import (
	"net"
	"strconv"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/util/capability"
)

// firstUnprivilegedPort is the default of net.ipv4.ip_unprivileged_port_start.
const firstUnprivilegedPort = 1024

// dropCapabilities drops all capabilities except keep, the guard's, and those for sockets that may
// be bound later. A failure is only logged, because surplus capabilities do not affect the service.
func (a *agent) dropCapabilities(cfg *config.Config, keep capability.Set) {
	keep |= capability.NetAdmin // also for large socket buffers
	if cfg.Intercept.Mode == config.InterceptNone {
		for _, addr := range cfg.Listen {
			if addr.Port() < firstUnprivilegedPort {
				keep |= capability.NetBindService
			}
		}
	}
	_, port, _ := net.SplitHostPort(cfg.HTTP)
	if n, err := strconv.Atoi(port); err == nil && n < firstUnprivilegedPort {
		keep |= capability.NetBindService
	}

	before := capability.Permitted()
	if before&^keep == 0 {
		return
	}
	if err := capability.Limit(keep); err != nil {
		a.log.Warn("capabilities not dropped", "kept", before.String(), "error", err)
		return
	}
	a.log.Info("capabilities dropped", "kept", capability.Permitted().String())
}
