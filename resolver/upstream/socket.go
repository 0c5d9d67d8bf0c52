package upstream

import (
	"bytes"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

const (
	// socketLife is how long a UDP socket takes new queries. It bounds the time that a spoofer has
	// to find the port, and how long its flow stays with one endpoint. After 2 s, Linux would keep
	// the conntrack entry for 120 s instead of 30.
	socketLife = time.Second
	// maxDatagram is above the EDNS size that we normally advertise. A longer response fails to
	// parse and is fetched over TCP.
	maxDatagram = 1500
)

// socketPool holds the idle UDP sockets of a path. Reusing them saves a conntrack entry and four
// system calls per query.
type socketPool struct {
	mu   sync.Mutex
	idle []*socket
}

// socket is a connected UDP socket with at most one query at a time. Any datagram other than the
// expected response closes it, also while it is idle, so a spoofer gets one guess per port.
type socket struct {
	pool   *socketPool
	conn   net.Conn
	opened time.Time

	// Guarded by pool.mu.
	waiting *attempt // nil once a datagram has arrived
	retired bool     // the socket takes no more queries
}

// get returns a socket that delivers its next datagram to a. If reuse is false, it is a new one.
func (p *socketPool) get(a *attempt, reuse bool) (*socket, error) {
	p.mu.Lock()
	if last := len(p.idle) - 1; reuse && last >= 0 {
		defer p.mu.Unlock()
		s := p.idle[last]
		p.idle = slices.Delete(p.idle, last, last+1)
		s.waiting = a
		a.opened = s.opened
		return s, nil
	}
	p.mu.Unlock()

	a.opened = a.sent
	conn, err := a.path.dial(a.x.ctx)
	if err != nil {
		return nil, err
	}
	s := &socket{pool: p, conn: conn, opened: a.opened, waiting: a, retired: !reuse}
	if reuse {
		time.AfterFunc(socketLife, s.retire)
	}
	go s.read(make([]byte, max(maxDatagram, a.x.udpSize)))
	return s, nil
}

// read delivers datagrams until one is unexpected or the socket fails. The network may repeat the
// response to an earlier query, which does not count as an attempt to spoof the current one.
func (s *socket) read(buf []byte) {
	var answered [][]byte // the socket's earlier queries
	for {
		n, err := s.conn.Read(buf)
		wire := buf[:n]

		s.pool.mu.Lock()
		a := s.waiting
		duplicate := a != nil && !dnswire.IsResponseTo(wire, a.query) &&
			slices.ContainsFunc(answered, func(query []byte) bool { return dnswire.IsResponseTo(wire, query) })
		if a == nil || duplicate {
			s.retireLocked()
		} else {
			s.waiting = nil
		}
		s.pool.mu.Unlock()

		switch {
		case a == nil:
			return
		case !duplicate:
			answered = append(answered, a.query)
			a.receive(bytes.Clone(wire), err)
		}
	}
}

// release ends an attempt's use of s. It is kept only after a clean answer.
func (s *socket) release(clean bool) {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	s.waiting = nil
	if clean && !s.retired {
		s.pool.idle = append(s.pool.idle, s)
	} else {
		_ = s.conn.Close()
	}
}

// retire closes s as soon as it is idle.
func (s *socket) retire() {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	s.retireLocked()
}

func (s *socket) retireLocked() {
	s.retired = true
	if i := slices.Index(s.pool.idle, s); i >= 0 {
		s.pool.idle = slices.Delete(s.pool.idle, i, i+1)
		_ = s.conn.Close()
	}
}
