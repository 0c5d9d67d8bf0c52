//go:build linux

package inspect

import (
	"context"
	"os"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/admin/traffic"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/internal/util/capability"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// Status gathers and diagnoses the node's status. It probes DNS pods and dumps the conntrack
// table, so concurrent callers share one result.
func (in *Inspector) Status() *status.Status {
	shared, _, _ := in.statusCalls.Do("", func() (any, error) {
		ctx, now := context.Background(), in.State()
		s := &status.Status{
			Node: now.NodeName, Version: in.opts.Version, State: string(config.InterceptNone),
			ClusterDomain: now.Config.ClusterDomain, EBPFDataplane: now.EBPFDataplane,
			DryRun: now.Config.Guard.DryRun || now.Config.Intercept.Mode == config.InterceptObserve,
		}
		s.Conditions, _ = in.opts.Conditions.Get()
		dump := now.dumpOnce(ctx)
		probes := now.addDNSPods(ctx, s, dump)
		in.addTraffic(s, now)
		now.addUpstreams(s)
		if now.Interceptor != nil {
			now.addInterception(s)
		}
		if now.Guard != nil {
			in.addGuard(s, now, dump, probes)
		}
		in.addProcess(s, now)
		s.Time, s.Uptime = time.Now(), int(time.Since(in.started).Seconds())
		s.Diagnose()
		return s, nil
	})
	return shared.(*status.Status)
}

func (in *Inspector) addTraffic(s *status.Status, now *State) {
	s.Workloads, s.Hour = in.Workloads(), *in.hour.Load()
	s.Forwarded = in.retries.recent(forwardedBy(now.Forwarder))
	total := in.traffic.Totals().Node
	s.Saved.Hits, s.Saved.Stale = total.Hits(), total.Sources[traffic.Stale]
	s.Failures = in.Queries.Failures()
	c := now.Cache.Stats()
	s.AddFact("cache", "%d entries, %.1f of %.0f MiB", c.Entries, float64(c.Bytes)/(1<<20), float64(c.Size)/(1<<20))
	if now.Watcher != nil && now.AllForwarded != "" {
		s.AddFact("cluster names", "no NXDOMAIN cuts, and only cached Services resolve in an outage: %s", now.AllForwarded)
	}
}

func (s *State) addUpstreams(out *status.Status) {
	stats, queries := s.Forwarder.Stats(), map[upstream.Path]uint64{}
	out.Saved.Retries = stats.Rescued
	for i := range stats.Paths {
		queries[stats.Paths[i].Path] = stats.Paths[i].Queries
	}
	paths := s.Health.Status().Paths
	out.AllDown = !slices.ContainsFunc(paths, func(p health.PathStatus) bool { return p.State == health.Healthy }) &&
		slices.ContainsFunc(paths, func(p health.PathStatus) bool { return p.State.Down() })
	for _, p := range paths {
		state := "no response yet"
		switch {
		case p.State == health.Healthy:
			state = "responding"
		case p.State.Down():
			state = "not responding"
		}
		out.AddFact("upstream", "%v: %d queries, %s", p.Path, queries[p.Path], state)
	}
}

func (s *State) addInterception(out *status.Status) {
	i := s.Interceptor.Status()
	out.State = i.State.String()
	attached := 0
	if d := s.Datapath(); d != nil {
		attached = len(slices.DeleteFunc(slices.Clone(d.Links()), func(l datapath.Link) bool { return l.State != datapath.LinkAttached }))
	}
	out.AddFact("interception", "%v: %v, attached to %d pod interfaces", i.State, i.Servers, attached)
	if s.Cluster.SkipsSafetyChecks() {
		out.AddFact("safety checks", "skipped: the DNS Service has the annotation %s", kube.SkipSafetyChecksAnnotation)
	}
	fromPods := slices.ContainsFunc(out.Workloads, func(w status.Workload) bool { return w.ID() != traffic.Host })
	if (i.State.Active() || i.State == intercept.Observing) && !fromPods {
		out.SilentPods = max(attached, s.countPods())
	}
}

func (in *Inspector) addProcess(s *status.Status, now *State) {
	if now.Conntrack != nil {
		if u, err := now.Conntrack.Usage(); err == nil && u.Limit > 0 {
			s.ConntrackFull = u.Entries >= u.Limit-u.Limit/100 // entries expire all the time
			s.AddFact("conntrack", "%d of %d entries", u.Entries, u.Limit)
		}
	}
	for _, addr := range now.Listening {
		s.AddFact("listen", "%v", addr)
	}
	s.AddFact("privileges", "user %d, capabilities %v", os.Geteuid(), capability.Permitted())
	if !now.Config.Kubernetes.WatchPods {
		s.AddFact("pods", "not watched, so annotations on pods and namespaces are ignored")
	}
	s.AddFact("configuration", "%s", now.Config.Hash())
	s.AddFact("version", "%s, up for %v", in.opts.Version, time.Since(in.started).Round(time.Second))
}
