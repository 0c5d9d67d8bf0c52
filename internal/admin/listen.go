//go:build linux

package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Every pod can reach the HTTP port. These limits apply to peers outside the host's network
// namespace, and so never to kubelet's probes.
const (
	// maxRemoteConns bounds memory. A connection costs about 150 kB, plus remoteSendBuffer.
	maxRemoteConns   = 32
	remoteSendBuffer = 64 << 10
	// requestInterval bounds CPU. Rendering the metrics takes a few milliseconds. A scrape waits
	// for one turn of every other connection, which is 1.6 s at most.
	requestInterval = 50 * time.Millisecond
)

// connLimiter bounds remote connections and their requests without letting one peer starve the
// others. Connections take turns, and over the limit the peer that has the most loses its oldest.
type connLimiter struct {
	turns <-chan time.Time // each tick lets the longest-waiting connection proceed

	mu    sync.Mutex
	conns []remoteConn // oldest first
}

type remoteConn struct {
	*net.TCPConn
	cancel  context.CancelFunc // cancels the context of its requests
	evicted chan struct{}      // closed after cancel, so that a woken request sees the cancellation
}

// limitRemote installs a connLimiter in s.
func limitRemote(s *http.Server) {
	l := &connLimiter{turns: time.Tick(requestInterval)}
	s.ConnContext = l.admit
	s.ConnState = l.track
}

// admit registers a new connection, unless it comes from this host.
func (l *connLimiter) admit(ctx context.Context, c net.Conn) context.Context {
	if peerIP(c) == ipOf(c.LocalAddr()) {
		return ctx
	}
	ctx, cancel := context.WithCancel(ctx)
	added := remoteConn{TCPConn: c.(*net.TCPConn), cancel: cancel, evicted: make(chan struct{})}
	_ = added.SetWriteBuffer(remoteSendBuffer / 2) // the kernel doubles it

	l.mu.Lock()
	defer l.mu.Unlock()
	l.conns = append(l.conns, added)
	if len(l.conns) > maxRemoteConns {
		l.evict()
	}
	return ctx
}

// evict closes the oldest connection of the peer that has the most. l.mu must be held.
func (l *connLimiter) evict() {
	perPeer := map[netip.Addr]int{}
	most := 0
	for _, open := range l.conns {
		perPeer[peerIP(open)]++
		most = max(most, perPeer[peerIP(open)])
	}
	i := slices.IndexFunc(l.conns, func(open remoteConn) bool { return perPeer[peerIP(open)] == most })

	_ = l.conns[i].Close()
	l.conns[i].cancel()
	close(l.conns[i].evicted)
	l.conns = slices.Delete(l.conns, i, i+1)
}

// track waits for a turn when a request has been read, even a malformed one. It waits again after
// the response, because a pipelined request does not pass through StateActive.
func (l *connLimiter) track(c net.Conn, state http.ConnState) {
	l.mu.Lock()
	i := slices.IndexFunc(l.conns, func(open remoteConn) bool { return open.TCPConn == c })
	if i < 0 || state == http.StateNew {
		l.mu.Unlock()
		return
	}
	conn := l.conns[i]
	if state == http.StateClosed {
		conn.cancel()
		l.conns = slices.Delete(l.conns, i, i+1)
		l.mu.Unlock()
		return
	}
	l.mu.Unlock()

	select {
	case <-l.turns:
	case <-conn.evicted:
	}
}

func peerIP(c net.Conn) netip.Addr { return ipOf(c.RemoteAddr()) }

func ipOf(a net.Addr) netip.Addr { return a.(*net.TCPAddr).AddrPort().Addr().Unmap() }

func listenHTTP(ctx context.Context, addr string) (net.Listener, error) {
	config := net.ListenConfig{Control: setUserTimeout}
	config.SetMultipathTCP(false) // MPTCP sockets lack TCP_USER_TIMEOUT
	l, err := config.Listen(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("%w; choose another address with http (--http=ADDRESS:PORT, empty for none)", err)
	}
	return l, nil
}

// setUserTimeout limits how long the kernel keeps an unread response. By default it does so for
// minutes after the connection was closed.
func setUserTimeout(_, _ string, c syscall.RawConn) error {
	var sockoptErr error
	err := c.Control(func(fd uintptr) {
		timeout := int(httpTimeout.Milliseconds())
		sockoptErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, timeout)
	})
	return errors.Join(err, sockoptErr)
}

// listenControl opens the control socket, replacing one left behind by a dead process.
func listenControl(ctx context.Context, path string) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil { // the socket itself is private
		return nil, fmt.Errorf("%w; choose another path with control (--control=PATH, for all commands)", err)
	}
	if fi, err := os.Lstat(path); err == nil {
		if fi.Mode()&fs.ModeSocket == 0 {
			return nil, fmt.Errorf("%s exists and is not a socket", path)
		}
		if c, err := new(net.Dialer).DialContext(ctx, "unix", path); err == nil {
			_ = c.Close()
			return nil, fmt.Errorf("%s is in use by another process", path)
		}
		if err := os.Remove(path); err != nil {
			return nil, err
		}
	}

	l, err := new(net.ListenConfig).Listen(ctx, "unix", path)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// serialized runs one request at a time, which bounds CPU and memory. It renders into a buffer,
// so that a peer that stops reading blocks no other.
func serialized(handler http.Handler) http.Handler {
	turn := make(chan struct{}, 1)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// An evicted connection's request must not be served. The select below would choose at
		// random if the turn is free as well.
		if r.Context().Err() != nil {
			return
		}
		select {
		case turn <- struct{}{}:
		case <-r.Context().Done():
			return
		}

		buffered := &bufferedResponse{ResponseWriter: w}
		func() {
			defer func() { <-turn }()
			handler.ServeHTTP(buffered, r)
		}()
		_, _ = buffered.body.WriteTo(w) // fails only if the client disconnected
	})
}

type bufferedResponse struct {
	http.ResponseWriter
	body bytes.Buffer
}

func (b *bufferedResponse) Write(p []byte) (int, error) { return b.body.Write(p) }
