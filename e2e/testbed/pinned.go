//go:build linux

package testbed

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"

	"github.com/miekg/dns"
)

// PinnedSocket is one UDP socket or TCP connection that is shared by queries in flight.
// It is safe for concurrent use.
type PinnedSocket struct {
	conn   net.Conn
	stream bool
	broken chan struct{} // closed when readLoop ends

	mu      sync.Mutex
	waiting map[[2]byte]chan result // by message id
}

type result struct {
	reply []byte
	err   error
}

// NewPinnedSocket takes ownership of conn. The caller must close the socket.
func NewPinnedSocket(conn net.Conn) *PinnedSocket {
	_, stream := conn.(*net.TCPConn)
	p := &PinnedSocket{
		conn:    conn,
		stream:  stream,
		broken:  make(chan struct{}),
		waiting: make(map[[2]byte]chan result),
	}
	go p.readLoop()
	return p
}

// Exchange sends a packed query and waits for the answer with its id. Errors are those of
// the function [Exchange], or ErrBroken.
func (p *PinnedSocket) Exchange(ctx context.Context, query []byte) ([]byte, error) {
	id := [2]byte(query)
	answer := make(chan result, 1)
	p.mu.Lock()
	p.waiting[id] = answer
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.waiting, id)
	}()
	if p.stream {
		query = Frame(query)
	}
	if _, err := p.conn.Write(query); err != nil {
		if p.stream {
			return nil, ErrBroken
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			p.deliverToAll(result{err: err}) // this write has consumed the ICMP error for an earlier query
		}
		return nil, classify(err)
	}
	select {
	case r := <-answer:
		return r.reply, classify(r.err)
	case <-p.broken:
		return nil, ErrBroken
	case <-ctx.Done():
		return nil, classify(ctx.Err())
	}
}

// readLoop dispatches responses by ID until the socket is closed.
func (p *PinnedSocket) readLoop() {
	defer close(p.broken)
	buf := make([]byte, dns.MaxMsgSize)
	for {
		n, err := readMessage(p.conn, p.stream, buf)
		switch {
		case err == nil && n >= 2:
			p.deliver([2]byte(buf), result{reply: append([]byte(nil), buf[:n]...)})
		case errors.Is(err, syscall.ECONNREFUSED):
			// An ICMP error does not identify a query, so all pending ones fail. The socket
			// stays open, as Envoy's does.
			p.deliverToAll(result{err: err})
		case err != nil:
			return
		}
	}
}

func (p *PinnedSocket) deliver(id [2]byte, r result) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if answer, ok := p.waiting[id]; ok {
		delete(p.waiting, id)
		answer <- r
	}
}

func (p *PinnedSocket) deliverToAll(r result) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, answer := range p.waiting {
		delete(p.waiting, id)
		answer <- r
	}
}

// Close closes the socket. Queries in flight fail with ErrBroken.
func (p *PinnedSocket) Close() error {
	err := p.conn.Close()
	<-p.broken
	return err
}
