package ctguard

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
	"github.com/dnsguard/dnsguard/internal/util/wakeup"
)

// GracePeriod is how long a new stale flow is kept, so that its query can be answered. A pod that
// has left the snapshot may still work, and kube-proxy may still use it.
//
// The period ends just before a retransmission after 1 s, the shortest timeout that resolv.conf
// allows. The retransmission then gets a new flow, instead of losing its reply with the old one.
const GracePeriod = 950 * time.Millisecond

// maxPostponedFlows limits the grace queue to about 3 MB.
const maxPostponedFlows = 4096

// postponedFlow is a stale flow in its grace period.
type postponedFlow struct {
	flow  Flow
	event bool // see [Purge].Event
	due   time.Time
}

// graceQueue holds stale flows until their grace period ends. It is safe for concurrent use by
// several producers and one consumer.
type graceQueue struct {
	added chan struct{} // wakes the consumer of an empty queue

	mu    sync.Mutex
	flows *simplelru.LRU[flowKey, postponedFlow] // all periods are equal, so the oldest flow is due first
}

func newGraceQueue() *graceQueue {
	flows, _ := simplelru.NewLRU[flowKey, postponedFlow](maxPostponedFlows, nil) // the size is positive
	return &graceQueue{added: make(chan struct{}, 1), flows: flows}
}

// add starts or restarts a flow's grace period. It returns false if the queue is full.
func (q *graceQueue) add(f Flow, event bool) bool {
	key := keyOf(f)
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.flows.Len() == maxPostponedFlows && !q.flows.Contains(key) {
		return false
	}
	q.flows.Add(key, postponedFlow{flow: f, event: event, due: time.Now().Add(GracePeriod)})
	wakeup.Signal(q.added)
	return true
}

// contains reports whether a flow is in its grace period.
func (q *graceQueue) contains(f Flow) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.flows.Contains(keyOf(f))
}

// next waits until a flow is due, and removes it. It returns false when ctx is canceled.
func (q *graceQueue) next(ctx context.Context) (postponedFlow, bool) {
	for ctx.Err() == nil {
		q.mu.Lock()
		key, oldest, found := q.flows.GetOldest()
		wait := time.Until(oldest.due)
		if found && wait <= 0 {
			q.flows.Remove(key)
			q.mu.Unlock()
			return oldest, true
		}
		q.mu.Unlock()

		if found {
			ctxtime.Sleep(ctx, wait)
			continue
		}
		select {
		case <-q.added:
		case <-ctx.Done():
		}
	}
	return postponedFlow{}, false
}

// postpone gives a stale flow its grace period. If the queue is full, it leaves the flow
// to a later sweep.
func (g *Guard) postpone(f Flow, event bool) {
	if !g.postponed.add(f, event) {
		g.requestFollowUp()
	}
}

// deletePostponed deletes the flows that are still stale after their grace period, until ctx is
// canceled.
func (g *Guard) deletePostponed(ctx context.Context) {
	for {
		p, ok := g.postponed.next(ctx)
		if !ok {
			return
		}
		if d := g.classify(p.flow); d.Verdict == Stale {
			g.deleteStale(ctx, d, p.event)
		}
	}
}
