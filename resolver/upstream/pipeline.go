package upstream

import (
	"bufio"
	"context"
	"encoding/binary"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/probe"
)

const (
	// maxPipelined is above a client's burst. CoreDNS answers as many in a few milliseconds.
	maxPipelined = 2 * maxBurst
	// maxHeadOfLine is the age of the oldest query from which no other queues behind it, unless it has
	// no alternative.
	maxHeadOfLine = 25 * time.Millisecond
	// keepaliveInterval is below the idle timeouts of CoreDNS (10 s) and miekg/dns (8 s).
	keepaliveInterval = 7 * time.Second
)

// pipeline is a TCP connection with several outstanding queries (RFC 7766 section 6.2.1.1). CoreDNS
// handles them sequentially, which takes microseconds for cluster names.
type pipeline struct {
	path    *path
	conn    net.Conn
	unsent  chan []byte
	closed  chan struct{}
	stalled *time.Timer // fires when the oldest query times out

	mu        sync.Mutex
	calls     []*call   // unanswered, oldest first
	troubleAt time.Time // of the last slow response or SERVFAIL
	retired   bool      // it accepts no more queries
}

// call is a query on a pipeline.
type call struct {
	path     *path
	id       uint16
	sent     time.Time
	response chan []byte // closed if the connection fails
}

func newPipeline(to *path, conn net.Conn) *pipeline {
	p := &pipeline{path: to, conn: conn, unsent: make(chan []byte, maxPipelined), closed: make(chan struct{}), stalled: time.NewTimer(defaultTimeout)}
	go p.write()
	go p.read()
	return p
}

// send queues a query without blocking, or returns nil. It may change the query's ID. Unless
// mayQueue is set, it declines while the endpoint is slow or failing, since a new flow may do better.
func (p *pipeline) send(query []byte, mayQueue bool) *call {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.responsiveLocked() || !mayQueue && (p.delayLocked() > maxHeadOfLine || time.Since(p.troubleAt) < retransmitAfter) {
		return nil
	}
	c := &call{path: p.path, id: dnswire.ID(query), sent: time.Now(), response: make(chan []byte, 1)}
	for p.indexLocked(c.id) >= 0 {
		c.id++
	}
	binary.BigEndian.PutUint16(query, c.id)
	if p.calls = append(p.calls, c); len(p.calls) == 1 {
		p.watchLocked()
	}
	p.path.countQuery()
	p.unsent <- query
	return c
}

func (c *call) wait(ctx context.Context) ([]byte, error) {
	select {
	case wire, ok := <-c.response:
		if !ok {
			return nil, errConnectionLost
		}
		return wire, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (p *pipeline) responsive() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.responsiveLocked()
}

func (p *pipeline) responsiveLocked() bool {
	return !p.retired && len(p.calls) < maxPipelined && len(p.unsent) < maxPipelined && p.delayLocked() < retransmitAfter
}

// delayLocked returns the age of the oldest unanswered query.
func (p *pipeline) delayLocked() time.Duration {
	if len(p.calls) == 0 {
		return 0
	}
	return time.Since(p.calls[0].sent)
}

func (p *pipeline) indexLocked(id uint16) int {
	return slices.IndexFunc(p.calls, func(c *call) bool { return c.id == id })
}

// watchLocked sets the timeout of the oldest query. That closes only a retired pipeline: while conntrack
// is full, a stalled one may recover but cannot be replaced.
func (p *pipeline) watchLocked() {
	var remaining time.Duration
	if p.stalled.Stop(); len(p.calls) > 0 {
		remaining = defaultTimeout - p.delayLocked()
		p.stalled.Reset(remaining)
	}
	if p.retired {
		_ = p.conn.SetReadDeadline(time.Now().Add(remaining)) // fails only if the connection is closed
	}
}

// retire closes the connection once its queries have been answered.
func (p *pipeline) retire() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.retired = true
	p.watchLocked()
}

func (p *pipeline) write() {
	var frames []byte
	for {
		select {
		case query := <-p.unsent:
			for frames = appendFrame(frames[:0], query); len(p.unsent) > 0; {
				frames = appendFrame(frames, <-p.unsent)
			}
			if _, err := p.conn.Write(frames); err != nil {
				_ = p.conn.Close()
			}
		case <-time.After(keepaliveInterval):
			p.send(probe.NewQuery(p.path.server.Zone), true)
		case <-p.closed:
			return
		}
	}
}

func (p *pipeline) read() {
	for in := bufio.NewReader(p.conn); ; {
		wire, err := readFrame(in)
		if err != nil || len(wire) < dnswire.HeaderLen || !p.deliver(wire) {
			break
		}
	}
	_ = p.conn.Close()
	close(p.closed)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.calls {
		close(c.response)
	}
	p.calls, p.retired = nil, true
}

// deliver reports whether a query was waiting for the response.
func (p *pipeline) deliver(wire []byte) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := p.indexLocked(dnswire.ID(wire))
	if i < 0 {
		return false
	}
	c := p.calls[i]
	p.calls = slices.Delete(p.calls, i, i+1)
	if time.Since(c.sent) > maxHeadOfLine || dnswire.Rcode(wire) == dnswire.RcodeServFail {
		p.troubleAt = time.Now()
	}
	p.watchLocked()
	c.response <- wire
	return true
}
