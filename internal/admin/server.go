package admin

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/sync/singleflight"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/admin/traffic"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

const (
	// httpTimeout bounds reading a request, writing a response, and idle time.
	httpTimeout = 10 * time.Second
	// listenRetry is the interval between attempts to bind a socket that is in use: by a
	// terminating dnsguard, or by NodeLocal DNSCache, which has the same metrics port.
	listenRetry = time.Second
	// flushTimeout is how long a shutdown waits for the query log's output.
	flushTimeout = time.Second
	// stallTimeout is how long a loop may make no progress. Each runs every 2 s. The longest step is
	// a shutdown, for which Kubernetes allows 30 s by default.
	stallTimeout = time.Minute
	// keptEndpoints bounds the names of current and removed endpoints. The DNS autoscaler runs
	// 625 replicas on 10,000 small nodes.
	keptEndpoints = 8192

	dnsPort = 53
)

// Options configure a [Server].
type Options struct {
	Version    string
	Release    string // the Helm release or manifest that the daemon belongs to, if any
	Log        *slog.Logger
	QueryLog   slog.Handler // receives the records of log.queries
	Conditions *finding.Conditions
	Shutdown   func() // starts a graceful shutdown of the daemon
}

// Server serves the daemon's HTTP endpoints. It is safe for concurrent use.
type Server struct {
	// Purges receives the guard's callbacks.
	Purges *PurgeLog

	opts      Options
	started   time.Time
	published atomic.Pointer[time.Time]
	state     atomic.Pointer[State]
	dnsPods   *lru.Cache[netip.AddrPort, endpoint] // current and removed

	traffic      *traffic.Recorder
	queries      queryLog
	records      *subscriber  // log.queries
	recordTicker *time.Ticker // stopped while that is none
	hour         atomic.Pointer[[]status.Minute]
	retries      retryWindow
	statusCalls  singleflight.Group

	kernelMu   sync.Mutex // serializes reads of the datapath's counters and events
	eventsLost uint64
}

// endpoint describes an endpoint of a guarded Service.
type endpoint struct {
	pod      string    // namespace/name, if known
	servedAt time.Time // for a removed endpoint, when it stopped serving
}

// NewServer returns a server that does not listen yet.
func NewServer(o Options) *Server {
	srv := &Server{Purges: &PurgeLog{log: o.Log}, opts: o, started: time.Now(), traffic: traffic.NewRecorder()}
	srv.dnsPods, _ = lru.New[netip.AddrPort, endpoint](keptEndpoints) // the size is positive
	srv.hour.Store(new([]status.Minute))
	srv.records, srv.recordTicker = newSubscriber(new(quota)), time.NewTicker(recordPoll)
	return srv
}

// Publish replaces the state that handlers report. It must be called every few seconds; see [Server.Live].
func (srv *Server) Publish(s *State) {
	srv.published.Store(new(time.Now()))
	old := srv.state.Swap(s)
	if old == nil || old.Config.Log.Queries != s.Config.Log.Queries {
		srv.subscribeRecords(s.Config.Log.Queries)
	}
	if old != nil && old.Cluster == s.Cluster && old.Search == s.Search {
		return
	}
	srv.traffic.SetCluster(s.trafficCluster())
	if old != nil {
		srv.noteEndpoints(old.Cluster.Guard) // they have served until now
	}
	srv.noteEndpoints(s.Cluster.Guard)
}

func (srv *Server) noteEndpoints(s *ctguard.Snapshot) {
	if s == nil {
		return
	}
	for _, service := range s.Services {
		for _, p := range service.Ports {
			for _, e := range p.Endpoints {
				known, _ := srv.dnsPods.Peek(e.Addr)
				if known.pod = e.Pod; e.Serving {
					known.servedAt = time.Now()
				}
				srv.dnsPods.Add(e.Addr, known)
			}
		}
	}
}

// endpointName returns namespace/name of the pod behind an endpoint of a guarded Service, or
// else the address. Removed endpoints are remembered, because flows may still point to them.
func (srv *Server) endpointName(addr netip.AddrPort) string {
	e, _ := srv.dnsPods.Get(addr)
	return cmp.Or(e.pod, addr.String())
}

// LogGuardState logs a change of the guard's state. A [State] must have been published.
func (srv *Server) LogGuardState(s ctguard.State) {
	state, message := srv.state.Load().guardState(s)
	srv.opts.Log.Info("guard", "state", state, "message", message)
}

// Start serves the configured HTTP port and control socket until stop is called. A state must
// have been published. A socket that cannot be bound raises a warning and is retried.
func (srv *Server) Start() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	cfg, metrics := srv.state.Load().Config, srv.metricsHandler()
	var running sync.WaitGroup
	if cfg.HTTP != "" {
		running.Go(func() {
			srv.servePort(ctx, srv.handler(metrics, false), func() (net.Listener, error) { return listenHTTP(ctx, cfg.HTTP) })
		})
	}
	if cfg.Control != "" {
		running.Go(func() {
			srv.serve(ctx, finding.ControlUnavailable, srv.handler(metrics, true), func() (net.Listener, error) { return listenControl(ctx, cfg.Control) })
		})
	}
	running.Go(func() { srv.trackTraffic(ctx) })
	written := make(chan struct{})
	go func() {
		defer close(written)
		srv.writeRecords(ctx)
	}()
	return func() {
		cancel()
		running.Wait()
		select {
		case <-written:
		case <-time.After(flushTimeout):
		}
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
