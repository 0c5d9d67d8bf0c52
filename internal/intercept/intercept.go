//go:build linux

package intercept

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/internal/intercept/access"
	"github.com/dnsguard/dnsguard/internal/util/capability"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/server"
)

const (
	// resyncInterval is how often the conditions for the veths are updated. While the daemon is
	// slow or on standby, kube-dns is checked at the same interval.
	resyncInterval = 2 * time.Second
	// startupInterval replaces it while waiting for the lock or for the first attachments.
	startupInterval = 100 * time.Millisecond
	// loadRetry is long because every attempt runs the verifier over the whole program.
	loadRetry = time.Minute
)

var (
	errStarting    = errors.New("interception is starting")
	errAttaching   = errors.New("attaching to pods' interfaces")
	errRestart     = errors.New("exiting to load the eBPF datapath, which needs capabilities that were dropped")
	errNoResponse  = errors.New("waiting for the first response from kube-dns")
	errUnreachable = errors.New("kube-dns has never responded to it")
	errOldKernel   = errors.New("caching under an eBPF dataplane needs Linux 6.6")
	errSlow        = errors.New("dnsguard did not keep up, so cache misses go to kube-dns until it does, " +
		"as do hits after an invalidation or a hang: " +
		"check its CPU request and limit, the node's load, and dnsguard top for a flood")
	errCutOff = errors.New("kube-dns answers pods but not this node, or less often, so all queries bypass the cache: " +
		"allow the node's addresses in the NetworkPolicies, firewalls and acl rules that protect CoreDNS, " +
		"and check that the node reaches DNS pods on other nodes")
)

// Config is fixed for the life of an [Interceptor].
type Config struct {
	Resolver         *resolver.Resolver
	Health           *health.Monitor
	Conditions       Conditions
	HeartbeatTimeout time.Duration
	// Limits bound the listener's connections.
	Limits server.Limits
	// DropCapabilities is called once, when the datapath has been loaded or turns out not to be needed.
	DropCapabilities func(keep capability.Set)
}

// Conditions receives findings for the operator. It must be safe for concurrent use.
type Conditions interface {
	// SetIf sets or clears the finding of a kind.
	SetIf(active bool, kind finding.Kind, text string)
}

// queryResolver is the part of [resolver.Resolver] that serves the datapath.
type queryResolver interface {
	Resolve(req *resolver.Request, dst []byte) resolver.Result
	Transparent(msg []byte) bool
	Touch(name []byte, qtype uint16)
	SetKernelCache(k resolver.KernelCache)
	ReinjectPending()
	Invalidations() (begun, ended uint64)
}

// Interceptor reconciles a node's interception with its [Settings]. It is safe for concurrent use.
type Interceptor struct {
	node       node
	resolver   queryResolver
	health     *health.Monitor
	conditions Conditions
	watchdog   *watchdog

	changed  chan struct{} // capacity 1
	settings atomic.Pointer[Settings]
	status   atomic.Pointer[Status]
	handler  atomic.Pointer[handler] // nil unless the datapath is loaded
	// progress is when Run last completed a step. It is nil while the datapath is being loaded.
	progress atomic.Pointer[time.Time]

	// Owned by Run.
	lock           io.Closer    // the node lock; nil until it is acquired
	stopped        chan error   // the result of the datapath's Serve
	reported       finding.Kind // why queries are not intercepted
	attached       bool         // the datapath has been attached to all veths once
	sawNoEndpoints bool         // Settings.NoEndpoints has been true at some time
	capsDropped    bool         // the datapath can no longer be loaded
	loadErr        error        // why no datapath is loaded; errRestart ends Run
	nextLoad       time.Time    // the earliest retry after a failed load
}

// New returns an Interceptor that does nothing until it runs and has settings.
func New(c Config) *Interceptor {
	n := &linuxNode{config: c}
	i := newInterceptor(n, c.Resolver, c.Health, c.Conditions, c.HeartbeatTimeout)
	n.admit = i.admit
	n.recheck = i.recheck
	n.watchdog = i.watchdog
	return i
}

