package intercept

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/iptables"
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

// steeringState is the desired state of steering.
type steeringState struct {
	*Settings
	Datapath *datapath.Datapath // nil if not loaded
	Active   bool               // false: every query goes to kube-dns
}

// equivalent reports whether two states need the same kernel state. Most changes to the settings,
// such as a new pod, do not affect it.
func (a *steeringState) equivalent(b *steeringState) bool {
	return a.Datapath == b.Datapath && a.Active == b.Active && slices.Equal(a.Upstreams, b.Upstreams) &&
		reflect.DeepEqual(a.healthyRules(), b.healthyRules())
}

// steering owns the listener, its interface and the netfilter rules. It enables a path only
// while the path is set up and has passed its latest check. The caller holds the node lock.
type steering struct {
	config   Config
	want     atomic.Pointer[steeringState]
	listener *listener
	ctx      context.Context //nolint:containedctx // ends when close begins
	cancel   context.CancelFunc
	damaged  chan struct{} // capacity 1
	tasks    sync.WaitGroup

	watchdog  *watchdog
	heartbeat iptables.Heartbeat

	mu        sync.Mutex
	rules     iptables.Manager
	status    iptables.Status
	device    datapath.Device
	paths     []listenerPath
	setupErrs map[listenerPath]error
	checked   map[listenerPath]error // the result of each path's latest check
}

func startSteering(c Config, admit func(datapath.Key) action, w *watchdog, want steeringState) *steering {
	s := &steering{config: c, watchdog: w, damaged: make(chan struct{}, 1), checked: map[listenerPath]error{}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.listener = newListener(c.Resolver, &s.want, admit, s.reportBusy)
	_ = removeDevice() // left by a crash, with that process's routes; otherwise it is reused
	w.add(s)
	s.reconcile(want)
	s.tasks.Go(s.maintain)
	s.tasks.Go(s.watch)
	s.tasks.Go(s.checkFallback)
	return s
}

// reconcile applies a new state. It checks new paths before it returns, so that a ready daemon
// serves all its clients.
func (s *steering) reconcile(want steeringState) {
	s.mu.Lock()
	old := s.want.Swap(&want)
	s.listener.SetLimits(want.Limits)
	if old != nil && old.equivalent(&want) {
		s.mu.Unlock()
		return
	}
	if want.Active {
		s.listener.bypassedAt.Store(nil)
	}
	s.setUp()
	s.program()
	if !want.Active {
		s.listener.bypassedAt.CompareAndSwap(nil, new(time.Now()))
	}
	s.mu.Unlock()
	s.watchdog.signal()
	s.check(false)
}

// maintain repairs and checks the paths until close begins.
func (s *steering) maintain() {
	for lastCheck := time.Now(); s.sleep(repairInterval); {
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
func (s *steering) watch() {
	device := func() datapath.Device {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.device
	}
	err := watchDevice(s.ctx, device, func() {
		select {
		case s.damaged <- struct{}{}:
		default:
		}
	})
	s.config.Conditions.WarnIf(err != nil, "intercept events", fmt.Sprintf("%v; repairs take up to %v", err, checkInterval))
}

// sleep returns false once close has begun.
func (s *steering) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-s.ctx.Done():
		return false
	}
}

// setUp creates the interface, routes and sockets that are missing.
func (s *steering) setUp() {
	want := s.want.Load()
	s.paths, s.setupErrs = want.paths(want.Datapath != nil), map[listenerPath]error{}
	s.listener.closeUnused(s.paths)
	if len(s.paths) == 0 {
		return
	}
	device, deviceErr := ensureDevice()
	if deviceErr == nil { // otherwise open connections may still be using the previous one
		s.device = device
	}
	for _, p := range s.paths {
		if s.setupErrs[p] = deviceErr; deviceErr == nil {
			s.setupErrs[p] = s.setUpPath(p, want.Settings)
		}
	}
}

func (s *steering) setUpPath(p listenerPath, want *Settings) error {
	if err := makeLocal(s.device, iptables.ListenerAddr(p.socket.Addr())); err != nil {
		return err
	}
	if err := s.listener.bind(s.ctx, p.socket); err != nil {
		return err
	}
	if p.kind != hostPath {
		return routeAliases(s.device, p.aliases)
	}
	for _, a := range want.Upstreams {
		if _, local := iptables.LocalInterface(a); local && !slices.Contains(want.Rules.ClusterIPs, a) {
			return fmt.Errorf("upstream %v runs on this node, so its own queries could loop; use its servers as upstreams instead", a)
		}
	}
	return nil
}

// program enables the usable paths in the kernel, disables the others, and updates the warnings.
func (s *steering) program() {
	want := s.want.Load()
	enabled := func(p listenerPath) bool {
		err, checked := s.checked[p]
		return want.Active && s.ctx.Err() == nil && s.setupErrs[p] == nil && checked && err == nil
	}
	rules := want.rules(s.paths, enabled)
	s.status = s.rules.Sync(rules)
	s.listener.hasTable.Store(len(s.paths) > 0 && s.status.ListenerErr == nil)
	for _, p := range s.paths {
		s.setupErrs[p] = cmp.Or(s.setupErrs[p], s.status.ListenerErr)
		if p.kind == podTCPPath {
			err := want.Datapath.Steer(s.device, datapath.Listener{Addr: p.socket, Aliases: p.aliases, Accepting: enabled(p)})
			s.setupErrs[p] = cmp.Or(s.setupErrs[p], err)
		}
	}
	s.report()
}

// check tests all paths, or only the new ones. A blocked path takes 1.5 s, so it does not hold mu.
func (s *steering) check(all bool) {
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
		checks.Go(func() { results[i] = p.check(s.ctx, device) })
	}
	checks.Wait()

	s.mu.Lock()
	defer s.mu.Unlock()
	before := maps.Clone(s.checked)
	for i, p := range paths {
		if results[i] == nil || conclusive() && !s.watchdog.slow.Load() {
			s.checked[p] = results[i]
		}
	}
	if !maps.Equal(before, s.checked) {
		s.program()
	}
}

