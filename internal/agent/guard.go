package agent

import (
	"fmt"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctnetlink"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/probe"
)

// guarded returns the Services that a configuration has guarded.
func guarded(cfg *config.Config) []config.ServiceName {
	if !cfg.Guard.Enabled {
		return nil
	}
	return cfg.Guard.Services
}

// openGuard makes the guard, if the configuration wants one.
func (a *agent) openGuard(cfg *config.Config) (err error) {
	if !cfg.Guard.Enabled {
		return nil
	}
	if a.kernel, err = ctnetlink.Open(0); err != nil {
		return fmt.Errorf("guard: %w; without the capability NET_ADMIN or conntrack, set guard.enabled to false", err)
	}
	zone, err := dnswire.ParseName(cfg.ClusterDomain)
	if err != nil {
		return err
	}
	c := ctguard.Config{
		Table: a.kernel, Events: a.kernel, Host: a.kernel, Prober: probe.Prober{Zone: zone},
		Resync: cfg.Guard.Resync, DryRun: cfg.Guard.DryRun,
		OnPurge: a.admin.Purges.Record, OnError: a.admin.Purges.RecordError,
		OnState: func(s ctguard.State) { a.log.Info("guard", "state", s.String(), "message", s.Message()) },
	}
	if cfg.Intercept.Mode != config.InterceptNone {
		c.Zones = []uint16{cfg.Intercept.Zone, cfg.Intercept.Zone + 1} // the fallback's flows
	}
	a.guard, err = ctguard.New(c)
	return err
}