func newInterceptor(n node, r queryResolver, m *health.Monitor, c Conditions, heartbeatTimeout time.Duration) *Interceptor {
	i := &Interceptor{node: n, resolver: r, health: m, conditions: c, changed: make(chan struct{}, 1)}
	i.watchdog = &watchdog{
		timeout:       heartbeatTimeout,
		changed:       i.wake,
		invalidations: r.Invalidations,
		arrived:       make(chan struct{}, 1),
	}
	i.settings.Store(&Settings{Waiting: errStarting})
	i.publish(Status{Reason: errStarting})
	return i
}

// Update replaces the settings, whose maps and slices must not be modified afterwards. It does not
// wait for them to take effect.
func (i *Interceptor) Update(s Settings) {
	i.settings.Store(&s)
	i.wake()
}

func (i *Interceptor) wake() {
	select {
	case i.changed <- struct{}{}:
	default:
	}
}

// Run reconciles until ctx ends. It then drains the intercepted queries, for which the resolver
// must still be running, and removes everything except the persistent rules. It does the same, and
// returns an error, if the datapath would have to be loaded after the capabilities were dropped; the
// process must then be restarted. Other failures are reported as conditions and retried.
func (i *Interceptor) Run(ctx context.Context) error {
	draining, drained := context.WithCancel(context.WithoutCancel(ctx))
	defer drained()
	go i.watchdog.run(draining)
	for {
		healthChanged := i.health.Changed()
		status := i.reconcile(i.settings.Load())
		i.publish(status)
		if errors.Is(i.loadErr, errRestart) {
			return errors.Join(i.loadErr, i.teardown(), i.lock.Close())
		}
		interval := resyncInterval
		if errors.Is(status.Reason, ErrLocked) || errors.Is(status.DatapathErr, errAttaching) {
			interval = startupInterval
		}
		select {
		case <-i.changed:
		case <-healthChanged:
		case <-time.After(interval):
		case err := <-i.stopped:
			i.fail(err)
		case <-ctx.Done():
			if i.lock == nil {
				return nil
			}
			return errors.Join(i.teardown(), i.lock.Close())
		}
	}
}

func (i *Interceptor) reconcile(s *Settings) Status {
	status := Status{Servers: s.Servers(), Reason: s.Waiting}
	if len(s.Rules.ClusterIPs) == 0 {
		return status
	}
	if i.lock == nil {
		lock, err := i.node.lock()
		if err != nil {
			if status.Reason = err; errors.Is(err, ErrLocked) {
				status.Reason = fmt.Errorf("%w: unless it is terminating, two releases select this node; %s", err, finding.OverlapRemedy)
			}
			return status
		}
		i.lock = lock
	}

	i.conditions.SetIf(s.DNSOnHost && !s.RulesOnly, finding.HostBypassed, "host-network queries bypass the cache: a pod of the DNS Service uses this node's network")
	h := i.ensureDatapath(s)
	if errors.Is(i.loadErr, errRestart) {
		status.DatapathErr = i.loadErr
		return status
	}
	i.sawNoEndpoints = i.sawNoEndpoints || s.NoEndpoints
	status.State, status.Reason = i.nextState(s, h)
	i.watchdog.hasDatapath.Store(h != nil)
	i.watchdog.outage.Store(status.State.kubeDNSFails())
	if h != nil {
		if err := h.datapath.Update(s.forDatapath(status.State)); err != nil {
			i.fail(err)
			return i.reconcile(s) // now without a datapath
		}
		h.access.Update(s.Access) // second, so that new leases come from the new kind of probe
		h.access.SetNoEndpoints(s.NoEndpoints)
	}
	if s.NoEndpoints {
		// A new pod's first lookup would fail before it had revealed the outage. Beside an eBPF
		// dataplane no query may ever reveal it, and no alert would fire.
		i.health.SuspectService()
	}
	if status.State == CutOff {
		i.resolver.ReinjectPending()
	}
	i.node.steer(s, status.State.Active())
	if status.State.Active() && i.watchdog.currentMode() != modeServing {
		status.State = Slow
		if !errors.Is(status.Reason, errNoResponse) { // a pause must not make the daemon ready
			status.Reason = errSlow
		}
		// Without queries, nothing else would reveal that kube-dns has failed.
		i.health.SuspectService()
		i.health.SuspectUnsynced()
	}
	status.DatapathErr = i.checkDatapath(s)
	return status
}

