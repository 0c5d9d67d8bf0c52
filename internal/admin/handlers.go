package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/pprof"
	"net/netip"
	"strings"
	"time"

	"github.com/dnsguard/dnsguard/resolver"
)

// explainTimeout bounds /explain, which may walk a long search list against an unresponsive upstream.
const explainTimeout = 30 * time.Second

// handler serves the pages. With private, all of them are served to everyone who can connect:
// on the control socket file permissions decide who that is. Without, /statusz and profiling
// only to loopback: on a host network the port is everybody's.
func (srv *Server) handler(metrics http.Handler, private bool) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", srv.healthz)
	mux.HandleFunc("GET /readyz", srv.readyz)
	mux.Handle("GET /metrics", metrics)
	restrict := loopbackOnly
	if private {
		restrict = func(h http.HandlerFunc) http.HandlerFunc { return h }
		mux.HandleFunc("GET /explain", srv.explain)
		mux.HandleFunc("GET /flows", srv.flowsPage)
		mux.HandleFunc("GET /log", srv.logPage)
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

// healthz takes the locks that every query takes in resolver, cache and upstreams. If one is never
// given back, it does not answer, and kubelet starts the process anew. The tap looks after itself.
func (srv *Server) healthz(w http.ResponseWriter, _ *http.Request) {
	now := srv.state.Load()
	now.Resolver.Stats()
	now.Cache.Stats()
	now.Forwarder.Stats()
	fmt.Fprintln(w, "ok")
}

// readyz answers 200 with the warnings, or 503 with the reasons, one a line.
func (srv *Server) readyz(w http.ResponseWriter, _ *http.Request) {
	reasons, warnings := srv.opts.Conditions.Get()
	if len(reasons) > 0 {
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprintln(w, strings.Join(reasons, "\n"))
	} else {
		fmt.Fprintln(w, "ok")
	}
	for _, text := range warnings {
		fmt.Fprintln(w, "warning:", text)
	}
}

// statusz answers with the status as JSON, as a page for browsers, or as text.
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

// flowsPage answers with the node's DNS flows, see [Flow].
func (srv *Server) flowsPage(w http.ResponseWriter, r *http.Request) {
	flows, err := srv.flows(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	writeJSON(w, flows)
}

// explain answers with a [resolver.Explanation] of a look-up: name, type, and the client's
// address or its namespace.
func (srv *Server) explain(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	if q.Get("client") != "" && q.Get("namespace") != "" {
		http.Error(w, "client and namespace exclude each other: a client's namespace is known by its address", http.StatusBadRequest)
		return
	}
	client, err := srv.state.Load().parseClient(q.Get("client"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if waiting := srv.state.Load().NoUpstream; waiting != nil {
		// A failure to ask would be remembered.
		http.Error(w, "nobody can be asked yet: "+waiting.Error(), http.StatusServiceUnavailable)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), explainTimeout)
	defer cancel()
	x, err := srv.state.Load().Resolver.Explain(ctx, q.Get("name"), q.Get("type"), client, q.Get("namespace"))
	var question *resolver.QuestionError
	switch {
	case errors.As(err, &question):
		http.Error(w, err.Error(), http.StatusBadRequest)
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	default:
		writeJSON(w, x)
	}
}

// writeJSON answers with v.
func writeJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	_ = e.Encode(v) // the client disconnected
}
