package health

import (
	"context"
	"iter"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/internal/probe"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// State is the health of a path, or of the DNS Service.
type State uint8

// The states, from worst to best.
const (
	Starting State = iota // it has neither responded nor failed a check; see also [Monitor.State]
	Outage                // it does not respond
	CutOff                // it responds to pods, but not to the node
	Healthy
)

// String returns the state in words.
func (s State) String() string {
	return [...]string{"starting", "outage", "node cut off", "healthy"}[s]
}

// Down reports whether the node's new flows fail.
func (s State) Down() bool { return s == Outage || s == CutOff }

// Prober queries the SOA record of zone, a wire-format name, on a new flow. It waits until ctx is done.
type Prober func(ctx context.Context, p upstream.Path, zone []byte) (rcode uint16, err error)

// Dialing returns a Prober that opens its sockets with dial, or with a zero [net.Dialer] if that is nil.
func Dialing(dial func(ctx context.Context, network, address string) (net.Conn, error)) Prober {
	return func(ctx context.Context, p upstream.Path, zone []byte) (uint16, error) {
		return probe.Prober{Zone: zone, Dial: dial}.Probe(ctx, p.Transport.String(), p.Addr)
	}
}

// Pods sends probes from the addresses of the node's pods.
type Pods interface {
	// ProbeAny sends one probe to the DNS Service in the IP family of server, as any suitable pod. It
	// must not block. A reply is reported to [Monitor.PodAnswered].
	ProbeAny(server netip.Addr)
}

// Monitor holds the health of all upstream paths. It implements [upstream.Health], and is safe for
// concurrent use.
type Monitor struct {
	prober Prober
	ctx    context.Context // bounds the probes, which outlive the calls that start them
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	mu        sync.Mutex
	config    upstream.Config
	paths     []*path
	pods      Pods // may be nil
	started   bool // the Service has been healthy
	changed   chan struct{}
	zones     []UnknownZone
	stopZones context.CancelFunc
}

// path is the state of an [upstream.Path]. Its fields are guarded by Monitor.mu.
type path struct {
	upstream.Path
	wake chan struct{} // capacity 1
	stop context.CancelFunc

	server    upstream.Server
	state     State
	suspected bool
	responded time.Time // zero if it never has
	podReply  time.Time // the last one in the path's IP family

	probed   time.Time
	notSent  time.Time     // the last probe that failed for a local reason
	answered []time.Time   // when the last answered probes were sent
	rtt      time.Duration // of the latest of them
	err      error         // of the last probe that ended
	counts   Counts
}

// Counts counts probes.
type Counts struct{ Sent, Answered uint64 }

// primary reports whether the path decides the state of its server. That is UDP, as for most clients,
// unless the configuration forbids it.
func (p *path) primary() bool { return p.Transport == p.server.Paths[0].Transport }

// toService reports whether the path decides the state of the DNS Service.
func (p *path) toService() bool { return p.server.Service && p.primary() }

// New returns a Monitor without any paths. The caller must call Close.
func New(p Prober) *Monitor {
	m := &Monitor{prober: p, changed: make(chan struct{}), stopZones: func() {}}
	m.ctx, m.cancel = context.WithCancel(context.Background())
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
		return Healthy
	}
	return best
}

// StateFor returns the state of the DNS Service in the IP family of server. It is Outage if the
// Service has no such ClusterIP.
func (m *Monitor) StateFor(server netip.Addr) State {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.servicePath(server); p != nil {
		return p.state
	}
	return Outage
}

// Down implements [upstream.Health].
func (m *Monitor) Down(id upstream.Path) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.find(id)
	return p != nil && p.state.Down()
}

// Responded implements [upstream.Health].
func (m *Monitor) Responded(id upstream.Path) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.find(id); p != nil {
		m.markHealthy(p)
	}
}

// Suspect implements [upstream.Health].
func (m *Monitor) Suspect(id upstream.Path) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.find(id); p != nil && !p.state.Down() {
		p.suspect()
	}
}

// SuspectService requests a check of the DNS Service, for a caller that forwards no queries.
func (m *Monitor) SuspectService() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.paths {
		if p.toService() && !p.state.Down() {
			p.suspect()
		}
	}
}

// SendControl probes the DNS Service from the node in the IP family of server, because a pod's probe is
// unanswered. Callers share one probe per [ProbeInterval]. None is sent while the path is down.
func (m *Monitor) SendControl(server netip.Addr) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.servicePath(server); p != nil && !p.state.Down() && time.Since(p.probed) >= ProbeInterval {
		m.probe(p)
		p.suspect()
	}
}

// AnsweredControls returns how many of the node's probes in the IP family of server were sent in [from, to]
// and have been answered. It remembers at least the last 3 s.
func (m *Monitor) AnsweredControls(server netip.Addr, from, to time.Time) (answered int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.servicePath(server); p != nil {
		for _, sent := range p.answered {
			if !sent.Before(from) && !sent.After(to) {
				answered++
			}
		}
	}
	return answered
}

// PodAnswered reports that the DNS Service has answered a pod's probe to server.
func (m *Monitor) PodAnswered(server netip.Addr) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.servicePath(server); p != nil {
		if p.podReply = time.Now(); p.state == Outage {
			p.suspect()
		}
	}
}

// The methods below require m.mu.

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

func (m *Monitor) markHealthy(p *path) {
	if p.state.Down() { // paths tend to recover together
		for other := range m.siblings(p) {
			if other.state.Down() {
				other.suspect()
			}
		}
	}
	p.responded, p.suspected = time.Now(), false
	m.started = m.started || p.toService()
	m.setState(p, Healthy)
}

func (m *Monitor) setState(p *path, s State) {
	if p.state != s {
		p.state = s
		m.notify()
	}
}

func (m *Monitor) notify() {
	close(m.changed)
	m.changed = make(chan struct{})
}

// suspect requests a check, which any response cancels.
func (p *path) suspect() {
	p.suspected = true
	select {
	case p.wake <- struct{}{}:
	default:
	}
}
