//go:build linux

package steering

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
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

// Config is fixed for the life of a [Steering].
type Config struct {
	Resolver *resolver.Resolver
	// Limits bound the listener's connections.
	Limits server.Limits
	// Admit decides about a query on a pod's TCP connection. It may block.
	Admit func(datapath.Key) server.Access
	// Recheck provides [resolver.Request.Recheck] after Admit has returned CacheOnly.
	Recheck  func(key datapath.Key, done func(allowed bool))
	Watchdog Watchdog
	// Warn sets or clears a warning for the operator. It is called concurrently.
	Warn func(set bool, kind finding.Kind, text string)
}

// Watchdog is the caller of [Steering.Beat], [Steering.Pause] and [Steering.Suspend].
type Watchdog interface {
	// Signal calls Beat, Pause or Suspend now, instead of at the next heartbeat.
	Signal()
	// QueryArrived is called before each query is handled. It must not block.
	QueryArrived()
	// Slow reports whether the daemon is not keeping up.
	Slow() bool
}

// Datapath is the part of [datapath.Datapath] that steers pods' TCP connections.
type Datapath interface {
	Steer(device datapath.Device, l datapath.Listener) error
	SetBusy(pods map[netip.Addr]bool)
	ClientOf(snatAddr netip.Addr) (datapath.Key, bool)
	PodOf(key datapath.Key) netip.Addr
	IsPod(addr netip.Addr) bool
}

// State is the desired state of a [Steering].
type State struct {
	*Settings
	Datapath Datapath // nil if not loaded
	Active   bool     // false: every query goes to kube-dns
}

// equivalent reports whether two states need the same kernel state. Most changes to the settings,
// such as a new pod, do not affect it.
func (a *State) equivalent(b *State) bool {
	return a.Datapath == b.Datapath && a.Active == b.Active && slices.Equal(a.Upstreams, b.Upstreams) &&
		reflect.DeepEqual(a.healthyRules(), b.healthyRules())
}

// Steering keeps the listener, its interface and the rules in the desired state. A node must have
// only one. Reconcile, Drain and Close are called from one goroutine, and the rest from any.
type Steering struct {
	kernel   kernel
	config   Config
	want     atomic.Pointer[State]
	listener *listener
	ctx      context.Context // ends when Drain begins
	cancel   context.CancelFunc
	damaged  chan struct{} // capacity 1
	tasks    sync.WaitGroup

	mu        sync.Mutex
	sockets   map[netip.AddrPort]func() // the functions close them
	status    iptables.Status
	device    datapath.Device
	paths     []listenerPath
	setupErrs map[listenerPath]error
	checked   map[listenerPath]error // the result of each path's latest check
}

// New returns a Steering that does nothing until the first call of Reconcile. After that the caller
// must call Drain and Close.
func New(c Config) *Steering { return newSteering(c, new(linux)) }

