//go:build linux

package intercept

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

const (
	// beatsPerTimeout is how often the watchdog runs in one heartbeat timeout. The figures below
	// are for the default timeout of 1 s.
	beatsPerTimeout = 10
	// idleBeatsPerTimeout applies until a query arrives. At the full rate, the watchdog's wake-ups
	// would be half of an idle daemon's CPU time.
	idleBeatsPerTimeout = 2
	// The daemon is slow once its delay averages half a beat, 50 ms. With this weight of the
	// moving average, that takes one stall of 400 ms or six delays of 100 ms.
	delayWeight = 8
	// stallsPerTimeout caps a sample at 250 ms if the datapath is loaded, so that it takes two stalls.
	stallsPerTimeout = 4

	// A pause lasts minPause, or maxPause if the previous one ended less than pauseMemory ago. Each
	// return that fails delays about a second's misses.
	minPause, maxPause = 5 * time.Second, 20 * time.Second
	pauseMemory        = 15 * time.Second
)

// mode is how much traffic the intakes accept.
type mode uint32

const (
	modeServing   mode = iota // all
	modePaused                // only kernel hits and open connections
	modeExpiring              // the same, but the heartbeat is not renewed
	modeSuspended             // none, because cached answers may be outdated
)

// intake is a path by which the kernel hands queries to the daemon: the datapath, or the listener
// and its rules. Its methods must not depend on the resolver, which may be hung.
type intake interface {
	// Delay returns how long the oldest query has been waiting to be handled.
	Delay() time.Duration
	// Beat lets queries in for one heartbeat timeout.
	Beat()
	// Pause leaves misses and new connections to the kube-proxy path until the next Beat. Kernel
	// hits and open connections continue for one heartbeat timeout.
	Pause()
	// Suspend is like Pause, but stops kernel hits and lets the heartbeat expire.
	Suspend()
}

// watchdog writes the heartbeat of all intakes while the daemon keeps up, and pauses them all
// while it does not. See docs/design/0027-early-reinjection.md.
type watchdog struct {
	timeout       time.Duration                // of the heartbeat
	changed       func()                       // called when a pause begins or ends
	invalidations func() (begun, ended uint64) // of the cache; must not block
	arrived       chan struct{}                // capacity 1; see QueryArrived

	hasDatapath atomic.Bool // pods' UDP queries do not depend on the listener
	outage      atomic.Bool // kube-dns is down or unsynced, so a late answer is better than none
	slow        atomic.Bool
	mode        atomic.Uint32

	// Owned by run.
	average           time.Duration // of the delay
	end               time.Time     // of the latest pause, unless the delay is still high then
	lastInvalidations uint64        // those that had ended at the last sample

	mu      sync.Mutex
	intakes []intake
}

func (w *watchdog) add(in intake) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.intakes = append(w.intakes, in)
}

// remove returns once no method of in is being called.
func (w *watchdog) remove(in intake) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.intakes = slices.DeleteFunc(w.intakes, func(other intake) bool { return other == in })
}

func (w *watchdog) each(f func(intake)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, in := range w.intakes {
		f(in)
	}
}

// Slow reports whether the daemon is not keeping up.
func (w *watchdog) Slow() bool { return w.slow.Load() }

func (w *watchdog) currentMode() mode { return mode(w.mode.Load()) }

// Signal passes the current decision on to the kernel.
func (w *watchdog) Signal() {
	w.each(func(in intake) {
		switch w.currentMode() {
		case modeServing:
			in.Beat()
		case modePaused:
			in.Pause()
		case modeExpiring: // the last Pause holds until it expires
		case modeSuspended:
			in.Suspend()
		}
	})
}

// QueryArrived schedules a sample within one beat. The intakes call it before they handle a query.
func (w *watchdog) QueryArrived() {
	select {
	case w.arrived <- struct{}{}:
	default:
	}
}

// waitIdle waits until the next idle beat, or until a query arrives. It returns when the next sample is due.
func (w *watchdog) waitIdle(ctx context.Context) (due time.Time, arrived bool) {
	due = time.Now().Add(ctxtime.UntilTick(w.timeout / idleBeatsPerTimeout))
	select {
	case <-w.arrived:
		return time.Now().Add(min(w.timeout/beatsPerTimeout, time.Until(due))), true
	case <-time.After(time.Until(due)):
	case <-ctx.Done():
	}
	return due, false
}

func (w *watchdog) run(ctx context.Context) {
	interval := w.timeout / beatsPerTimeout
	for due, idle := time.Now().Add(interval), false; ; {
		arrived := false
		if idle {
			due, arrived = w.waitIdle(ctx)
		}
		if !ctxtime.Sleep(ctx, time.Until(due)) {
			return
		}
		select {
		case <-w.arrived:
			arrived = true
		default:
		}
		var queued time.Duration
		w.each(func(in intake) { queued = max(queued, in.Delay()) })
		// What delays this goroutine also delays those that read upstream responses. One reading
		// ends this interval and starts the next, so that a stall anywhere in the loop is counted.
		now := time.Now()
		delay := max(queued, now.Sub(due))
		slow := w.observe(delay, now)
		due, idle = now.Add(interval), !arrived && !slow && queued == 0 && w.average < interval/20

		w.slow.Store(slow)
		begun, ended := w.invalidations()
		invalidated := begun != w.lastInvalidations // one has been running at some time since the last sample
		w.lastInvalidations = ended
		next := w.nextMode(queued, delay, invalidated)
		changed := (next == modeServing) != (w.currentMode() == modeServing)
		w.mode.Store(uint32(next))
		w.Signal()
		if changed {
			w.changed()
		}
	}
}

// nextMode decides on the mode after a sample. queued is the delay at the intakes, and delay also
// covers the watchdog's own.
func (w *watchdog) nextMode(queued, delay time.Duration, invalidated bool) mode {
	switch {
	case !w.slow.Load():
		return modeServing
	case w.outage.Load() && queued < w.timeout: // a hung resolver has no answers to give
		return modeServing
	case invalidated, delay >= w.timeout, w.currentMode() == modeSuspended:
		// Further changes may be waiting in the watches, and a slow daemon would apply them too late.
		return modeSuspended
	case w.late() && w.currentMode() != modeServing:
		// The pause has not helped so far. Open connections may be the cause, and their clients are waiting.
		return modeExpiring
	default:
		return modePaused
	}
}

// late reports whether the average delay is too high.
func (w *watchdog) late() bool { return w.average > w.timeout/beatsPerTimeout/2 }

// observe records a sample of the delay and reports whether the daemon is slow.
func (w *watchdog) observe(delay time.Duration, now time.Time) (slow bool) {
	// The datapath bypasses misses by itself while its ring has a backlog, so a pause can wait for a
	// second stall. The listener's socket would overflow meanwhile if it served the pods.
	if w.hasDatapath.Load() && delay < w.timeout {
		delay = min(delay, w.timeout/stallsPerTimeout)
	}
	w.average += (min(delay, w.timeout) - w.average) / delayWeight
	late := w.late()
	if late && !w.slow.Load() {
		pause := minPause
		if now.Sub(w.end) <= pauseMemory {
			pause = maxPause
		}
		w.end = now.Add(pause)
	}
	return late || now.Before(w.end)
}
