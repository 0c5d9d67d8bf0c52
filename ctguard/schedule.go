package ctguard

import "time"

// sweepsAfterChange returns the delays of the sweeps that follow a change. kube-proxy
// takes up to a second (minSyncPeriod) to update its rules, and much longer in large
// clusters. Until then deleted flows can be recreated, which the later sweeps clean up.
func sweepsAfterChange() [5]time.Duration {
	return [...]time.Duration{0, time.Second, 3 * time.Second, 10 * time.Second, 30 * time.Second}
}

const (
	// followUpDelay is the delay before the next sweep after a failure, or while flows to
	// terminating endpoints have yet to become idle.
	followUpDelay = 2 * time.Second

	// followUpShare limits these sweeps to 1/20 of a CPU on a large table.
	followUpShare = 20
)

// schedule computes the time of the next sweep.
type schedule struct {
	resync time.Duration

	changed  time.Time // the last change
	step     int       // index into sweepsAfterChange, if changed is set
	soon     bool      // a sweep is wanted as soon as possible
	followUp bool      // a follow-up sweep is needed

	began, ended time.Time // the last sweep
}

// add merges pending work. A change restarts the series of sweeps.
func (s *schedule) add(p pending, now time.Time) {
	if p.changed {
		s.changed, s.step = now, 0
	}
	s.soon = s.soon || p.sweep
	s.followUp = s.followUp || p.followUp
}

// begin records the beginning of a sweep.
func (s *schedule) begin(now time.Time) {
	s.began = now
	s.followUp = s.followUp && s.soon // an immediate sweep does not count as the follow-up
	s.soon = false
	after := sweepsAfterChange()
	for s.step < len(after) && !s.changed.Add(after[s.step]).After(now) {
		s.step++
	}
}

// end records the end of a sweep.
func (s *schedule) end(now time.Time, followUp bool) {
	s.ended, s.followUp = now, s.followUp || followUp
}

// next returns the time of the next sweep. It limits the duty cycle to 80%.
func (s *schedule) next(now time.Time) time.Time {
	took := s.ended.Sub(s.began)
	at := s.began.Add(s.resync)
	earlier := func(t time.Time) {
		if t.Before(at) {
			at = t
		}
	}
	if after := sweepsAfterChange(); s.step < len(after) && !s.changed.IsZero() {
		earlier(s.changed.Add(after[s.step]))
	}
	if s.followUp {
		earlier(s.ended.Add(max(followUpDelay, followUpShare*took)))
	}
	if s.soon {
		earlier(now)
	}
	if free := s.ended.Add(took / 4); at.Before(free) {
		at = free
	}
	return at
}