func newSteering(c Config, k kernel) *Steering {
	s := &Steering{
		kernel: k, config: c, damaged: make(chan struct{}, 1),
		sockets: map[netip.AddrPort]func(){}, checked: map[listenerPath]error{},
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.listener = newListener(c, k, &s.want, s.reportBusy)
	return s
}

// Reconcile applies a new state. It checks new paths before it returns, so that a ready daemon
// serves all its clients. Failures become warnings and are retried.
func (s *Steering) Reconcile(want State) {
	first := s.want.Load() == nil
	if first {
		_ = s.kernel.removeDevice() // left by a crash, with that process's routes; otherwise it is reused
	}
	if s.apply(&want) {
		s.config.Watchdog.Signal()
		s.check(false)
	}
	if first {
		s.tasks.Go(s.maintain)
		s.tasks.Go(s.watch)
		s.tasks.Go(s.checkFallback)
	}
}

// apply reports whether want needed changes in the kernel.
func (s *Steering) apply(want *State) (changed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.want.Swap(want)
	if old != nil && old.equivalent(want) {
		return false
	}
	s.setUp()
	s.program()
	return true
}

// maintain repairs and checks the paths until Drain begins.
func (s *Steering) maintain() {
	for lastCheck := time.Now(); ctxtime.Sleep(s.ctx, repairInterval); {
		s.mu.Lock()
		next := checkInterval - time.Since(lastCheck)
		if len(s.status.Holders) > 0 {
			next = holderInterval - repairInterval
		}
		s.mu.Unlock()
		damaged := false
		select {
		case <-time.After(next):
		case <-s.damaged:
			damaged = true
		case <-s.ctx.Done():
			return
		}
		due := time.Since(lastCheck) >= checkInterval
		s.mu.Lock()
		if due || damaged {
			s.setUp()
		}
		s.program()
		s.mu.Unlock()
		if due {
			lastCheck = time.Now()
			s.tasks.Go(func() { s.check(true) })
		}
	}
}

// watch makes maintain repair the device as soon as it changes. Until then, the queries that the
// kernel sends there are lost.
func (s *Steering) watch() {
	device := func() datapath.Device {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.device
	}
	changed := func() {
		s.config.Warn(false, finding.DeviceUnwatched, "")
		select {
		case s.damaged <- struct{}{}:
		default:
		}
	}
	for again := true; again; again = ctxtime.Sleep(s.ctx, checkInterval) {
		err := s.kernel.watchDevice(s.ctx, device, changed)
		s.config.Warn(err != nil, finding.DeviceUnwatched, fmt.Sprintf("repairs of %s take up to %v: %v", iptables.Interface, checkInterval, err))
	}
}

// setUp creates the interface, routes and sockets that are missing.
func (s *Steering) setUp() {
	want := s.want.Load()
	s.paths, s.setupErrs = want.paths(want.Datapath != nil), map[listenerPath]error{}
	s.closeSockets(s.paths)
	if len(s.paths) == 0 {
		return
	}
	device, deviceErr := s.kernel.ensureDevice()
	if deviceErr == nil { // otherwise open connections may still be using the previous one
		s.device = device
	}
	for _, p := range s.paths {
		if s.setupErrs[p] = deviceErr; deviceErr == nil {
			s.setupErrs[p] = s.setUpPath(p, want.Settings)
		}
	}
}

func (s *Steering) setUpPath(p listenerPath, want *Settings) error {
	if err := s.kernel.addRoutes(s.device, p); err != nil {
		return err
	}
	if s.sockets[p.socket] == nil {
		closeSockets, err := s.kernel.listen(s.ctx, s.listener.Server, p.socket)
		if err != nil {
			return err
		}
		s.sockets[p.socket] = closeSockets
	}
	for _, a := range want.Upstreams {
		if p.kind == hostPath && !slices.Contains(want.Rules.ClusterIPs, a) && s.kernel.isLocal(a) {
			return fmt.Errorf("upstream %v runs on this node, so its own queries could loop; use its servers as upstreams instead", a)
		}
	}
	return nil
}

// closeSockets closes the sockets that none of the paths leads to.
func (s *Steering) closeSockets(keep []listenerPath) {
	for addr, closeSockets := range s.sockets {
		if !slices.ContainsFunc(keep, func(p listenerPath) bool { return p.socket == addr }) {
			closeSockets()
			delete(s.sockets, addr)
		}
	}
}

// program enables the usable paths in the kernel, disables the others, and updates the warnings.
func (s *Steering) program() {
	want := s.want.Load()
	enabled := func(p listenerPath) bool {
		err, checked := s.checked[p]
		return want.Active && s.ctx.Err() == nil && s.setupErrs[p] == nil && checked && err == nil
	}
	rules := want.rules(s.paths, enabled)
	s.status = s.kernel.syncRules(rules)
	s.listener.rulesInstalled.Store(len(s.paths) > 0 && s.status.ListenerErr == nil)
	for _, p := range s.paths {
		s.setupErrs[p] = cmp.Or(s.setupErrs[p], s.status.ListenerErr)
		if p.kind == podTCPPath {
			err := want.Datapath.Steer(s.device, datapath.Listener{Addr: p.socket, SNATRange: p.snatRange, Accepting: enabled(p)})
			s.setupErrs[p] = cmp.Or(s.setupErrs[p], err)
		}
	}
	s.listener.bypassed.Store(!want.Active) // last, or a client that it disconnects would come back to the listener
	s.report()
}

// check tests all paths, or only the new ones. A blocked path takes 1.5 s, so it does not hold mu.
func (s *Steering) check(all bool) {
	s.mu.Lock()
	device := s.device
	paths := slices.DeleteFunc(slices.Clone(s.paths), func(p listenerPath) bool {
		_, checked := s.checked[p]
		return checked && !all || !s.checkable(p)
	})
	s.mu.Unlock()
	// A listener that is bypassed, full or slow fails the check although the path works.
	conclusive := func() bool { return s.want.Load().Active && s.ctx.Err() == nil && !s.listener.hostBusy() }
	if !conclusive() {
		return
	}
	results := make([]error, len(paths))
	var checks sync.WaitGroup
	for i, p := range paths {
		checks.Go(func() { results[i] = s.kernel.checkPath(s.ctx, device, p) })
	}
	checks.Wait()

	s.mu.Lock()
	defer s.mu.Unlock()
	before := maps.Clone(s.checked)
	for i, p := range paths {
		if results[i] == nil || conclusive() && !s.config.Watchdog.Slow() {
			s.checked[p] = results[i]
		}
	}
	if !maps.Equal(before, s.checked) {
		s.program()
	}
}

// checkable reports whether a path is set up and has its rules.
func (s *Steering) checkable(p listenerPath) bool {
	yielded := slices.ContainsFunc(s.status.Holders, func(h iptables.Holder) bool { return !h.Abandoned && h.Addr == p.server })
	return s.setupErrs[p] == nil && !(p.kind == hostPath && s.status.HostUnsupported) && !(p.kind == directPath && yielded)
}

// checkFallback warns while a link-local address does not lead to kube-dns. That depends on the
// network plugin, so one success is final.
func (s *Steering) checkFallback() {
	for again := true; again; again = ctxtime.Sleep(s.ctx, 2*checkInterval) {
		var err error
		if want := s.want.Load(); !want.FallbackOptional {
			err = s.kernel.checkFallback(s.ctx, want.Rules)
		}
		s.config.Warn(errors.Is(err, iptables.ErrNoPath) && s.ctx.Err() == nil, finding.FallbackUnreachable, fmt.Sprint(err))
		if err == nil {
			return
		}
	}
}

// Delay returns how long the oldest query has been waiting at the listener.
func (s *Steering) Delay() time.Duration { return s.listener.Delay() }

// Beat keeps the rules redirecting for one heartbeat timeout. Like Pause it does not take mu,
// because a transaction can wait for kube-proxy's for seconds.
func (s *Steering) Beat() {
	s.reportBusy()
	s.signalRules(s.kernel.Beat)
}

// Pause leaves UDP queries and new connections to kube-dns until the next Beat. Open connections continue.
func (s *Steering) Pause() { s.signalRules(s.kernel.Pause) }

// Suspend is like Pause, but lets the heartbeat expire, which resets open connections.
func (s *Steering) Suspend() { s.signalRules(s.kernel.Suspend) }

func (s *Steering) reportBusy() {
	if s.listener.hostBusy() {
		s.signalRules(s.kernel.Busy)
	}
}

func (s *Steering) signalRules(signal func()) {
	if s.listener.rulesInstalled.Load() { // otherwise no rule would drop the datagram
		signal()
	}
}

// Stats returns the counters of the listener's sockets.
func (s *Steering) Stats() server.Stats { return s.listener.Stats() }

// CloseClient closes a pod's TCP connections.
func (s *Steering) CloseClient(pod netip.Addr) { s.listener.CloseClient(pod) }

// Drain sends new queries to kube-dns, and waits up to 3 s for the answers to pending ones. Those
// still need the heartbeat.
func (s *Steering) Drain() {
	s.cancel()
	s.mu.Lock()
	s.program()
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), drainTimeout)
	defer cancel()
	_ = s.listener.Shutdown(ctx) // queries still pending then get a stale answer or SERVFAIL
}

