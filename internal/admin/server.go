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
	return &Server{o}
}

// Start serves a TCP address and the path of a control socket until stop is called. Either may be
// empty. A socket that cannot be bound raises a warning and is retried.
func (srv *Server) Start(address, control string) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	if address != "" {
		running.Go(func() {
			srv.servePort(ctx, srv.portRoutes(), func() (net.Listener, error) { return listenHTTP(ctx, address) })
		})
	}
	if control != "" {
		running.Go(func() {
			srv.serve(ctx, finding.ControlUnavailable, srv.controlRoutes(), func() (net.Listener, error) { return listenControl(ctx, control) })
		})
	}
	return func() {
		cancel()
		running.Wait()
	}
}

func (srv *Server) serve(ctx context.Context, unavailable finding.Kind, h http.Handler, listen func() (net.Listener, error)) {
	l, err := listen()
	for first := true; err != nil; first = false {
		// The holder of the node lock is expected to have the port too. At first the lock has not been tried.
		expected := unavailable == finding.HTTPUnavailable && (first || srv.opts.Conditions.Has(finding.NodeLocked))
		srv.opts.Conditions.SetIf(!expected, unavailable, "dnsguard cannot open a socket for operators: "+err.Error())
		if !ctxtime.Sleep(ctx, listenRetry) {
			return
		}
		l, err = listen()
	}
	srv.opts.Conditions.Set(unavailable, "")
	s := &http.Server{
		Handler: h, ReadTimeout: httpTimeout, IdleTimeout: httpTimeout, MaxHeaderBytes: 16 << 10,
		ErrorLog: slog.NewLogLogger(srv.opts.Log.Handler(), slog.LevelDebug), // any peer can cause these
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
