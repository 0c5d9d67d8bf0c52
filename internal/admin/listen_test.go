//go:build linux

package admin

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/internal/finding"
)

// The warning names the socket once, and gives the remedy.
func TestControlSocketUnavailable(t *testing.T) {
	file := filepath.Join(hostenv.SocketDir(t), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, end := context.WithCancel(t.Context())
	end()
	srv := newTestServer()
	srv.serve(ctx, finding.ControlUnavailable, http.NotFoundHandler(), func() (net.Listener, error) { return listenControl(ctx, filepath.Join(file, "control.sock")) })
	warnings, ready := srv.opts.Conditions.Get()
	if !ready || len(warnings) != 1 || !warnings[0].Is(finding.ControlUnavailable) || !strings.HasPrefix(warnings[0].Detail(), "mkdir ") || !strings.Contains(warnings[0].Text, "--control=PATH") {
		t.Errorf("warnings %q", warnings)
	}
}

// A running process keeps its socket; that of a dead one is replaced.
func TestControlSocketInUse(t *testing.T) {
	path := filepath.Join(hostenv.SocketDir(t), "run", "control.sock")
	first, err := listenControl(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := listenControl(t.Context(), path); err == nil {
		t.Error("replaced the socket of a running process")
	}
	first.(*net.UnixListener).SetUnlinkOnClose(false)
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	again, err := listenControl(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	if fi, err := os.Stat(path); err != nil || fi.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, %v", fi.Mode(), err)
	}
	_ = again.Close()
	file := filepath.Join(hostenv.SocketDir(t), "plain")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := listenControl(t.Context(), file); err == nil {
		t.Error("replaced a file that is not a socket")
	}
}

func newTestServer() *Server {
	log := slog.New(slog.DiscardHandler)
	return NewServer(Options{Log: log, Conditions: finding.NewConditions(log)})
}

// A peer that opens idle connections must evict only its own: neither a scraper's kept-alive
// connection nor a new one.
func TestIdleConnectionsDoNotBlockScrapes(t *testing.T) {
	l, err := listenHTTP(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go newTestServer().serve(t.Context(), finding.HTTPUnavailable, http.NotFoundHandler(), func() (net.Listener, error) { return l, nil })
	dial := func(from string) net.Conn {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
		c, err := d.DialContext(t.Context(), "tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	request := func(conns ...net.Conn) {
		for _, c := range conns {
			fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: dnsguard\r\n\r\n")
		}
	}
	served := func(c net.Conn) bool {
		_, err := c.Read(make([]byte, 1))
		return err == nil
	}
	scraper := dial("127.0.0.2")
	idle := make([]net.Conn, 3*maxRemoteConns)
	for i := range idle {
		idle[i] = dial("127.0.0.3")
	}
	newScraper := dial("127.0.0.4")
	request(newScraper)
	if !served(newScraper) {
		t.Error("a new scraper was not served")
	}
	// One after another, the requests would use up much of httpTimeout.
	request(scraper)
	request(idle...)
	if !served(scraper) {
		t.Error("a connected scraper was evicted")
	}
	if open := slices.DeleteFunc(idle, func(c net.Conn) bool { return !served(c) }); len(open) != maxRemoteConns-2 {
		t.Errorf("the idle peer kept %d connections, want %d", len(open), maxRemoteConns-2)
	}
}

// However a peer sends its requests, they are served at a limited rate. A scraper and kubelet are
// served meanwhile.
func TestRequestFlood(t *testing.T) {
	const request = "GET / HTTP/1.1\r\nHost: dnsguard\r\n\r\n"
	const last = "GET / HTTP/1.0\r\n\r\n"
	for name, tt := range map[string]struct {
		conns int
		sends string
	}{
		"new connections": {4, last},
		"pipelined":       {4, strings.Repeat(request, 100) + last},
		"malformed":       {4, "?\r\n\r\n"},
		"evicted":         {2 * maxRemoteConns, last},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, err := listenHTTP(t.Context(), "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			var served atomic.Int64
			ctx, stop := context.WithCancel(t.Context())
			start, h := time.Now(), serialized(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { served.Add(1) }))
			go newTestServer().serve(ctx, finding.HTTPUnavailable, h, func() (net.Listener, error) { return l, nil })
			exchange := func(from, text string) string {
				c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).DialContext(ctx, "tcp", l.Addr().String())
				if err != nil {
					return err.Error()
				}
				defer c.Close()
				_ = c.SetDeadline(time.Now().Add(httpTimeout))
				fmt.Fprint(c, text)
				response, _ := io.ReadAll(c)
				return string(response)
			}
			var flood sync.WaitGroup
			for range tt.conns {
				flood.Go(func() {
					for range 20 {
						served.Add(int64(strings.Count(exchange("127.0.0.3", tt.sends), "HTTP/1.1 400")))
					}
				})
			}
			time.Sleep(4 * requestInterval)
			for _, from := range []string{"127.0.0.2", "127.0.0.1"} {
				if got := exchange(from, last); !strings.Contains(got, "200 OK") {
					t.Errorf("%s got %q", from, got)
				}
			}
			if got, limit := served.Load(), int64(time.Since(start)/requestInterval)+1; got > limit {
				t.Errorf("%d requests were served, want at most %d", got, limit)
			}
			stop()
			flood.Wait()
		})
	}
}

// stalledWriter is a peer that does not read until done is closed.
type stalledWriter struct {
	http.ResponseWriter
	done <-chan struct{}
}

func (w stalledWriter) Write([]byte) (int, error) {
	<-w.done
	return 0, net.ErrClosed
}

func TestStalledReadersDoNotBlockScrapes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, req := serialized(http.NotFoundHandler()), httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil)
		for range maxRemoteConns {
			go h.ServeHTTP(stalledWriter{httptest.NewRecorder(), t.Context().Done()}, req)
		}
		synctest.Wait()
		w := httptest.NewRecorder()
		if h.ServeHTTP(w, req); w.Body.Len() == 0 { // synctest fails the test if this blocks
			t.Error("empty response")
		}
	})
}
