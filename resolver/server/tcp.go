package server

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver"
)

const (
	// idleTimeout is how long a client may take to send a complete query or to read a response.
	// RFC 7766 section 6.2.3 recommends seconds; CoreDNS also uses 10.
	idleTimeout = 10 * time.Second
	// maxQueryLen is far above any real query. A longer frame closes the connection.
	maxQueryLen = 4096
	// maxPipelined is how many queries of a connection may be pending before reading pauses.
	maxPipelined = 64
	// Each connection may hold connBacklog bytes of unwritten responses. One that needs more is
	// closed if all connections together hold more than sharedBacklog.
	connBacklog   = dnswire.MaxMsgLen
	sharedBacklog = 4 << 20
	// The kernel can complete a whole burst of handshakes before OnCapacity stops steering. Up to
	// maxQueued connections beyond the limits therefore wait, unread, at about 16 KiB each.
	maxQueued    = 512
	queueTimeout = 2 * time.Second
	// acceptPause is the delay after a failed accept, typically for lack of file descriptors.
	acceptPause = 100 * time.Millisecond
)

// conn is a client's TCP connection.
type conn struct {
	server  *Server
	socket  net.Conn
	peer    netip.AddrPort
	client  netip.Addr    // set once, under Server.mu
	slots   chan struct{} // one element per query being resolved or written
	backlog atomic.Int64
	closed  atomic.Bool
	writing chan struct{} // held during a write

	activated chan struct{} // closed once it counts against the limits
}

func (s *Server) accept(l *net.TCPListener) {
	defer func() { _ = l.Close() }()
	for {
		socket, err := l.AcceptTCP()
		switch {
		case err == nil:
			peer := socket.RemoteAddr().(*net.TCPAddr).AddrPort()
			s.startConn(socket, netip.AddrPortFrom(peer.Addr().Unmap(), peer.Port()))
		case errors.Is(err, net.ErrClosed), errors.Is(err, os.ErrDeadlineExceeded):
			return
		default:
			time.Sleep(acceptPause)
		}
	}
}

// startConn serves a connection if the limits and Config.Admit allow it. Admit may block, so it
// runs on the connection's goroutine.
func (s *Server) startConn(socket net.Conn, peer netip.AddrPort) {
	c := &conn{
		server: s, socket: socket, peer: peer,
		slots: make(chan struct{}, maxPipelined), writing: make(chan struct{}, 1), activated: make(chan struct{}),
	}
	s.account(netip.Addr{}, func() {
		if len(s.conns) >= s.limits.Conns+maxQueued {
			s.rejectedTotal.Add(1)
			c.close()
			return
		}
		s.conns[c] = struct{}{}
		s.running.Go(func() {
			defer s.release(c)
			if client, access := s.config.Admit(peer, resolver.TCP); access != Deny && s.charge(c, client) {
				c.serve()
			}
		})
	})
}