// checkable reports whether a path is set up and has its rules.
func (s *steering) checkable(p listenerPath) bool {
	yielded := slices.ContainsFunc(s.status.Holders, func(h iptables.Holder) bool { return h.Listening && h.Addr == p.server })
	return s.setupErrs[p] == nil && !(p.kind == hostPath && s.status.HostUnsupported) && !(p.kind == directPath && yielded)
}

// checkFallback warns while a link-local address does not lead to kube-dns. That depends on the
// network plugin, so one success is final.
func (s *steering) checkFallback() {
	for again := true; again; again = s.sleep(2 * checkInterval) {
		err := s.want.Load().Rules.CheckFallback(s.ctx)
		s.config.Conditions.WarnIf(errors.Is(err, iptables.ErrNoPath) && s.ctx.Err() == nil, "intercept link-local", fmt.Sprint(err))
		if err == nil {
			return
		}
	}
}

// Delay, Beat and Pause implement intake. They do not take mu, because a transaction can wait for
// kube-proxy's for seconds.
func (s *steering) Delay() time.Duration { return s.listener.Delay() }

func (s *steering) Beat() {
	s.reportBusy()
	s.send(s.heartbeat.Beat)
}

func (s *steering) Pause() { s.send(s.heartbeat.Pause) }

func (s *steering) reportBusy() {
	if s.listener.hostBusy() {
		s.send(s.heartbeat.Busy)
	}
}

func (s *steering) send(signal func()) {
	if s.listener.hasTable.Load() { // otherwise no rule would drop the datagram
		signal()
	}
}

// close sends new queries to kube-dns, answers those in flight, and then removes everything except
// the fallback table.
func (s *steering) close() error {
	s.cancel()
	s.mu.Lock()
	s.program()
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), drainTimeout)
	defer cancel()
	_ = s.listener.Shutdown(ctx) // queries still pending then get a stale answer or SERVFAIL
	s.watchdog.remove(s)
	s.tasks.Wait()
	s.listener.closeUnused(nil)
	return errors.Join(s.heartbeat.Close(), s.rules.Close(), removeDevice())
}

func (s *steering) report() {
	warn := s.config.Conditions.WarnIf
	affected := map[string][]string{} // by cause
	for _, p := range s.paths {
		if err := cmp.Or(s.setupErrs[p], s.checked[p]); err != nil {
			affected[err.Error()] = append(affected[err.Error()], p.String())
		}
	}
	var problems, listening, stale []string
	for _, cause := range slices.Sorted(maps.Keys(affected)) {
		problems = append(problems, strings.Join(affected[cause], ", ")+" bypass the cache: "+cause)
	}
	warn(len(problems) > 0, "intercept listener", strings.Join(problems, ". Also, "))

	for _, h := range s.status.Holders {
		if h.Listening {
			listening = append(listening, fmt.Sprintf("%v on %s", h.Addr, h.Interface))
		} else {
			stale = append(stale, fmt.Sprintf("%v on %s (ip link del %[2]s)", h.Addr, h.Interface))
		}
	}
	warn(len(listening) > 0, "intercept NodeLocal", "another process, such as NodeLocal DNSCache, serves "+strings.Join(listening, ", ")+": it receives the queries that dnsguard bypasses")
	warn(len(stale) > 0, "intercept left-over", "a removed NodeLocal DNSCache has left "+strings.Join(stale, ", ")+": the address still works")
	warn(s.status.FallbackErr != nil, "intercept fallback", fmt.Sprint(s.status.FallbackErr))
}

// Cleanup removes everything that can outlive the daemon. The caller must hold the [Lock].
func Cleanup() error { return errors.Join(datapath.Cleanup(), iptables.Remove(), removeDevice()) }
