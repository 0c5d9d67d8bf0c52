package upstream

import (
	"context"
	"slices"
	"time"
)

// send starts an attempt on t. It uses the first of these that applies:
//
//  1. the pipelined connection, for the first attempt of a cluster name, if it need not queue;
//  2. the pipelined connection, for any name, if new flows fail;
//  3. a new flow on the best path.
//
// A TCP attempt needs one of the client's slots. It waits for one only if no other attempt is pending.
func (x *exchange) send(t *target) {
	if x.ctx.Err() != nil {
		return
	}
	t.connection.keepOpen() // for UDP queries too: it cannot be opened once conntrack is full
	a := &attempt{x: x, target: t, query: x.pack(!t.noEDNS, x.udpSize), sent: time.Now(), charged: t.retries > 0}
	switch mayPipeline := x.protocol.allows(TCP) && !t.pipelined; {
	case mayPipeline && t.class == clusterName && t.flows == 0 && a.sendPipelined(false),
		mayPipeline && (t.unsent || !t.acceptsFlows(x.protocol)) && a.sendPipelined(true):
		t.pipelined = true
	default:
		if a.path = x.bestPath(t); a.path.Transport == UDP {
			a.sendUDP()
		} else if x.takeSlot() || x.current() == nil && x.waitForSlot(x.ctx) {
			a.sent = time.Now()
			a.sendTCP()
		} else {
			return
		}
		t.flows++
	}
	x.attempts = append(x.attempts, a)
	x.schedule()
}

// errorsPerPath network errors move an exchange on to the next path. One may be due to a single endpoint.
const errorsPerPath = 2

// bestPath returns the path for a new flow. Paths that are down are the last resort.
func (x *exchange) bestPath(t *target) *path {
	preferred := UDP
	if x.TCP && t.class == externalName && x.protocol == Auto {
		if !x.takeSlot() && len(x.attempts) == 0 { // UDP is better than a long wait
			ctx, cancel := context.WithTimeout(x.ctx, maxBurstDelay)
			defer cancel()
			x.waitForSlot(ctx)
		}
		if x.hasSlot {
			preferred = TCP
		}
	}
	paths := t.pathsFor(x.protocol, preferred)
	if up := slices.DeleteFunc(slices.Clone(paths), (*path).down); len(up) > 0 {
		paths = up
	}
	return paths[t.networkErrors/errorsPerPath%len(paths)]
}

// available reports whether an attempt on t can be expected to get a response.
func (x *exchange) available(t *target) bool { return t.acceptsFlows(x.protocol) || x.canPipeline(t) }

func (x *exchange) canPipeline(t *target) bool {
	return x.protocol.allows(TCP) && !t.pipelined && t.connection.responsive()
}
