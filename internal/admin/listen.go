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
)

// maxRemoteConns limits connections to the HTTP port from outside the host's network
// namespace. Every pod can reach the port, and a connection costs about 150 kB.
const maxRemoteConns = 32

// connLimiter bounds remote connections without letting one peer starve the others: over
// the limit it closes the oldest connection of the peer that has the most.
type connLimiter struct {
	mu    sync.Mutex
	conns []net.Conn // oldest first
}

// track is an [http.Server.ConnState] hook.
func (l *connLimiter) track(c net.Conn, state http.ConnState) {
	if peerIP(c) == ipOf(c.LocalAddr()) {
		return // kubelet's probes must never be evicted
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if state == http.StateClosed {
		l.conns = slices.DeleteFunc(l.conns, func(open net.Conn) bool { return open == c })
	}
	if state != http.StateNew {
		return
	}
	if l.conns = append(l.conns, c); len(l.conns) <= maxRemoteConns {
		return
	}
	perPeer, most := map[netip.Addr]int{}, 0
	for _, open := range l.conns {
		perPeer[peerIP(open)]++
		most = max(most, perPeer[peerIP(open)])
	}
	i := slices.IndexFunc(l.conns, func(open net.Conn) bool { return perPeer[peerIP(open)] == most })
	_ = l.conns[i].Close()
	l.conns = slices.Delete(l.conns, i, i+1)
}

func peerIP(c net.Conn) netip.Addr { return ipOf(c.RemoteAddr()) }

func ipOf(a net.Addr) netip.Addr { return a.(*net.TCPAddr).AddrPort().Addr().Unmap() }

func listenHTTP(ctx context.Context, addr string) (net.Listener, error) {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("%w; choose another address with http (--http=ADDRESS:PORT, empty for none)", err)
	}
	return l, nil
}

// listenControl opens the control socket, replacing one left behind by a dead process.
func listenControl(ctx context.Context, path string) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil { //nolint:gosec // the socket itself is private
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
		_, _ = buffered.body.WriteTo(w) // the client disconnected
	})
}

type bufferedResponse struct {
	http.ResponseWriter
	body bytes.Buffer
}

func (b *bufferedResponse) Write(p []byte) (int, error) { return b.body.Write(p) }
