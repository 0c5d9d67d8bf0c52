package health

import (
	"context"
	"iter"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/internal/util/probe"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// State is the health of a path, or of the DNS Service.
type State uint8

// The states, from worst to best.
const (
	Starting State = iota // it has neither responded nor failed a check; see also [Monitor.State]
	Outage                // it does not respond
	CutOff                // it responds to pods, but to the node clearly less often or never
	Unsynced              // it responds, but with SERVFAIL for cluster names; never the state of a path
	Healthy
)

// String returns the state in words.
func (s State) String() string {
	return [...]string{"starting", "outage", "node cut off", "unsynced", "healthy"}[s]
}

// Down reports whether the node's new flows fail.
func (s State) Down() bool { return s == Outage || s == CutOff }

// Failing reports whether the DNS Service answers no cluster name, for the node or for its pods.
func (s State) Failing() bool { return s == Outage || s == Unsynced }

// Prober queries a wire-format name on a new flow. It waits until ctx is done.
type Prober func(ctx context.Context, p upstream.Path, name []byte, qtype uint16) (rcode uint16, err error)

// Dialing returns a Prober that opens its sockets with dial, or with a zero [net.Dialer] if that is nil.
func Dialing(dial func(ctx context.Context, network, address string) (net.Conn, error)) Prober {
	return func(ctx context.Context, p upstream.Path, name []byte, qtype uint16) (uint16, error) {
		return probe.Prober{Dial: dial}.Send(ctx, p.Transport.String(), p.Addr, probe.NewQuestion(name, qtype))
	}
}

// Pods sends probes from the addresses of the node's pods.
type Pods interface {
	// Probe sends one probe to the DNS Service as any suitable pod, and reports whether it is
	// answered before ctx ends. The reply is also reported to [Monitor.PodAnswered].
	Probe(ctx context.Context) (answered bool)
}

// Monitor holds the health of all upstream paths. It implements [upstream.Health], and is safe for
// concurrent use.
type Monitor struct {
	prober Prober
	ctx    context.Context // bounds the probes, which outlive the calls that start them
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	syncSuspected chan struct{} // capacity 1

	mu        sync.Mutex
	config    upstream.Config
	paths     []*path
	pods      Pods          // may be nil
	podRTT    time.Duration // of the last answered probe of a check
	started   bool          // the Service has been healthy
	unsynced  bool          // see unsynced.go
	changed   chan struct{}
	zones     []UnknownZone
	stopZones context.CancelFunc
}

// path is the state of an [upstream.Path]. Its mutable fields are atomic, or guarded by Monitor.mu.
type path struct {
	upstream.Path
	wake chan struct{} // capacity 1
	stop context.CancelFunc
	sent atomic.Uint64 // probes

	server    upstream.Server
	state     State
	suspected bool // a check is due
	responses responses
	probes    probeLog
	// podsSilent means that no pod has been answered since the node's last probe.
	podsSilent  bool
	comparisons pacer
}

// primary reports whether the path decides the state of its server. That is UDP, as for most clients,
// unless the configuration forbids it.
func (p *path) primary() bool { return p.Transport == p.server.Paths[0].Transport }

// toService reports whether the path decides the state of the DNS Service.
func (p *path) toService() bool { return p.server.Service && p.primary() }

// New returns a Monitor without any paths. The caller must call Close.
func New(p Prober) *Monitor {
	m := &Monitor{prober: p, changed: make(chan struct{}), stopZones: func() {}, syncSuspected: make(chan struct{}, 1)}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.tasks.Go(m.watchSync)
	return m
}

// Close stops all probes and waits for them.
func (m *Monitor) Close() {
	m.mu.Lock()
	m.cancel()
	m.mu.Unlock()
	m.tasks.Wait()
}

// Watch monitors the servers of c instead of the previous ones. New paths are checked at once.
func (m *Monitor) Watch(c upstream.Config) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var paths []*path
	for _, s := range c.Servers() {
		for _, id := range s.Paths {
			p := m.find(id)
			if p == nil {
				ctx, stop := context.WithCancel(m.ctx)
				p = &path{Path: id, wake: make(chan struct{}, 1), stop: stop, suspected: true}
				m.tasks.Go(func() { m.run(ctx, p) })
			}
			p.server, paths = s, append(paths, p)
		}
	}
	for _, p := range m.paths {
		if !slices.Contains(paths, p) {
			p.stop()
		}
	}
	m.config, m.paths = c, paths
	m.notify()

	m.stopZones()
	ctx, stop := context.WithCancel(m.ctx)
	m.stopZones = stop
	m.tasks.Go(func() { m.compareZones(ctx, c) })
}

// SetPods sets the source of pods' probes, without which no path is ever CutOff. p may be nil.
func (m *Monitor) SetPods(p Pods) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pods = p
}

// Changed returns a channel that is closed at the next change of a state.
func (m *Monitor) Changed() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.changed
}

// State returns the best state of the DNS Service in any IP family. It is Starting until the Service
// has responded once, however many checks have failed, and never afterwards.
func (m *Monitor) State() State {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.serviceState()
}

