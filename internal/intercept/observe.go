//go:build linux

package intercept

import (
	"time"

	"github.com/dnsguard/dnsguard/internal/intercept/access"
)

// Observer is told what an [Interceptor] decides. Its methods must be safe for concurrent use and
// must not block, since queries and the heartbeat wait for them.
type Observer interface {
	access.Observer
	// PauseChanged is called when a pause begins, ends or changes its mode.
	PauseChanged(c PauseChange)
	// ListenerStopFailed is called if the listener was not removed cleanly when the settings ceased
	// to allow one. Its leftovers are removed later.
	ListenerStopFailed(err error)
}

// PauseChange is a change of the watchdog's mode, with the sample that caused it.
type PauseChange struct {
	// The modes are serving, paused, expiring and suspended; see the package documentation.
	From string
	To   string

	Queued       time.Duration // how long the oldest query had been waiting
	Delay        time.Duration // the same, or how late the watchdog ran if that is longer
	AverageDelay time.Duration
	Remaining    time.Duration // of the pause's minimum length
	Invalidated  bool          // the cache has had an invalidation since the previous sample
	Outage       bool          // kube-dns is down or unsynced
}

// report tells the observer about a change of the mode.
func (w *watchdog) report(from, to mode, s sample) {
	if w.observer == nil {
		return
	}
	w.observer.PauseChanged(PauseChange{
		From:         from.String(),
		To:           to.String(),
		Queued:       s.queued,
		Delay:        s.delay,
		AverageDelay: w.average,
		Remaining:    max(0, w.end.Sub(s.time)),
		Invalidated:  s.invalidated,
		Outage:       s.outage,
	})
}
