//go:build linux

package admin

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/internal/admin/inspect"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

const (
	// httpTimeout bounds reading a request, writing a response, and idle time.
	httpTimeout = 10 * time.Second
	// listenRetry is the interval between attempts to bind a socket that is in use: by a
	// terminating dnsguard, or by NodeLocal DNSCache, which has the same metrics port.
	listenRetry = time.Second
	// maxHeaderBytes bounds the memory of a request. The default of net/http is 1 MiB.
	maxHeaderBytes = 16 << 10
)

// Options configure a [Server].
type Options struct {
	Release    string // the Helm release or manifest that the daemon belongs to, if any
	Log        *slog.Logger
	Conditions *finding.Conditions
	Inspector  *inspect.Inspector
	Metrics    http.Handler
	Shutdown   func() // starts a graceful shutdown of the daemon
}

// Server serves the daemon's HTTP endpoints.
type Server struct{ opts Options }

// NewServer returns a server that does not listen yet.
func NewServer(o Options) *Server {
	o.Metrics = serialized(o.Metrics)
	return &Server{opts: o}
}

// Start serves a TCP address and the path of a control socket until stop is called. Either may be
// empty. A socket that cannot be bound raises a warning and is retried.
func (srv *Server) Start(address, socket string) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	if address != "" {
		listen := func() (net.Listener, error) { return listenHTTP(ctx, address) }
		running.Go(func() { srv.servePort(ctx, srv.portRoutes(), listen) })
	}
	if socket != "" {
		listen := func() (net.Listener, error) { return listenControl(ctx, socket) }
		running.Go(func() { srv.serve(ctx, finding.ControlUnavailable, srv.controlRoutes(), listen) })
	}
	return func() {
		cancel()
		running.Wait()
	}
}

// A listenFunc makes one attempt to bind a socket.
type listenFunc func() (net.Listener, error)

// serve serves h until ctx ends. For as long as listen fails, it reports the condition unavailable.
func (srv *Server) serve(ctx context.Context, unavailable finding.Kind, h http.Handler, listen listenFunc) {
	l, err := listen()
	for first := true; err != nil; first = false {
		// A busy port is no fault while another daemon holds the node lock. On the first attempt it
		// is not known yet whether one does.
		expected := unavailable == finding.HTTPUnavailable && (first || srv.opts.Conditions.Has(finding.NodeLocked))
		srv.opts.Conditions.SetIf(!expected, unavailable, "dnsguard cannot open a socket for operators: "+err.Error())
		if !ctxtime.Sleep(ctx, listenRetry) {
			return
		}
		l, err = listen()
	}
	srv.opts.Conditions.Set(unavailable, "")

	s := &http.Server{
		Handler:        h,
		ReadTimeout:    httpTimeout,
		IdleTimeout:    httpTimeout,
		MaxHeaderBytes: maxHeaderBytes,
		ErrorLog:       slog.NewLogLogger(srv.opts.Log.Handler(), slog.LevelDebug), // any peer can cause these
	}
	if l.Addr().Network() == "tcp" { // the control socket is trusted, and has long-running requests
		s.WriteTimeout = httpTimeout
		limitRemote(s)
	}
	stop := context.AfterFunc(ctx, func() { _ = s.Close() })
	defer stop()
	if err := s.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		srv.opts.Log.Error("HTTP server failed", "address", l.Addr().String(), "error", err)
	}
}
