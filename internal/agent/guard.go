//go:build linux

package agent

import (
	"fmt"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctnetlink"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/util/probe"
)

// openGuard creates the conntrack guard if it is enabled.
func (a *agent) openGuard(cfg *config.Config) (err error) {
	if !cfg.Guard.Enabled {
		return nil
	}
	a.conntrack, err = ctnetlink.Open(0)
	if err != nil {
		return fmt.Errorf("guard: %w; it needs nf_conntrack and NET_ADMIN, "+
			"which a user other than root gets through the binary's file capabilities; "+
			"to run without them, set guard.enabled to false", err)
	}
	zone, err := dnswire.ParseName(cfg.ClusterDomain)
	if err != nil {
		return err
	}

	c := ctguard.Config{
		Table:   a.conntrack,
		Events:  a.conntrack,
		Host:    a.conntrack,
		Prober:  probe.Prober{Zone: zone},
		Resync:  cfg.Guard.Resync,
		DryRun:  cfg.Guard.DryRun,
		Passive: cfg.Intercept.Mode == config.InterceptObserve && !cfg.Guard.DryRun,
		OnPurge: a.purges.Record,
		OnSweep: a.purges.RecordSweep,
		OnError: a.purges.RecordError,
		OnState: func(s ctguard.State) {
			state, message := a.inspector.State().GuardState(s)
			a.log.Info("guard", "state", state, "message", message)
		},
	}
	if cfg.Intercept.Mode != config.InterceptNone {
		c.Zones = []uint16{cfg.Intercept.Zone, cfg.Intercept.Zone + 1} // flows of the fail-open table
	}
	a.guard, err = ctguard.New(c)
	return err
}