// nextState returns what should happen to the node's queries, and the [Status.Reason] for it. The first
// case that applies decides. h is nil without a datapath.
func (i *Interceptor) nextState(s *Settings, h *handler) (State, error) {
	knownOutage := i.knownOutage(s) // first, or a recovery between the two readings would yield Waiting
	switch upstream := i.health.State(); {
	case s.Observe && s.Waiting == nil:
		if s.Off == nil && upstream == health.Starting && i.health.StateFor(s.Rules.ClusterIPs[0]).Down() {
			return Observing, errUnreachable
		}
		return Observing, s.Off
	case s.Off != nil && !s.Observe:
		return Off, s.Off
	case h != nil && h.kernelTooOld(s):
		return Off, errOldKernel
	case s.Standby != nil && (upstream != health.Outage || s.Waiting != nil):
		// Without queries, nothing else would reveal an outage. Every Update leads here, so a change
		// of the DNS Service's endpoints is checked at once.
		i.health.SuspectService()
		i.health.SuspectUnsynced() // only for the alert
		return Off, s.Standby
	case s.Waiting != nil:
		return Waiting, s.Waiting
	case upstream == health.Starting && knownOutage:
		return Outage, errNoResponse
	case upstream == health.Starting:
		return Waiting, errNoResponse
	case upstream == health.CutOff:
		return CutOff, errCutOff
	case upstream == health.Outage:
		return Outage, s.Standby
	case upstream == health.Unsynced:
		return Unsynced, nil
	default:
		return Serving, nil
	}
}

// knownOutage reports whether kube-dns is down for everyone. If it has never responded, lost probes do
// not show that: the node may be cut off, or the configuration wrong.
func (i *Interceptor) knownOutage(s *Settings) bool {
	mayRespond := func(clusterIP netip.Addr) bool { return i.health.StateFor(clusterIP) != health.Outage }
	switch {
	case s.Dataplane != nil: // it serves only pods that have been probed
		return false
	case slices.ContainsFunc(s.Rules.ClusterIPs, mayRespond):
		return false
	case s.CheckAccess:
		// The outage continues if the watch fails, or a crashing pod is briefly an endpoint. Pods'
		// probes reveal its end even if the node is cut off.
		return i.sawNoEndpoints
	default:
		return s.NoEndpoints
	}
}

// ensureDatapath loads or unloads the datapath as s requires. It returns nil if none is loaded.
func (i *Interceptor) ensureDatapath(s *Settings) *handler {
	h := i.handler.Load()
	if !s.NeedsDatapath() {
		i.loadErr = nil
		if h != nil {
			i.loadErr = i.teardown()
		}
		if s.Waiting == nil { // a ClusterIP that is not known yet may need the datapath
			i.dropCapabilitiesOnce(s)
		}
		return nil
	}
	if h != nil || time.Now().Before(i.nextLoad) {
		return h
	}
	// After a reboot the link-local addresses lead nowhere until the rules are installed. The
	// verifier must not delay that, nor the rules for the second address family.
	if s.Rules.Provisional && s.Waiting != nil {
		return nil
	}
	if i.capsDropped {
		i.loadErr = errors.Join(errRestart, i.loadErr)
		return nil
	}
	if i.loadErr == nil {
		i.node.steer(s, false)
	}
	i.progress.Store(nil) // with a small CPU share, the verifier can take minutes
	d, err := i.node.load()
	i.progress.Store(new(time.Now()))
	if i.loadErr = err; err != nil {
		i.nextLoad = time.Now().Add(loadRetry)
		return nil
	}
	i.dropCapabilitiesOnce(s)
	leases := access.New(access.Config{
		Datapath: d, Health: i.health, Revoked: i.node.clientBypassed,
		CheckAccess: s.CheckAccess, ClusterDomain: s.ClusterDomain,
	}, s.Access)
	i.health.SetPods(leases)
	h = &handler{datapath: d, resolver: i.resolver, access: leases, settings: &i.settings, watchdog: i.watchdog}
	i.handler.Store(h)
	i.resolver.SetKernelCache(d)
	stopped := make(chan error, 1)
	i.stopped, i.attached = stopped, false
	go func() { stopped <- d.Serve(h) }()
	i.watchdog.add(d)
	i.watchdog.Signal()
	return h
}

