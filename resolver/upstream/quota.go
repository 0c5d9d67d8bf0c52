package upstream

import "context"

// quota is a client's access to a resource that is limited for the whole Forwarder. A few units are
// reserved for each client, so that others cannot starve it.
type quota struct {
	reserved semaphore
	shared   semaphore // the same for all clients
}

// tryTake returns the semaphore that the caller must release, or nil if no unit is free.
func (q quota) tryTake() semaphore {
	if q.reserved.tryTake() {
		return q.reserved
	}
	if q.shared.tryTake() {
		return q.shared
	}
	return nil
}

// take is like tryTake, but waits until ctx is done.
func (q quota) take(ctx context.Context) semaphore {
	if taken := q.tryTake(); taken != nil {
		return taken
	}
	select {
	case q.reserved <- struct{}{}:
		return q.reserved
	case q.shared <- struct{}{}:
		return q.shared
	case <-ctx.Done():
		return nil
	}
}

func (q quota) exhausted() bool {
	return len(q.reserved) == cap(q.reserved) && len(q.shared) == cap(q.shared)
}
