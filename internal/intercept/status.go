//go:build linux

package intercept

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/intercept/access"
	"github.com/dnsguard/dnsguard/resolver/server"
)

// State summarizes what happens to the node's queries.
type State uint8

// The states. Pods' queries go to kube-dns unless the state is [State.Active].
const (
	Waiting   State = iota // for the node lock, the cluster's objects or a first upstream response
	Off                    // by annotation, or because caching would change answers
	Observing              // queries are only counted and timed
	CutOff                 // kube-dns answers the node clearly less often than its pods
	Slow                   // the daemon does not keep up, or is hung
	Serving
	Outage   // kube-dns does not answer; clients keep their verdicts and get cached answers
	Unsynced // CoreDNS cannot deny cluster names, since it has not synced with the API server
)

// String returns the state as a metric label.
func (s State) String() string {
	return [...]string{"waiting", "off", "observing", "node_cut_off", "slow", "serving", "outage", "unsynced"}[s]
}

// Active reports whether queries are intercepted.
func (s State) Active() bool { return s == Serving || s == Outage || s == Unsynced }

// kubeDNSFails reports whether a query that fails open is likely to fail, so that a late answer is
// better.
func (s State) kubeDNSFails() bool { return s == Outage || s == Unsynced }

// Status is a snapshot of an [Interceptor].
type Status struct {
	State  State
	Reason error // why State is not active or, while Observing or in an Outage, why it otherwise would not be
	// DatapathErr says why pods are not served although State may be active: the datapath did not
	// load, or is not attached yet.
	DatapathErr error
	Servers     []netip.Addr    // intercepted while State is active
	Clients     []access.Client // in no particular order
	Probes      uint64          // sent as pods
}

// mainReason chooses between Reason and DatapathErr. A warning must not hide a reason for not being
// ready.
func (s *Status) mainReason() error {
	reasonIsWarning := s.State == Observing || s.State == Slow || s.State == Outage
	if s.DatapathErr != nil && (s.Reason == nil || reasonIsWarning) {
		return s.DatapathErr
	}
	return s.Reason
}

// finding returns why queries are not intercepted, or the zero kind and nil.
func (s *Status) finding() (finding.Kind, error) {
	why := s.mainReason()
	switch {
	case why == nil:
		return finding.Kind{}, nil
	case errors.Is(why, errNoResponse): // also in an Outage, so that a rollout does not empty more caches
		return finding.InterceptWaiting, why
	case s.State == Observing && s.DatapathErr == nil:
		return finding.CouldNotCache, fmt.Errorf("dnsguard is observing, but could not cache on this node: %w", why)
	case s.State == Off:
		return finding.InterceptOff, fmt.Errorf("dnsguard is not intercepting queries on this node: %w", why)
	case s.State == Outage && s.DatapathErr == nil:
		return finding.OutageOnly, fmt.Errorf("dnsguard serves cached answers only because kube-dns is down: %w", why)
	case s.State == CutOff:
		return finding.NodeCutOff, why
	case s.State == Slow && s.DatapathErr == nil:
		return finding.DaemonSlow, why
	case errors.Is(why, ErrLocked):
		return finding.NodeLocked, why
	case errors.Is(why, s.DatapathErr) && !errors.Is(why, errAttaching):
		return finding.DatapathFailed, why
	default:
		return finding.InterceptWaiting, why
	}
}

// Status returns the state as of the last reconciliation, with the current clients. It has no
// side effects.
func (i *Interceptor) Status() Status {
	s := *i.status.Load()
	if h := i.handler.Load(); h != nil {
		s.Clients, s.Probes = h.access.Snapshot()
	}
	return s
}

// Stalled returns for how long Run has made no progress. It reconciles every 2 s, and loading the
// datapath does not count. Stalled blocks if the lease table or the watchdog is deadlocked.
func (i *Interceptor) Stalled() time.Duration {
	i.Status()                       // takes the lease table's lock
	i.watchdog.each(func(intake) {}) // takes the watchdog's
	if last := i.progress.Load(); last != nil {
		return time.Since(*last)
	}
	return 0
}

// Datapath returns the loaded datapath for reading its counters, or nil.
func (i *Interceptor) Datapath() *datapath.Datapath { return i.node.loaded() }

// ListenerStats returns the counters of the listener's sockets.
func (i *Interceptor) ListenerStats() server.Stats { return i.node.listenerStats() }

// SeesResponses reports whether the datapath sees all responses from kube-dns to a client's
// bypassed queries.
func (i *Interceptor) SeesResponses(key datapath.Key) bool {
	h := i.handler.Load()
	return h != nil && i.settings.Load().Dataplane == nil && h.access.Verdict(key) != access.Indirect
}

// KubeDNSFails reports whether the last reconciliation found kube-dns down or unsynced.
func (i *Interceptor) KubeDNSFails() bool { return i.watchdog.outage.Load() }

// CountsLosses reports whether the datapath notices when a pod's bypassed query to a ClusterIP gets
// no response. Pods that have no veth are not considered.
func (i *Interceptor) CountsLosses() bool {
	h := i.handler.Load()
	s := i.settings.Load()
	status := i.status.Load()
	if h == nil || status.DatapathErr != nil || s.Dataplane != nil {
		return false
	}
	unseen := func(clusterIP netip.Addr) bool { return !slices.Contains(status.Servers, clusterIP) }
	return !slices.ContainsFunc(s.Rules.ClusterIPs, unseen) && !h.access.AnyHas(access.Indirect)
}

// CheckAccess probes whether the selected pod may reach kube-dns; see [access.Table.Verify]. It can
// block for a few seconds. Nothing is sent unless queries are being intercepted.
func (i *Interceptor) CheckAccess(selected func(pod netip.Addr) bool) access.Verdict {
	h := i.handler.Load()
	if h == nil || !i.status.Load().State.Active() {
		return access.Unknown
	}
	return h.access.Verify(selected)
}

// OutageAction is [access.Table.OutageAction]. ok is also false if the pod is not being
// intercepted.
func (i *Interceptor) OutageAction(selected func(pod netip.Addr) bool) (act access.Action, ok bool) {
	h := i.handler.Load()
	if h == nil || !i.status.Load().State.Active() {
		return access.Bypass, false
	}
	s := i.settings.Load() // a pod stays in the table when it is excluded
	return h.access.OutageAction(func(pod netip.Addr) bool { return selected(pod) && !s.Excludes(pod) })
}

// intercepts implements [access.Config.Intercepted].
func (i *Interceptor) intercepts(key datapath.Key) bool {
	status := i.status.Load()
	excluded := i.settings.Load().Excludes(key.Client)
	return status.State.Active() && slices.Contains(status.Servers, key.Server) && !excluded
}
