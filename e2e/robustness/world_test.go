//go:build linux

package robustness

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/robustness/check"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// Indexes of the twins.
const (
	guarded = iota
	control
)

const (
	// warmUp lets every client resolve all its names before the first fault.
	warmUp = roundTime + time.Second
	// aftermath exceeds the short bounds that count from the end of a fault.
	aftermath = 6 * time.Second
	// finalOutage outlasts queryTimeout, so that a bypassed client's lookups fail.
	finalOutage = queryTimeout + 2*time.Second
)

// programs holds the paths of the executables of a run.
type programs struct {
	dnsguard, coreDNS string
	libc              map[testbed.Libc]string
}

// world is the pair of nodes of one run.
type world struct {
	recorder
	t           *testing.T
	programs    programs
	onDataplane bool // see ebpfDataplane
	rests       bool // see restingGuard
	direct      bool // see direct
	overIPv6    bool // see direct6
	nodes       [2]*node
	restarts    sync.WaitGroup // of the daemon, until it is ready

	namesMu sync.Mutex
	version int  // of the names
	faults  int  // that have begun
	edited  bool // see corefileEdit
}

// settingUp staggers parallel runs: building one takes more CPU than playing it.
var settingUp sync.Mutex

// newWorld returns a world whose daemon is ready.
func newWorld(t *testing.T, p programs, s schedule) *world {
	settingUp.Lock()
	defer settingUp.Unlock()

	w := &world{
		t:           t,
		programs:    p,
		onDataplane: s.has(ebpfDataplane),
		rests:       s.has(restingGuard),
		direct:      s.direct(),
		overIPv6:    s.has(direct6),
	}
	d := &daemon{memory: testenv.NewMemoryGroup(t, memoryLimit), cpu: testenv.NewCPUGroup(t)}
	for i := range w.nodes {
		n := &node{world: w, Testbed: testenv.New(t)}
		w.nodes[i] = n
		if w.onDataplane {
			n.dataplane = testenv.StartDataplane(t, n.Testbed, testbed.DataplaneConfig{
				Interface:   "cilium_host",
				Translation: testbed.AtSocket,
				Transport:   testbed.VXLAN,
			})
		}
	}

	n := w.nodes[guarded]
	n.daemon = d
	d.node = n
	if !n.IPv6 {
		hostenv.Missing(t, errors.New("the kernel has no IPv6"))
	}

	if !w.onBoth((*node).populate) {
		t.FailNow()
	}
	testenv.Must(t, errors.Join(serveAPI(n), d.launch()))
	if err := awaitReady(t.Context(), d.Daemon); err != nil {
		t.Fatalf("%v\n%s", err, d.Log)
	}
	return w
}

// onBoth applies an action to both nodes at once. It fails the test and returns false on an error.
func (w *world) onBoth(a action) bool {
	var errs [2]error
	var wg sync.WaitGroup
	for i, n := range w.nodes {
		wg.Go(func() { errs[i] = a(n) })
	}
	wg.Wait()
	err := errors.Join(errs[:]...)
	if err != nil {
		w.t.Error(err)
	}
	return err == nil
}

// run plays a schedule under the clients' traffic. It may be called once.
func (w *world) run(s schedule) *check.History {
	w.zero = time.Now().Add(warmUp)
	w.history = check.History{Schedule: s.String(), Versions: map[string][]check.Version{}}
	w.declare(func() { w.version = 0 })
	if w.onDataplane {
		w.openAt(-check.Forever, check.EBPFDataplane, "")
	}
	stopWatching := w.watchStalls()
	var running sync.WaitGroup
	traffic, stopTraffic := context.WithCancel(w.t.Context())
	rested := make(chan struct{})
	for _, c := range clients {
		running.Go(func() {
			if c.denied || c.rhythm == churning { // some churning pods are denied
				<-rested
			}
			w.runClient(traffic, c)
		})
	}
	if w.rests {
		w.onBoth(onDaemon((*daemon).awaitRest))
	}
	close(rested)

	w.play(s)

	w.settle()
	time.AfterFunc(finalOutage-queryTimeout, stopTraffic)
	w.inject(event{length: finalOutage, fault: faultNamed("dns-hang")})

	running.Wait()
	stopWatching()
	w.onBoth(onDaemon((*daemon).shutDown))
	return &w.history
}

// settle waits until dnsguard must have resumed and the clients have resolved their names
// again. Those names must then survive the final outage.
func (w *world) settle() {
	time.Sleep(aftermath)
	w.onBoth(onDaemon(func(d *daemon) error { return awaitReady(w.t.Context(), d.Daemon) }))
	w.restarts.Wait()
	time.Sleep(max(0, w.settled()-w.now()) + roundTime)
}

// play injects the faults and waits until all have ended.
func (w *world) play(s schedule) {
	time.Sleep(-w.now())
	busy := map[target]*sync.Mutex{} // ending a fault can take until after the next is due
	for _, e := range s {
		busy[e.target] = new(sync.Mutex)
	}
	var wg sync.WaitGroup
	for _, e := range s {
		wg.Go(func() {
			time.Sleep(e.at)
			busy[e.target].Lock()
			defer busy[e.target].Unlock()
			w.inject(e)
		})
	}
	wg.Wait()
}

// inject starts a fault on both nodes, and ends it after its length.
func (w *world) inject(e event) {
	defer w.open(check.Fault, e.name)()
	for _, state := range e.states {
		defer w.open(state, "")()
	}
	for _, pod := range e.denies {
		defer w.open(check.Denied, pod)()
	}

	step := func(a action) {
		if e.disruptsControl() {
			defer w.open(check.Transition, "")()
		}
		w.onBoth(a)
	}
	if e.start != nil {
		step(e.start)
	}
	w.namesMu.Lock()
	w.faults++
	w.namesMu.Unlock()

	ctx, cancel := context.WithTimeout(w.t.Context(), e.length)
	defer cancel()
	if e.sustain != nil {
		w.onBoth(func(n *node) error { return e.sustain(ctx, n) })
	}
	<-ctx.Done()
	if e.end != nil {
		step(e.end)
	}
}

// declareNames returns a client's names for a round, and records their true answers.
func (w *world) declareNames(c *client, serial int) []name {
	w.namesMu.Lock()
	defer w.namesMu.Unlock()
	names := c.names(w.version, serial, w.faults)
	if w.direct {
		names = c.directNames(names, w.edited)
	}
	for _, n := range names {
		w.setAnswer(n.FQDN, n.answer)
	}
	return names
}

// declare records a change of the names, which runs with w.namesMu. Call it before a node makes the
// change.
func (w *world) declare(change func()) {
	w.namesMu.Lock()
	change()
	w.namesMu.Unlock()
	for _, c := range clients {
		w.declareNames(c, 0)
	}
}
