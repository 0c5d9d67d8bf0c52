package ctguard

import "time"

// A sweep takes from 10 ms to seconds, depending on the table's size and the node's load. The
// limits on sweeping are therefore multiples of the last sweep's duration.
const (
	// A change delays its sweep by a tenth of a sweep, up to maxCoalesceDelay. The two
	// EndpointSlices of a dual-stack Service then usually share one sweep.
	coalesceDivisor  = 10
	maxCoalesceDelay = 50 * time.Millisecond

	// While changes keep arriving, as in a large rollout, the pause between sweeps grows from
	// 0 to maxBackoff times their duration. That limits sweeps to a fifth of a CPU.
	maxBackoff = 4

	// A follow-up waits for followUpPause times that duration, which limits follow-ups to about 5%
	// of a CPU. The maximum applies on a saturated node, where a sweep mostly waits for the CPU.
	followUpPause    = 20
	minFollowUpDelay = 2 * time.Second
	maxFollowUpDelay = 30 * time.Second
)

// Where the kernel sends no events, only sweeps find the flows that kube-proxy's outdated rules
// recreate. They run about 1, 3, 9 and 27 s after a change, and then every maxPollInterval. They
// stop when there has been no change and no deletion for pollTimeout.
const (
	minPollInterval = time.Second // kube-proxy's default minSyncPeriod
	maxPollInterval = 30 * time.Second
	pollTimeout     = 5 * time.Minute
)

// Trigger is the reason for a sweep.
type Trigger string

// The triggers. If several apply to a sweep, the first is reported.
const (
	TriggerStartup    Trigger = "startup"     // the first sweep
	TriggerChange     Trigger = "change"      // the snapshot, the settings or [Facts] have changed, or a rest has ended
	TriggerEventsLost Trigger = "events_lost" // the event socket has overflowed
	TriggerFollowUp   Trigger = "follow_up"   // an operation failed, or stale flows may be left
	TriggerResync     Trigger = "resync"      // [Config].Resync has passed
	TriggerPoll       Trigger = "poll"        // there was a recent change or deletion, and events are unavailable
)

// triggers are the pending reasons for a sweep before the next periodic one.
type triggers struct {
	changed    bool // existing flows may have become stale
	eventsLost bool // new flows were missed
	followUp   bool // an operation failed, the grace queue was full, or a flow will become stale with time
	restEnded  bool // the guard has to subscribe again; see endRest
	deleted    bool // flows were deleted, and may be recreated
}

// schedule computes the time of the next sweep.
type schedule struct {
	resync time.Duration

	requestedAt  time.Time // the oldest change since the last sweep began, or zero
	latestChange time.Time
	pollUntil    time.Time
	eventsLost   bool
	followUp     bool

	began, ended time.Time // the last sweep
	backoff      int       // the pause after it, in multiples of its duration
}

// add records triggers.
func (s *schedule) add(t triggers, now time.Time) {
	if t.changed {
		s.latestChange = now
		if s.requestedAt.IsZero() {
			s.requestedAt = now
		}
	}
	if t.changed || t.deleted {
		s.pollUntil = now.Add(pollTimeout)
	}
	// Any pod can cause lost events, so they get only a follow-up's share of the CPU.
	s.followUp = s.followUp || t.followUp || t.eventsLost
	s.eventsLost = s.eventsLost || t.eventsLost
}

// trigger returns the reason for a sweep that is due now. It must be called before begin.
func (s *schedule) trigger(now time.Time) Trigger {
	switch {
	case s.began.IsZero():
		return TriggerStartup
	case !s.requestedAt.IsZero():
		return TriggerChange
	case s.eventsLost:
		return TriggerEventsLost
	case s.followUp:
		return TriggerFollowUp
	case now.Sub(s.began) >= s.resync:
		return TriggerResync
	default:
		return TriggerPoll
	}
}

// begin records the beginning of a sweep, which covers all triggers so far.
func (s *schedule) begin(now time.Time) {
	// The backoff starts over after a pause of twice the longest that it can impose.
	if pause := now.Sub(s.ended); pause > 2*maxBackoff*s.duration() {
		s.backoff = 0
	} else {
		s.backoff = min(s.backoff+1, maxBackoff)
	}
	s.began = now
	s.requestedAt = time.Time{}

	// The kernel reports an overflow once, but keeps dropping events until the queue is drained.
	// A second sweep must find those flows.
	s.followUp = s.eventsLost
	s.eventsLost = false
}

// end records the end of a sweep.
func (s *schedule) end(now time.Time) { s.ended = now }

// duration returns how long the last sweep took. It must not be called during a sweep.
func (s *schedule) duration() time.Duration { return s.ended.Sub(s.began) }

// next returns the time of the next sweep, which may be in the past.
func (s *schedule) next(m mode) time.Time {
	took := s.duration()
	due := s.began.Add(s.resync)
	if !s.requestedAt.IsZero() {
		delay := min(took/coalesceDivisor, maxCoalesceDelay)
		due = earlier(due, s.requestedAt.Add(delay))
	}
	if s.followUp {
		delay := min(max(followUpPause*took, minFollowUpDelay), maxFollowUpDelay)
		due = earlier(due, s.ended.Add(delay))
	}
	if m == modePolling && s.began.Before(s.pollUntil) {
		lag := s.began.Sub(s.latestChange)
		interval := min(max(2*lag, minPollInterval), maxPollInterval)
		due = earlier(due, s.began.Add(interval))
	}

	notBefore := s.ended.Add(time.Duration(s.backoff) * took)
	if due.Before(notBefore) {
		return notBefore
	}
	return due
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}
