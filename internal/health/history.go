package health

import (
	"time"

	"github.com/dnsguard/dnsguard/internal/util/probe"
	"github.com/dnsguard/dnsguard/internal/util/tail"
)

// keptAnswers covers 3 s of node probes.
const keptAnswers = int(3*time.Second/ProbeInterval) + 1

// responses tracks whether a path works, from the responses to its queries and probes. A response counts
// only if its query was sent after the latest trouble began: an older one says nothing about the present.
type responses struct {
	last    time.Time // the latest that counted; zero if none has
	trouble time.Time // when the latest trouble began
}

// noteTrouble records a failed or overdue query. Trouble lasts until a response counts.
func (r *responses) noteTrouble() {
	if !r.trouble.After(r.last) {
		r.trouble = time.Now()
	}
}

// add records the response to something sent at the given time, and reports whether it counts.
func (r *responses) add(sent time.Time) (counts bool) {
	if sent.Before(r.trouble) {
		return false
	}
	r.last = time.Now()
	return true
}

// since reports whether a response has counted after t. The zero time means ever.
func (r *responses) since(t time.Time) bool { return r.last.After(t) }

// probeLog holds the results of the node's probes on a path, except those of comparisons.
type probeLog struct {
	last     time.Time     // when the latest was sent
	answered []time.Time   // when the last answered ones were sent
	rtt      time.Duration // of the latest of them
	err      error         // of the last that ended
	notSent  int           // how many have failed for a local reason
}

// add records the result of a probe that was sent at the given time.
func (l *probeLog) add(sent time.Time, err error) {
	if l.err = err; err != nil {
		if probe.IsLocal(err) {
			l.notSent++
		}
		return
	}
	if len(l.answered) == 0 || !sent.Before(l.answered[len(l.answered)-1]) {
		l.rtt = time.Since(sent)
	}
	l.answered = tail.Append(l.answered, sent, keptAnswers)
}

// countAnswered returns how many of the probes sent in [from, to] have been answered.
func (l *probeLog) countAnswered(from, to time.Time) (n int) {
	for _, sent := range l.answered {
		if !sent.Before(from) && !sent.After(to) {
			n++
		}
	}
	return n
}
