package upstream

import (
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/util/probe"
)

const (
	// keepaliveInterval is below the idle timeouts of CoreDNS (10 s) and miekg/dns (8 s).
	keepaliveInterval = 7 * time.Second
	// One keepalive in keepalivesPerConn replaces the connection, which spreads the nodes'
	// connections over new endpoints.
	keepalivesPerConn = 10
)

// spare is a TCP connection to CoreDNS that is used only while new flows fail, as when the
// conntrack table is full. CoreDNS handles the queries of a connection sequentially, so they take
// turns.
type spare struct {
	path      *path
	conn      net.Conn
	turn      semaphore
	responses chan []byte               // holds the latest response; closed when the connection fails
	waiting   atomic.Pointer[time.Time] // when the first query since the last response was sent, or nil
	closed    atomic.Bool
}

// keepSpare maintains p.spare until ctx is done. The old connection stays until a new one has
// answered, because none can be opened while the table is full.
func (p *pool) keepSpare(ctx context.Context) {
	defer func() { p.spare.Load().close() }()
	keepalive := time.Tick(keepaliveInterval)
	for ctx.Err() == nil {
		old := p.spare.Load()
		keep := old.ready() && rand.N(keepalivesPerConn) > 0 // ready is false if the previous keepalive is unanswered
		if old != nil {
			old.ping(ctx)
		}
		if !keep {
			p.replaceSpare(ctx)
		}
		select {
		case <-keepalive:
		case <-ctx.Done():
		}
	}
}

func (p *pool) replaceSpare(ctx context.Context) {
	service := p.servers[0]
	for _, to := range slices.DeleteFunc(service.pathsFor(TCPOnly, TCP), (*path).down) {
		if c := openSpare(ctx, to); c != nil {
			old := p.spare.Swap(c)
			time.AfterFunc(service.f.config.Timeout, old.close) // once its queries have ended
			return
		}
	}
}

// openSpare returns a connection that has answered a probe, or nil.
func openSpare(ctx context.Context, to *path) *spare {
	ctx, cancel := context.WithTimeout(ctx, stubTimeout)
	defer cancel()
	conn, err := to.dial(ctx)
	if err != nil {
		return nil
	}
	c := &spare{path: to, conn: conn, turn: make(semaphore, 1), responses: make(chan []byte, 1)}
	go c.read()
	if !c.ping(ctx) {
		c.close()
		return nil
	}
	return c
}

func (c *spare) read() {
	defer close(c.responses)
	defer c.close()
	for {
		wire, err := readFrame(c.conn)
		if err != nil {
			return
		}
		select {
		case <-c.responses: // discard an unread response, whose query has ended
		default:
		}
		c.waiting.Store(nil)
		c.responses <- wire
	}
}

// ping sends a probe, and reports whether it is answered in time.
func (c *spare) ping(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, stubTimeout)
	defer cancel()
	wire, err := c.exchange(ctx, probe.NewQuery(c.path.server.Zones[0]))
	return err == nil && dnswire.Rcode(wire) != dnswire.RcodeRefused
}

// exchange waits for its turn, sends query, and waits for the response until ctx is done.
func (c *spare) exchange(ctx context.Context, query []byte) ([]byte, error) {
	if !c.turn.takeWithin(ctx, stubTimeout) { // with a longer queue, each turn would come too late
		return nil, errSpareBusy
	}
	defer c.turn.release()

	c.path.countQuery()
	c.waiting.CompareAndSwap(nil, new(time.Now()))
	_ = c.conn.SetWriteDeadline(time.Now().Add(stubTimeout)) // fails only if the connection is closed
	if err := writeFrame(c.conn, query); err != nil {
		c.close()
		return nil, err
	}

	for {
		select {
		case wire, ok := <-c.responses:
			if !ok {
				return nil, net.ErrClosed
			}
			if dnswire.IsResponseTo(wire, query) {
				return wire, nil
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// ready reports whether c is open and has not stalled. Like close, it accepts nil.
func (c *spare) ready() bool {
	if c == nil || c.closed.Load() {
		return false
	}
	since := c.waiting.Load()
	return since == nil || time.Since(*since) < stubTimeout
}

func (c *spare) close() {
	if c != nil {
		c.closed.Store(true)
		_ = c.conn.Close()
	}
}
