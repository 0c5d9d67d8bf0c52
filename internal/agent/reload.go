//go:build linux

package agent

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/settings"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// reload applies the current configuration file, or keeps the old configuration and
// warns.
//
// A bad configuration does not affect readiness. It reaches all nodes at once, and a
// DaemonSet rollout replaces unready pods without regard to maxUnavailable.
func (a *agent) reload() {
	cfg, err := a.options.Load()
	if err == nil {
		err = settings.Check(cfg) // even if it needs a restart, which would then fail on every node
	}
	var keys []string
	if err == nil {
		keys = settings.RestartKeys(a.settings.Config, cfg)
		if len(keys) == 0 && cfg.Hash() != a.settings.Config.Hash() {
			err = a.applyConfig(cfg)
		}
	}
	if err != nil && (a.reloads.Err == nil || a.reloads.Err.Error() != err.Error()) { // pollHost retries; count each error once
		a.reloads.Failed++
		a.log.Error("configuration rejected, keeping the previous one", "error", strings.Split(err.Error(), "\n"))
	}
	a.reloads.Err, a.reloads.RestartKeys = err, keys
	a.conditions.SetIf(err != nil, finding.ConfigRejected,
		"the latest configuration was rejected, the previous one is still in use: "+strings.ReplaceAll(fmt.Sprint(err), "\n", "; "))
	a.conditions.SetIf(len(keys) > 0, finding.RestartRequired,
		"the latest configuration is not applied yet: these keys change only with a restart: "+strings.Join(keys, ", "))
}

// applyConfig rebuilds the settings for a new configuration.
func (a *agent) applyConfig(cfg *config.Config) error {
	next, err := settings.Build(cfg, a.settings.Cluster, settings.ReadHost(cfg, a.settings.Host))
	if err != nil {
		return err
	}
	if err := a.apply(next); err != nil {
		return err
	}
	a.level.Set(cfg.Log.Level)
	a.reloads.Succeeded++
	a.log.Info("configuration reloaded", "hash", cfg.Hash())
	return nil
}

// pollHost applies changes to resolv.conf, the Corefile or the CNI. It also retries a rejected
// configuration, which may have failed only because a resolv.conf was still empty.
func (a *agent) pollHost() {
	if a.reloads.Err != nil {
		a.reload()
	}
	if !a.settings.Host.Changed(a.settings.Config) {
		a.conditions.Set(finding.HostChangeRejected, "")
		return
	}
	host := settings.ReadHost(a.settings.Config, a.settings.Host)
	next, err := settings.Build(a.settings.Config, a.settings.Cluster, host)
	if err == nil {
		err = a.apply(next)
	}
	a.conditions.SetIf(err != nil, finding.HostChangeRejected, fmt.Sprint("cannot apply a change on this node: ", err))
	if err == nil {
		a.log.Info("applied a change to resolv.conf, the Corefile or the CNI")
	}
}

// apply switches to new settings and expires the cache entries that they affect. On
// error nothing changes. Queries in flight finish on the old forwarder.
func (a *agent) apply(next *settings.Settings) error {
	if next.NoUpstream != nil && a.settings.NoUpstream == nil {
		return fmt.Errorf("upstreams: %w", next.NoUpstream)
	}
	old, oldForwarder, forwarder := a.settings, a.forwarder, a.forwarder
	if !reflect.DeepEqual(old.Upstream, next.Upstream) {
		var err error
		if forwarder, err = a.newForwarder(next); err != nil {
			return err
		}
	}
	if err := a.resolver.Use(a.resolverSettings(next, forwarder)); err != nil {
		return err
	}
	forwarder.AllowFallback(next.FallbackAllowed())
	a.server.SetLimits(next.Server.Limits)
	a.settings, a.forwarder = next, forwarder
	if old.Config.AAAA != next.Config.AAAA {
		a.resolver.Expire(settings.ExternalNames(next.Config.ClusterDomain))
	}
	if a.freshness != nil && (!reflect.DeepEqual(old.Freshness, next.Freshness) || old.Resolver.Cuts != next.Resolver.Cuts) {
		a.freshness.SetRules(next.Freshness)
		a.resolver.Expire(settings.ClusterNames(old.Freshness.Zones, next.Freshness.Zones))
	}
	if forwarder == oldForwarder {
		return nil
	}
	a.health.Watch(next.Upstream)
	oldForwarder.Close()
	a.resolver.Expire(settings.MovedNames(old.Upstream, next.Upstream))
	return nil
}

// resolverSettings completes s.Resolver with the forwarder and the Service watch.
func (a *agent) resolverSettings(s *settings.Settings, f *upstream.Forwarder) resolver.Settings {
	r := s.Resolver
	r.Forwarder = f
	if tracker, configured := a.freshness, r.CachePolicy.TTL; tracker != nil {
		r.CachePolicy.TTL = func(name []byte) cache.TTLPolicy { return tracker.Limit(name, configured(name)) }
		r.CachePolicy.Lifetime, r.Cluster = tracker.Lifetime, tracker
	}
	return r
}
