package upstream

import (
	"context"
	"net/netip"
	"time"
)

const (
	// maxClients is several times the pod addresses of the largest nodes.
	maxClients = 4096

	// A default socket buffer holds about 270 queries, and a starting proxy may send 1,000. A client
	// may have maxBurst unanswered queries younger than burstWindow. More wait up to maxBurstDelay.
	maxBurst      = 128
	burstWindow   = 100 * time.Millisecond
	maxBurstDelay = 4 * burstWindow

	// maxSlots limits a client's queries that have TCP connections or large UDP buffers. Each may
	// receive 64 KiB.
	maxSlots = 32
)

// client holds the limits of one client.
type client struct {
	budget       budget
	burst, slots chan struct{} // semaphores
	decoding     turn          // see admitDecoding
}

func (f *Forwarder) client(addr netip.Addr) *client {
	if c, ok := f.clients.Get(addr); ok {
		return c
	}
	c := &client{burst: make(chan struct{}, maxBurst), slots: make(chan struct{}, maxSlots), decoding: make(turn, 1)}
	if existing, ok, _ := f.clients.PeekOrAdd(addr, c); ok {
		return existing
	}
	return c
}

// Throttled reports whether the per-client limits may delay or fail the next query of a client that
// has inFlight queries outstanding.
func (f *Forwarder) Throttled(client netip.Addr, inFlight int) bool {
	c, ok := f.clients.Peek(client)
	return inFlight >= min(maxBurst, maxSlots) || ok && c.budget.add(0) < float64(lowTokens)
}

// admit credits a new query to the budget and waits for the burst limiter. The caller calls release
// when the query has ended.
func (c *client) admit(ctx context.Context) (release func()) {
	c.budget.add(queryTokens)
	select {
	case c.burst <- struct{}{}:
		expiry := time.AfterFunc(burstWindow, func() { <-c.burst })
		return func() {
			if expiry.Stop() {
				<-c.burst
			}
		}
	case <-time.After(maxBurstDelay):
	case <-ctx.Done():
	}
	return func() {}
}

// takeSlot reports whether the request has one of its client's slots, or got one without waiting.
// Its attempts share the slot, so that a retry never waits for the attempt that it replaces.
func (r *request) takeSlot() bool {
	if !r.hasSlot {
		select {
		case r.client.slots <- struct{}{}:
			r.hasSlot = true
		default:
		}
	}
	return r.hasSlot
}

// waitForSlot is like takeSlot, but waits. It returns false once ctx is done.
func (r *request) waitForSlot(ctx context.Context) bool {
	if !r.hasSlot {
		select {
		case r.client.slots <- struct{}{}:
			r.hasSlot = true
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

func (r *request) releaseSlot() {
	if r.hasSlot {
		<-r.client.slots
	}
}

// admitDecoding waits until the client may decode a large response, or ctx is done. The per-client
// lock limits each client to one waiter on the shared lock.
func (c *client) admitDecoding(ctx context.Context, shared turn) (release func(), ok bool) {
	if !c.decoding.take(ctx) {
		return nil, false
	}
	if !shared.take(ctx) {
		c.decoding.release()
		return nil, false
	}
	return func() {
		shared.release()
		c.decoding.release()
	}, true
}
