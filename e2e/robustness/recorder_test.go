//go:build linux

package robustness

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/e2e/robustness/check"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// recorder writes the history. It is safe for concurrent use.
type recorder struct {
	zero time.Time // when the schedule starts

	mu      sync.Mutex
	history check.History
}

// now returns the time in the schedule. More digits would only make a saved history larger.
func (r *recorder) now() time.Duration { return time.Since(r.zero).Round(time.Millisecond) }

// open starts a window now, and returns the function that ends it.
func (r *recorder) open(state check.State, subject string) (end func()) {
	return r.openAt(r.now(), state, subject)
}

func (r *recorder) openAt(from time.Duration, state check.State, subject string) (end func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := len(r.history.Windows)
	r.history.Windows = append(r.history.Windows, check.Window{
		State:   state,
		Subject: subject,
		From:    from,
		To:      check.Forever,
	})
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.history.Windows[i].To = r.now()
	}
}

// holds reports whether a window of one of the states is open.
func (r *recorder) holds(states ...check.State) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.history.Windows, func(w check.Window) bool {
		return w.To == check.Forever && slices.Contains(states, w.State)
	})
}

func (r *recorder) settled() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.history.Settled(r.now())
}

// setAnswer records the true answer for a name from now on.
func (r *recorder) setAnswer(fqdn, answer string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if v := r.history.Versions[fqdn]; len(v) == 0 || v[len(v)-1].Answer != answer {
		r.history.Versions[fqdn] = append(v, check.Version{From: r.now(), Answer: answer})
	}
}

func (r *recorder) addLookup(l check.Lookup) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i, _ := slices.BinarySearchFunc(r.history.Lookups, l, func(a, b check.Lookup) int {
		return cmp.Compare(a.At, b.At)
	})
	r.history.Lookups = slices.Insert(r.history.Lookups, i, l)
}

// watchStalls records when the test does not run on time. Delays from its own load count too, since
// they also distort the latencies of lookups.
func (r *recorder) watchStalls() (stop func()) {
	return testenv.WatchDelays(check.Precision/2, func(d testenv.Delay) {
		end := r.openAt(d.From.Sub(r.zero), check.Stall, "")
		end()
	})
}

// sleep returns false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
