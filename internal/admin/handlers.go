package admin

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/pprof"
	"net/netip"
	"strings"
	"time"
)

// handler returns the routes of the HTTP port or, if private is set, those of the
// control socket, which is protected by its file permissions.
func (srv *Server) handler(metrics http.Handler, private bool) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", srv.healthz)
	mux.HandleFunc("GET /readyz", srv.readyz)
	mux.Handle("GET /metrics", metrics)
	restrict := loopbackOnly
	if private {
		restrict = func(h http.HandlerFunc) http.HandlerFunc { return h }
		mux.HandleFunc("GET /explain", srv.explain)
		mux.HandleFunc("POST /flush", srv.flush)
		mux.HandleFunc("GET /flows", srv.flows)
		mux.HandleFunc("GET /pods/{pod...}", srv.hasPod)
		mux.HandleFunc("GET /log", srv.streamLog)
		mux.HandleFunc("GET /top", func(w http.ResponseWriter, _ *http.Request) { writeJSON(w, srv.workloads()) })
		mux.HandleFunc("POST /shutdown", func(w http.ResponseWriter, _ *http.Request) {
			srv.opts.Log.Info("shutdown requested on the control socket")
			fmt.Fprintln(w, "shutting down")
			srv.opts.Shutdown()
		})
	}
	mux.HandleFunc("GET /statusz", restrict(srv.statusz))
	mux.HandleFunc("GET /debug/pprof/", restrict(pprof.Index))
	mux.HandleFunc("GET /debug/pprof/cmdline", restrict(pprof.Cmdline))
	mux.HandleFunc("GET /debug/pprof/profile", restrict(pprof.Profile))
	mux.HandleFunc("GET /debug/pprof/symbol", restrict(pprof.Symbol))
	mux.HandleFunc("GET /debug/pprof/trace", restrict(pprof.Trace))
	return mux
}

func loopbackOnly(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		peer, err := netip.ParseAddrPort(r.RemoteAddr)
		if err != nil || !peer.Addr().Unmap().IsLoopback() {
			http.Error(w, "only from loopback or over the control socket", http.StatusForbidden)
			return
		}
		h(w, r)
	}
}

func (srv *Server) healthz(w http.ResponseWriter, _ *http.Request) {
	if err := srv.Live(); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}

// Live detects deadlocks, so that kubelet restarts the daemon. It returns an error if a loop has
// stopped making progress, and blocks if a component's lock is never released.
func (srv *Server) Live() error {
	now := srv.state.Load()
	if d := time.Since(*srv.published.Load()); d > stallTimeout {
		return fmt.Errorf("the event loop has made no progress for %v", d.Round(time.Second))
	}
	if now.Interceptor != nil {
		if d := now.Interceptor.Stalled(); d > stallTimeout {
			return fmt.Errorf("the interceptor has made no progress for %v", d.Round(time.Second))
		}
	}
	if now.Guard != nil {
		now.Guard.Stats()
	}
	now.Health.State()
	now.Resolver.Stats()
	now.Cache.Stats()
	now.Forwarder.Stats()
	return nil
}

// readyz responds with 200, or with 503 and one reason per line. Warnings follow in
// both cases.
func (srv *Server) readyz(w http.ResponseWriter, _ *http.Request) {
	findings, ready := srv.opts.Conditions.Get()
	if ready {
		fmt.Fprintln(w, "ok")
	} else {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	for _, f := range findings {
		if !f.NotReady {
			fmt.Fprint(w, "warning: ")
		}
		fmt.Fprintln(w, f)
	}
}

// statusz responds with the status as JSON, HTML or text, depending on the Accept
// header.
func (srv *Server) statusz(w http.ResponseWriter, r *http.Request) {
	s := srv.status()
	switch accept := r.Header.Get("Accept"); {
	case strings.Contains(accept, "application/json"):
		writeJSON(w, s)
	case strings.Contains(accept, "text/html"):
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		_ = s.WriteHTML(w) // the client disconnected
	default:
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		s.WriteText(w)
	}
}

// hasPod responds with 200 if the pod is on this node, and with 404 if it is not.
func (srv *Server) hasPod(w http.ResponseWriter, r *http.Request) {
	now, pod := srv.state.Load(), r.PathValue("pod")
	if err := now.checkClient(pod); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
	} else if _, err := now.parseClient(pod); err != nil {
		http.NotFound(w, r)
	}
}

// writeJSON responds with v as indented JSON.
func writeJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	_ = e.Encode(v) // the client disconnected
}