// Close removes everything except the fallback table. Call it after Drain and the last heartbeat.
func (s *Steering) Close() error {
	s.tasks.Wait()
	s.closeSockets(nil)
	return errors.Join(s.kernel.closeRules(), s.kernel.removeDevice())
}

func (s *Steering) report() {
	warn := s.config.Warn
	affected := map[string][]string{} // by cause
	for _, p := range s.paths {
		if err := cmp.Or(s.setupErrs[p], s.checked[p]); err != nil {
			affected[err.Error()] = append(affected[err.Error()], p.String())
		}
	}
	var problems, inUse, abandoned []string
	for _, cause := range slices.Sorted(maps.Keys(affected)) {
		problems = append(problems, strings.Join(affected[cause], ", ")+" bypass the cache: "+cause)
	}
	warn(len(problems) > 0, finding.ListenerUnavailable, strings.Join(problems, ". Also, "))

	var leftover string // the interface
	for _, h := range s.status.Holders {
		if text := fmt.Sprintf("%v on %s", h.Addr, h.Interface); h.Abandoned {
			abandoned, leftover = append(abandoned, text), h.Interface
		} else {
			inUse = append(inUse, text)
		}
	}
	warn(len(inUse) > 0, finding.AddressInUse, "another program, such as NodeLocal DNSCache, has "+strings.Join(inUse, ", ")+": it receives the queries that dnsguard bypasses")
	// While one of its addresses is served, the interface is not a leftover.
	warn(len(abandoned) > 0 && len(inUse) == 0, finding.NodeLocalLeftover,
		"a removed NodeLocal DNSCache has left "+strings.Join(abandoned, ", ")+": the addresses still work; to clean up, run `ip link del "+leftover+"`")
	warn(s.status.FallbackErr != nil, finding.FallbackFailed, fmt.Sprint("the link-local address may not fail open: ", s.status.FallbackErr))
}
