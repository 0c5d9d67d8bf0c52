package upstream

import "context"

// quota is a client's access to a resource that is limited for the whole Forwarder. A few units are
// reserved for each client, so that others cannot starve it.
type quota struct {
	total    semaphore // limits the client's units, so that it cannot take all shared ones
	reserved semaphore
	shared   semaphore // the same for all clients
}

func newQuota(total, reserved int, shared semaphore) quota {
	return quota{total: make(semaphore, total), reserved: make(semaphore, reserved), shared: shared}
}

// tryTake returns the source of a unit, for release, or nil if none is free.
func (q quota) tryTake() semaphore {
	switch {
	case !q.total.tryTake():
		return nil
	case q.reserved.tryTake():
		return q.reserved
	case q.shared.tryTake():
		return q.shared
	}
	q.total.release()
	return nil
}

// take is like tryTake, but waits until ctx is done.
func (q quota) take(ctx context.Context) semaphore {
	if !q.total.take(ctx) {
		return nil
	}
	if q.reserved.tryTake() {
		return q.reserved
	}
	select {
	case q.reserved <- struct{}{}:
		return q.reserved
	case q.shared <- struct{}{}:
		return q.shared
	case <-ctx.Done():
		q.total.release()
		return nil
	}
}

func (q quota) release(source semaphore) {
	source.release()
	q.total.release()
}

func (q quota) exhausted() bool {
	return q.total.full() || (q.reserved.full() && q.shared.full())
}
