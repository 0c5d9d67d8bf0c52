package ctguard

import (
	"errors"
	"net"
	"slices"
	"sync/atomic"
)

// eventStream is an active subscription.
type eventStream struct {
	Subscription
	ports  []uint16
	broken atomic.Bool // the subscription failed and must be replaced
}

// subscribe ensures that there is a working subscription for the ports.
func (g *Guard) subscribe(ports []uint16) {
	if old := g.events; old != nil && !old.broken.Load() && slices.Equal(old.ports, ports) {
		return
	}
	sub, err := g.cfg.Events.Subscribe(ports)
	if err != nil {
		g.retryAfterError(OpSubscribe, err)
		return
	}
	g.unsubscribe() // only now, so that no event is missed
	stream := &eventStream{Subscription: sub, ports: ports}
	g.events = stream
	g.tasks.Go(func() { g.readEvents(stream) })
}

// unsubscribe ends the subscription, if any. While there is one, the kernel builds an event for
// every new connection of the node.
func (g *Guard) unsubscribe() {
	if g.events != nil {
		_ = g.events.Close()
		g.events = nil
	}
}

// readEvents handles new flows until the subscription ends.
func (g *Guard) readEvents(stream *eventStream) {
	for {
		f, err := stream.Next()
		switch {
		case err == nil:
			g.handleNewFlow(f)
		case errors.Is(err, ErrEventsLost):
			g.mu.Lock()
			g.pending.eventsLost = true
			g.mu.Unlock()
			g.wakeRun()
		case errors.Is(err, net.ErrClosed):
			return
		default:
			stream.broken.Store(true)
			g.retryAfterError(OpEvents, err)
			return
		}
	}
}

// handleNewFlow starts the grace period of a new flow if it is stale.
func (g *Guard) handleNewFlow(f Flow) {
	if d := g.classify(f); d.Verdict != Stale {
		return
	}
	g.mu.Lock()
	g.stats.Recreated++
	g.mu.Unlock()
	g.postpone(f, true)
}