func (i *Interceptor) dropCapabilitiesOnce(s *Settings) {
	if !i.capsDropped {
		i.node.dropCapabilities(s)
		i.capsDropped = true
	}
}

// fail unloads a broken datapath, so that pods fail open. The next reconciliation ends Run.
func (i *Interceptor) fail(err error) {
	i.loadErr = errors.Join(err, i.teardown())
}

// teardown stops steering first, because pods' TCP connections drain through the datapath. The
// kernel cache keeps receiving invalidations for as long as it answers.
func (i *Interceptor) teardown() error {
	err := i.node.stopSteering()
	h := i.handler.Swap(nil)
	if h == nil {
		return err
	}
	i.stopped = nil
	i.watchdog.remove(h.datapath)
	i.health.SetPods(nil)
	h.access.Close()
	defer i.resolver.SetKernelCache(nil)
	return errors.Join(err, i.node.unload())
}

// admit decides about a query on a pod's TCP connection. It may block for one series of probes.
func (i *Interceptor) admit(key datapath.Key) server.Access {
	h := i.handler.Load()
	if h == nil {
		return server.Deny
	}
	switch h.access.Admit(key) {
	case access.Serve:
		return server.Allow
	case access.ServeCached:
		return server.CacheOnly
	default:
		return server.Deny
	}
}

// recheck probes a pod for which admit has returned CacheOnly; see [access.Table.Recheck].
func (i *Interceptor) recheck(key datapath.Key, done func(allowed bool)) {
	h := i.handler.Load()
	if h == nil {
		done(false)
		return
	}
	h.access.Recheck(key, done)
}

func (i *Interceptor) publish(s Status) {
	i.status.Store(&s)
	i.progress.Store(new(time.Now()))
	kind, why := s.finding()
	if why != nil {
		i.conditions.SetIf(true, kind, why.Error())
	}
	if kind != i.reported { // second, so that the daemon is not ready in between
		i.conditions.SetIf(false, i.reported, "")
	}
	i.reported = kind
}

// checkDatapath sets the datapath's warnings. It returns an error if pods are not being served.
func (i *Interceptor) checkDatapath(s *Settings) error {
	var warning error
	defer func() { i.conditions.SetIf(warning != nil, finding.VethBypassed, fmt.Sprint(warning)) }()
	h := i.handler.Load()
	if h == nil {
		return i.loadErr
	}
	if !i.attached && !h.datapath.Synced() {
		return errAttaching
	}
	i.attached = true
	warning = cmp.Or(h.datapath.Warning(), vethProblem(h.datapath.Links(), len(s.Pods) > 0 && !h.kernelTooOld(s)))
	return nil
}

// vethProblem describes the pods that the datapath cannot serve, if there are any.
func vethProblem(links []datapath.Link, hasPods bool) error {
	if hasPods && len(links) == 0 {
		return errors.New("found no veth for any pod, so pods bypass the cache: run dnsguard with hostNetwork; ipvlan and SR-IOV are not supported")
	}
	var errs []error
	for _, l := range links {
		if l.Err != nil {
			errs = append(errs, l.Err)
		}
	}
	if len(errs) > 0 {
		return fmt.Errorf("%d of %d veths bypass the cache: %w", len(errs), len(links), errs[0])
	}
	return nil
}
