package agent

import (
	"fmt"
	"net/netip"
	"reflect"
	"strings"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
)

// reload takes over the configuration as it is now, or keeps the old one and says why.
//
// The process stays ready, whatever is wrong: it answers as before, and the DaemonSet controller replaces all
// pods that are not ready at once, on every node.
func (a *agent) reload() {
	cfg, err := a.options.Load()
	if err == nil {
		err = Check(cfg) // also what waits for a restart, which would fail on all nodes
	}
	var keys []string
	if err == nil {
		keys = keysOfRestart(a.config, cfg)
		if len(keys) == 0 && cfg.Hash() != a.config.Hash() {
			err = a.useConfig(cfg)
		}
	}
	refused, waits := "", ""
	switch {
	case err != nil:
		refused = "the latest configuration was refused, an older one is in use: " + strings.ReplaceAll(err.Error(), "\n", "; ")
		if a.reloads.Err == nil || a.reloads.Err.Error() != err.Error() { // takeFiles tries it again and again
			a.reloads.Failed++
			a.log.Error("configuration refused, the old one stays in use", "error", strings.Split(err.Error(), "\n"))
		}
	case len(keys) > 0:
		waits = "the latest configuration waits, an older one is in use: these keys change only with a restart: " + strings.Join(keys, ", ")
	}
	a.reloads.Err, a.reloads.RestartKeys = err, keys
	a.conditions.Warn("config", refused+waits)
}

// Check returns an error if no process can start with a configuration, whatever the machine and
// the cluster tell it.
func Check(cfg *config.Config) error {
	// Files of nameservers are the machine's: each is taken to have one (RFC 5737).
	m := machine{nameservers: map[string][]netip.AddrPort{}}
	for _, u := range cfg.Upstreams {
		for _, s := range u.Servers {
			if s.File != "" {
				m.nameservers[s.File] = []netip.AddrPort{netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, 1}), dnsPort)}
			}
		}
	}
	_, err := build(cfg, new(kube.State), m)
	return err
}

// useConfig has all parts follow another configuration, or changes nothing.
func (a *agent) useConfig(cfg *config.Config) error {
	next, err := build(cfg, a.cluster, readMachine(cfg, a.machine))
	if err != nil {
		return err
	}
	if err := a.useSettings(next); err != nil {
		return err
	}
	a.level.Set(cfg.Log.Level)
	a.reloads.Succeeded++
	a.log.Info("configuration in use", "hash", cfg.Hash())
	return nil
}

// useSettings has the resolver answer by other settings, or changes nothing if there is an error.
// Questions under way end with the upstreams that they began with.
func (a *agent) useSettings(next *settings) error {
	if next.noUpstream != nil && a.noUpstream == nil {
		return fmt.Errorf("upstreams: %w", next.noUpstream)
	}
	old, before, forwarder := a.settings, a.forwarder, a.forwarder
	if !reflect.DeepEqual(old.upstreamConfig, next.upstreamConfig) {
		var err error
		if forwarder, err = a.newForwarder(next); err != nil {
			return err
		}
	}
	r := a.withFreshness(next.resolverSettings)
	r.Forwarder = forwarder
	if err := a.resolver.Use(r); err != nil {
		return err
	}
	a.server.SetLimits(connLimits(next.config))
	a.settings, a.forwarder = next, forwarder
	if old.config.AAAA != next.config.AAAA {
		a.resolver.Invalidate(outside(next.config.ClusterDomain))
	}
	if forwarder == before {
		if endpointRemoved(old.cluster.DNS, next.cluster.DNS) {
			forwarder.EndpointRemoved()
		}
		return nil
	}
	a.upstreamCheck.timer.Reset(0)
	before.Close()
	a.resolver.Invalidate(movedNames(old.upstreamConfig, next.upstreamConfig))
	return nil
}

// keysOfRestart names the keys in which the configurations differ and that a running
// process does not change.
func keysOfRestart(old, next *config.Config) []string {
	like := *old
	like.Upstreams, like.Timeouts, like.Budget = next.Upstreams, next.Timeouts, next.Budget
	like.Cache.Zones, like.Cache.Prefetch = next.Cache.Zones, next.Cache.Prefetch
	like.Search, like.AAAA, like.Limits = next.Search, next.AAAA, next.Limits
	like.Intercept.Exclude, like.Log.Level = next.Intercept.Exclude, next.Log.Level
	return like.Differences(next)
}
