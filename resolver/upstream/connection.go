package upstream

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/probe"
)

const (
	// maxConnAge spreads connections over new endpoints. One that was not used in that time is not
	// replaced. It spans two TTLs of 30 s.
	maxConnAge = time.Minute

	minReconnect, maxReconnect = 10 * time.Millisecond, 10 * time.Second
)

// connection keeps one pipeline to CoreDNS open while the node forwards queries. It cannot be
// spoofed off-path, and it needs no new conntrack entry. A nil connection accepts no query.
type connection struct {
	ctx     context.Context // bounds the goroutine that the first query starts
	server  *server
	current atomic.Pointer[pipeline]

	used, running atomic.Bool
}

// newConnection returns nil if no route allows TCP to the server.
func newConnection(ctx context.Context, s *server) *connection {
	if len(s.pathsFor(TCPOnly, TCP)) == 0 {
		return nil
	}
	return &connection{ctx: ctx, server: s}
}

// keepOpen records a use, and connects in the background if necessary.
func (c *connection) keepOpen() {
	if c == nil {
		return
	}
	if c.used.Store(true); c.running.CompareAndSwap(false, true) {
		go c.maintain()
	}
}

// send is [pipeline.send] on the current pipeline.
func (c *connection) send(query []byte, mayQueue bool) *call {
	if p := c.pipeline(); p != nil {
		return p.send(query, mayQueue)
	}
	return nil
}

// responsive reports whether a query that may queue would be accepted.
func (c *connection) responsive() bool {
	p := c.pipeline()
	return p != nil && p.responsive()
}

func (c *connection) pipeline() *pipeline {
	if c == nil {
		return nil
	}
	return c.current.Load()
}

// maintain replaces the pipeline when it is closed, stalled or old. The old one serves until the new one has
// answered, because none can be opened while the conntrack table is full.
func (c *connection) maintain() {
	defer c.running.Store(false)
	defer c.replace(nil)
	for c.used.Swap(false) {
		p := c.connect()
		if p == nil {
			return
		}
		c.replace(p)
		select {
		case <-p.closed:
		case <-p.stalled.C:
		case <-time.After(jitter(maxConnAge)):
		case <-c.ctx.Done():
		}
	}
}

func (c *connection) replace(p *pipeline) {
	if old := c.current.Swap(p); old != nil {
		old.retire()
	}
}

// connect returns a pipeline that has answered a probe, or nil once the Forwarder is closed.
func (c *connection) connect() *pipeline {
	health := c.server.f.health
	for backoff := minReconnect; c.ctx.Err() == nil; backoff = min(2*backoff, maxReconnect) {
		changed := health.Changed()
		var retry <-chan time.Time
		if paths := slices.DeleteFunc(c.server.pathsFor(TCPOnly, TCP), (*path).down); len(paths) > 0 {
			dialed := time.Now()
			if p := c.open(paths[0]); p != nil {
				health.Responded(p.path.Path, dialed)
				return p
			}
			health.Suspect(paths[0].Path)
			retry = time.After(jitter(backoff))
		}
		select {
		case <-retry:
		case <-changed:
		case <-c.ctx.Done():
		}
	}
	return nil
}

func (c *connection) open(to *path) *pipeline {
	ctx, cancel := context.WithTimeout(c.ctx, retransmitAfter)
	defer cancel()
	conn, err := to.dial(ctx)
	if err != nil {
		return nil
	}
	p := newPipeline(to, conn)
	if first := p.send(probe.NewQuery(c.server.Zone), true); first != nil {
		if wire, err := first.wait(ctx); err == nil && dnswire.Rcode(wire) != dnswire.RcodeRefused {
			to.observe(clusterName, time.Since(first.sent))
			return p
		}
	}
	_ = conn.Close()
	return nil
}

// jitter returns d ± 25 %, so that nodes do not act in step.
func jitter(d time.Duration) time.Duration { return d*3/4 + rand.N(d/2) }
