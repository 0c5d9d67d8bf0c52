package kube

import (
	"math"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
)

const (
	// maxRecovery is the longest time from the API server's return to a watch's list request.
	maxRecovery = time.Minute

	// spreadPerObject scales the period over which nodes relist with the cost of the list. It
	// reaches maxRecovery at 3,000 objects. Below 40 it is shorter than the first backoff, and has
	// no effect.
	spreadPerObject = 20 * time.Millisecond
)

// backoff is client-go's default with half the limit. After a restart of the API server a reflector
// backs off twice: before it tries to resume, and again when that has ended in 410 Gone.
func backoff() *wait.Backoff {
	return &wait.Backoff{
		Duration: 800 * time.Millisecond,
		Factor:   2,
		Steps:    math.MaxInt,
		Cap:      maxRecovery / 4, // two backoffs, each of which the jitter can double
		Jitter:   1,
	}
}

// relistTime returns the earliest time for the watch's next list. A restart of the API server
// expires the resource versions of all nodes at once, and each then lists every Service and
// Namespace.
//
// The time is in the past for a first list, and for a watch without a [watch.relistPhase].
func (w *watch) relistTime() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	// Count from the last failed request, so that the time spent in backoff is part of the delay.
	// If there is no recent one, as when another replica of the server answers 410 Gone, count from
	// the interruption.
	from := w.lastFailure
	if w.lastCurrent.Sub(from) > maxRecovery {
		from = w.lastCurrent
	}
	period := min(time.Duration(len(w.objects))*spreadPerObject, maxRecovery)
	return from.Add(time.Duration(w.relistPhase * float64(period)))
}
