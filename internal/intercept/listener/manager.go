//go:build linux

package listener

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
	"github.com/dnsguard/dnsguard/internal/util/wakeup"
	"github.com/dnsguard/dnsguard/iptables"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/server"
)

const (
	// checkInterval is how often the paths are repaired and checked.
	checkInterval = 5 * time.Second
	// repairInterval rate-limits repairs, in case another agent keeps undoing them.
	repairInterval = 100 * time.Millisecond
	// holderInterval is how often the rules are synced while another interface has a nameserver
	// address. No event reports that NodeLocal DNSCache has started listening, or was killed.
	holderInterval = 500 * time.Millisecond
	// drainTimeout is how long shutdown waits for pending queries on the listener.
	drainTimeout = 3 * time.Second
)

// Config is fixed for the life of a [Manager].
type Config struct {
	Resolver *resolver.Resolver
	// Limits bound the listener's connections.
	Limits server.Limits
	// Admit decides about a query on a pod's TCP connection. It may block.
	Admit func(datapath.Key) server.Access
	// Recheck provides [resolver.Request.Recheck] after Admit has returned CacheOnly.
	Recheck  func(key datapath.Key, done func(allowed bool))
	Watchdog Watchdog
	// Served is where the Manager records the addresses that it has served at some time. Pass the
	// same map to the Manager that replaces it. It must not be nil.
	Served map[netip.Addr]bool
	// Warn sets or clears a finding for the operator. It is called concurrently.
	Warn func(set bool, kind finding.Kind, text string)
}

// Datapath is the part of [datapath.Datapath] that steers pods' TCP connections.
type Datapath interface {
	Steer(device datapath.Device, l datapath.Listener) error
	SetBusy(pods map[netip.Addr]bool)
	ClientOf(snatAddr netip.Addr) (datapath.Key, bool)
	PodOf(key datapath.Key) netip.Addr
	IsPod(addr netip.Addr) bool
}

// Clients says whom the listener serves. The queries of others go to kube-dns.
type Clients uint8

// The sets of clients.
const (
	NoClients   Clients = iota
	HostClients         // those on the host network
	AllClients
)

func (c Clients) use(p listenerPath) bool {
	return c == AllClients || (c == HostClients && p.kind == hostPath)
}

// State is the desired state of a [Manager].
type State struct {
	*Settings
	Datapath Datapath // nil if not loaded
	Clients  Clients
	Outage   bool // kube-dns is down or unsynced
}

// equivalent reports whether two states need the same kernel state. Most changes to the settings,
// such as a new pod, do not affect it.
func (a *State) equivalent(b *State) bool {
	return a.Datapath == b.Datapath && a.Clients == b.Clients && slices.Equal(a.Upstreams, b.Upstreams) &&
		reflect.DeepEqual(a.healthyRules(), b.healthyRules())
}

// Manager keeps the listener, its interface and the rules in the desired state. A node must have
// only one. Reconcile, Drain and Close are called from one goroutine, and the rest from any.
type Manager struct {
	kernel   kernel
	config   Config
	want     atomic.Pointer[State]
	listener *listener
	ctx      context.Context // ends when Drain begins
	cancel   context.CancelFunc
	damaged  chan struct{} // capacity 1
	tasks    sync.WaitGroup
	expires  atomic.Uint64 // calls of Expire

	mu        sync.Mutex
	sockets   map[netip.AddrPort]func() // the functions close them
	status    iptables.Status
	device    datapath.Device
	paths     []listenerPath
	setupErrs map[listenerPath]error
	checked   map[listenerPath]error // the result of each path's latest conclusive check
}

// New returns a Manager that does nothing until the first call of Reconcile. After that the caller
// must call Drain and Close.
func New(c Config) *Manager { return newManager(c, new(linux)) }

func newManager(c Config, k kernel) *Manager {
	m := &Manager{
		kernel:  k,
		config:  c,
		damaged: make(chan struct{}, 1),
		sockets: map[netip.AddrPort]func(){},
		checked: map[listenerPath]error{},
	}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.listener = newListener(c, k, &m.want, m.reportBusy)
	return m
}

// Reconcile applies a new state. It checks new paths before it returns, so that a ready daemon
// serves all its clients. Failures become findings and are retried.
func (m *Manager) Reconcile(want State) {
	first := m.want.Load() == nil
	if first {
		_ = m.kernel.removeDevice() // left by a crash, with that process's routes; otherwise it is reused
	}
	if m.apply(&want) {
		m.config.Watchdog.Signal()
		m.check(newPaths)
	}
	m.listener.SetOutage(want.Outage)
	if first {
		m.tasks.Go(m.maintain)
		m.tasks.Go(m.watch)
		m.tasks.Go(m.checkFailOpen)
	}
}

// apply reports whether want needed changes in the kernel.
func (m *Manager) apply(want *State) (changed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	old := m.want.Swap(want)
	if old != nil && old.equivalent(want) {
		return false
	}
	if old != nil && old.Clients == NoClients {
		// An inactive listener is not checked, so the firewall may have changed since a path
		// passed.
		maps.DeleteFunc(m.checked, func(_ listenerPath, err error) bool { return err == nil })
	}
	m.setUp()
	m.program()
	return true
}