// StateFor returns the state of the DNS Service in the IP family of server, which is down if the
// Service has no such ClusterIP. It is never Outage while another family responds: kube-dns is up
// then, so lost probes must not extend a lease.
func (m *Monitor) StateFor(server netip.Addr) State {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.servicePath(server)
	switch {
	case p != nil && p.state != Outage:
		return p.state
	case p == nil && m.otherFamilyResponded(p, time.Time{}), p != nil && m.otherFamilyResponded(p, p.responses.trouble):
		return CutOff
	}
	return Outage
}

// OtherFamilyResponded reports whether the DNS Service is healthy in an IP family other than that of
// server, and has responded there since the given time.
func (m *Monitor) OtherFamilyResponded(server netip.Addr, since time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.otherFamilyResponded(m.servicePath(server), since)
}

// Down implements [upstream.Health].
func (m *Monitor) Down(id upstream.Path) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.find(id)
	return p != nil && p.state.Down()
}

// Responded implements [upstream.Health].
func (m *Monitor) Responded(id upstream.Path, sent time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.find(id); p != nil {
		m.answered(p, sent)
	}
}

// Suspect implements [upstream.Health].
func (m *Monitor) Suspect(id upstream.Path) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.find(id); p != nil && !p.state.Down() {
		p.doubt()
		m.startComparison(p)
	}
}

// SuspectService requests a check of the DNS Service, for a caller that forwards no queries.
func (m *Monitor) SuspectService() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.paths {
		if p.toService() && !p.state.Down() {
			p.doubt()
		}
	}
}

// SendNodeProbe probes the DNS Service from the node in the IP family of server, because a pod's probe is
// unanswered. If that family is down, it probes the other. Callers share one probe per [ProbeInterval].
func (m *Monitor) SendNodeProbe(server netip.Addr) {
	m.mu.Lock()
	defer m.mu.Unlock()
	own := m.servicePath(server)
	for _, p := range m.paths {
		wanted := p == own || p.toService() && (own == nil || own.state.Down())
		if wanted && !p.state.Down() && time.Since(p.probes.last) >= ProbeInterval {
			m.probe(p)
			p.doubt()
		}
	}
}

// AnsweredNodeProbes returns how many of the node's probes in the IP family of server were sent in [from, to]
// and have been answered. It remembers at least the last 3 s.
func (m *Monitor) AnsweredNodeProbes(server netip.Addr, from, to time.Time) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.servicePath(server); p != nil {
		return p.probes.countAnswered(from, to)
	}
	return 0
}

// PodAnswered reports that the DNS Service has answered a pod's probe.
func (m *Monitor) PodAnswered() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.paths {
		p.podsSilent = false
		if p.toService() && p.state == Outage {
			p.suspect()
		}
	}
}

// The methods below require m.mu.

func (m *Monitor) serviceState() State {
	if !m.started {
		return Starting
	}
	best := Starting
	for _, p := range m.paths {
		if p.toService() {
			best = max(best, p.state)
		}
	}
	if best == Starting { // the ClusterIPs have just changed
		best = Healthy
	}
	if best == Healthy && m.unsynced {
		return Unsynced
	}
	return best
}

func (m *Monitor) find(id upstream.Path) *path {
	if i := slices.IndexFunc(m.paths, func(p *path) bool { return p.Path == id }); i >= 0 {
		return m.paths[i]
	}
	return nil
}

func (m *Monitor) servicePath(family netip.Addr) *path {
	for _, p := range m.paths {
		if p.toService() && p.Addr.Addr().Is4() == family.Is4() {
			return p
		}
	}
	return nil
}

func (m *Monitor) otherFamilyResponded(own *path, since time.Time) bool {
	return slices.ContainsFunc(m.paths, func(p *path) bool { return p != own && p.toService() && p.state == Healthy && p.responses.since(since) })
}

// siblings iterates over the other paths of p's server.
func (m *Monitor) siblings(p *path) iter.Seq[*path] {
	return func(yield func(*path) bool) {
		for _, other := range m.paths {
			if other != p && slices.Contains(p.server.Paths, other.Path) && !yield(other) {
				return
			}
		}
	}
}

// answered handles the response to a query or a probe.
func (m *Monitor) answered(p *path, sent time.Time) {
	if !p.responses.add(sent) {
		return
	}
	p.suspected = false
	if p.state == CutOff && p.toService() {
		m.startComparison(p) // one response does not show that the node gets its share
	} else {
		m.setState(p, Healthy)
	}
}

func (m *Monitor) setState(p *path, s State) {
	if p.state == s {
		return
	}
	if s == Healthy && p.state.Down() { // paths tend to recover together
		for other := range m.siblings(p) {
			if other.state.Down() {
				other.suspect()
			}
		}
	}
	p.state = s
	p.comparisons.endPause()
	m.started = m.started || s == Healthy && p.toService()
	m.notify()
}

func (m *Monitor) notify() {
	close(m.changed)
	m.changed = make(chan struct{})
}

// doubt requests a check because of trouble on p. Only the response to a later query cancels it.
func (p *path) doubt() {
	p.responses.noteTrouble()
	p.suspect()
}

// suspect requests a check, which a response cancels.
func (p *path) suspect() {
	p.suspected = true
	select {
	case p.wake <- struct{}{}:
	default:
	}
}