// charge counts a connection against the limits, waiting up to queueTimeout for it to fit.
func (s *Server) charge(c *conn, client netip.Addr) bool {
	timeout := queueTimeout
	s.account(client, func() {
		c.client = client
		s.perClient[client]++
		switch {
		case s.activate(c):
		case len(s.queue) < maxQueued:
			s.queue = append(s.queue, c)
		default:
			timeout = 0
		}
	})
	select {
	case <-c.activated:
		return true
	case <-time.After(timeout):
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.activePerClient[client] >= s.limits.ConnsPerClient {
		s.rejectedClient.Add(1)
	} else {
		s.rejectedTotal.Add(1)
	}
	return false
}

// activate lets c be served if the limits allow it. It requires s.mu.
func (s *Server) activate(c *conn) bool {
	if s.active >= s.limits.Conns || s.activePerClient[c.client] >= s.limits.ConnsPerClient {
		return false
	}
	s.active++
	s.activePerClient[c.client]++
	close(c.activated)
	return true
}

// release closes c and passes its place on to the oldest queued connection that fits.
func (s *Server) release(c *conn) {
	s.account(c.client, func() {
		delete(s.conns, c)
		select {
		case <-c.activated:
			s.active--
			s.activePerClient[c.client]--
		default:
		}
		if s.perClient[c.client]--; s.perClient[c.client] <= 0 {
			delete(s.perClient, c.client)
			delete(s.activePerClient, c.client)
		}
		s.queue = slices.DeleteFunc(s.queue, func(queued *conn) bool { return queued == c || s.activate(queued) })
	})
	c.close()
}

func (c *conn) close() {
	c.closed.Store(true)
	_ = c.socket.Close()
}

// serve reads queries until the client stops sending, then waits for the pending responses.
func (c *conn) serve() {
	req := resolver.Request{
		Client: c.client, Transport: resolver.TCP, Keepalive: idleTimeout,
		Defer: func() resolver.Responder { return c },
	}
	in := bufio.NewReaderSize(c.socket, 1024)
	buf := make([]byte, 0, dnswire.MinUDPSize)
	for c.next(in, &req) {
		res := c.server.resolver.Resolve(&req, buf)
		if res.Action == resolver.Reply {
			c.write(res.Msg)
		}
		if res.Action != resolver.Pending {
			<-c.slots
		}
	}
	for range maxPipelined - 1 { // the last call to next took one
		c.slots <- struct{}{}
	}
}

// next takes a slot, reads a query into req and reports whether to resolve it.
func (c *conn) next(in io.Reader, req *resolver.Request) bool {
	c.slots <- struct{}{}
	_ = c.socket.SetReadDeadline(time.Now().Add(idleTimeout))
	if until := c.server.drainUntil.Load(); until != nil { // checked second, or Shutdown could be missed
		_ = c.socket.SetReadDeadline(*until)
	}
	var err error
	if req.Msg, err = readFrame(in, req.Msg); err != nil {
		return false
	}
	client, access := c.server.config.Admit(c.peer, resolver.TCP)
	if access == Deny || client != c.client {
		c.close()
	}
	req.CacheOnly = access == CacheOnly
	return !c.closed.Load()
}

// Respond implements resolver.Responder. The write may block, so it gets its own goroutine.
func (c *conn) Respond(res resolver.Result) bool {
	size := int64(len(res.Msg))
	if own, all := c.backlog.Add(size), c.server.backlog.Add(size); own > connBacklog && all > sharedBacklog {
		c.close()
	}
	done := func() {
		c.backlog.Add(-size)
		c.server.backlog.Add(-size)
		<-c.slots
	}
	if c.closed.Load() {
		c.server.sendErrors.Add(1)
		done()
		return false
	}
	msg := bytes.Clone(res.Msg)
	go func() {
		defer done()
		c.write(msg)
	}()
	return true
}

func (c *conn) write(msg []byte) {
	c.writing <- struct{}{}
	defer func() { <-c.writing }()
	frame := net.Buffers{binary.BigEndian.AppendUint16(nil, uint16(len(msg))), msg} //nolint:gosec // at most MaxMsgLen
	_ = c.socket.SetWriteDeadline(time.Now().Add(idleTimeout))
	if _, err := frame.WriteTo(c.socket); err != nil {
		c.server.sendErrors.Add(1)
		c.close()
	}
}

var errFrame = errors.New("invalid length for a DNS query")

// readFrame reads one length-prefixed message (RFC 1035 section 4.2.2) into buf.
func readFrame(in io.Reader, buf []byte) ([]byte, error) {
	var length [2]byte
	if _, err := io.ReadFull(in, length[:]); err != nil {
		return buf, err
	}
	n := int(binary.BigEndian.Uint16(length[:]))
	if n < dnswire.HeaderLen || n > maxQueryLen {
		return buf, errFrame
	}
	buf = append(buf[:0], make([]byte, n)...)
	_, err := io.ReadFull(in, buf)
	return buf, err
}