// maintain repairs and checks the paths until Drain begins. It wakes up for three reasons:
//
//   - checkInterval has passed: it sets up, programs and checks all paths, including failed ones.
//   - The device has changed: it sets up and programs the paths.
//   - holderInterval has passed while there are holders: it only programs the paths.
func (m *Manager) maintain() {
	lastCheck := time.Now()
	for ctxtime.Sleep(m.ctx, repairInterval) {
		m.mu.Lock()
		next := checkInterval - time.Since(lastCheck)
		if len(m.status.Holders) > 0 {
			next = holderInterval - repairInterval // the loop has already slept for the latter
		}
		m.mu.Unlock()

		damaged := false
		select {
		case <-time.After(next):
		case <-m.damaged:
			damaged = true
		case <-m.ctx.Done():
			return
		}

		due := time.Since(lastCheck) >= checkInterval
		m.mu.Lock()
		if due || damaged {
			m.setUp()
		}
		m.program()
		m.mu.Unlock()
		if due {
			lastCheck = time.Now()
			m.tasks.Go(m.checkAll)
		}
	}
}

// watch makes maintain repair the device as soon as it changes. Until then, the queries that the
// kernel sends there are lost.
func (m *Manager) watch() {
	device := func() datapath.Device {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.device
	}
	changed := func() {
		m.config.Warn(false, finding.DeviceUnwatched, "")
		wakeup.Signal(m.damaged)
	}
	for {
		err := m.kernel.watchDevice(m.ctx, device, changed)
		text := fmt.Sprintf("repairs of %s take up to %v: %v", iptables.Interface, checkInterval, err)
		m.config.Warn(err != nil, finding.DeviceUnwatched, text)
		if !ctxtime.Sleep(m.ctx, checkInterval) {
			return
		}
	}
}

// setUp creates the interface, routes and sockets that are missing. It requires m.mu.
func (m *Manager) setUp() {
	want := m.want.Load()
	m.paths = want.paths(want.Datapath != nil)
	m.setupErrs = map[listenerPath]error{}
	m.closeSockets(m.paths)
	if len(m.paths) == 0 {
		return
	}
	device, deviceErr := m.kernel.ensureDevice()
	if deviceErr == nil { // otherwise open connections may still be using the previous one
		m.device = device
	}
	for _, p := range m.paths {
		m.setupErrs[p] = deviceErr
		if deviceErr == nil {
			m.setupErrs[p] = m.setUpPath(p, want.Settings)
		}
	}
}

func (m *Manager) setUpPath(p listenerPath, want *Settings) error {
	if err := m.kernel.addRoutes(m.device, p); err != nil {
		return err
	}
	if m.sockets[p.socket] == nil {
		closeSockets, err := m.kernel.listen(m.ctx, m.listener.Server, p.socket)
		if err != nil {
			return err
		}
		m.sockets[p.socket] = closeSockets
	}
	for _, a := range want.Upstreams {
		if p.kind == hostPath && !slices.Contains(want.Rules.ClusterIPs, a) && m.kernel.isLocal(a) {
			return fmt.Errorf("upstream %v runs on this node, so its own queries could loop; "+
				"use its servers as upstreams instead", a)
		}
	}
	return nil
}

// closeSockets closes the sockets that none of the paths leads to.
func (m *Manager) closeSockets(keep []listenerPath) {
	for addr, closeSockets := range m.sockets {
		if !slices.ContainsFunc(keep, func(p listenerPath) bool { return p.socket == addr }) {
			closeSockets()
			delete(m.sockets, addr)
		}
	}
}

// program enables the usable paths in the kernel, disables the others, and updates the warnings.
// It requires m.mu.
func (m *Manager) program() {
	want := m.want.Load()
	enabled := func(p listenerPath) bool {
		err, checked := m.checked[p]
		return want.Clients.use(p) && !m.draining() && m.setupErrs[p] == nil && checked && err == nil
	}
	rules := want.rules(m.paths, enabled)
	m.status = m.kernel.syncRules(rules)
	m.listener.rulesInstalled.Store(len(m.paths) > 0 && m.status.ListenerErr == nil)
	for _, p := range m.paths {
		m.setupErrs[p] = cmp.Or(m.setupErrs[p], m.status.ListenerErr)
		if p.kind == podTCPPath {
			err := want.Datapath.Steer(m.device, datapath.Listener{
				Addr:      p.socket,
				SNATRange: p.snatRange,
				Accepting: enabled(p),
			})
			m.setupErrs[p] = cmp.Or(m.setupErrs[p], err)
		}
	}

	// This disconnects clients. It follows the kernel's update so that they reconnect to kube-dns.
	m.listener.bypassed.Store(want.Clients == NoClients)
	m.report()
	m.reportUnserved(rules.Listener.Pods)
}

// Stats returns the counters of the listener's sockets.
func (m *Manager) Stats() server.Stats { return m.listener.Stats() }

// CloseClient closes a pod's TCP connections.
func (m *Manager) CloseClient(pod netip.Addr) { m.listener.CloseClient(pod) }

// Drain sends new queries to kube-dns, and waits up to 3 s for the answers to pending ones. Those
// still need the heartbeat.
func (m *Manager) Drain() {
	m.cancel()
	m.mu.Lock()
	m.program()
	m.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), drainTimeout)
	defer cancel()
	_ = m.listener.Shutdown(ctx) // queries still pending then get a stale answer or SERVFAIL
}

func (m *Manager) draining() bool { return m.ctx.Err() != nil }

// Close removes everything except the fail-open table. Call it after Drain and the last heartbeat.
func (m *Manager) Close() error {
	m.tasks.Wait()
	m.closeSockets(nil)
	return errors.Join(m.kernel.closeRules(), m.kernel.removeDevice())
}
