//go:build linux

package admin

import (
	"context"
	"fmt"
	"net/http"

	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

// ReleaseHeader names the release that a request is meant for. The daemons of all releases share
// the node's network, so kubelet's probes of any of them reach the one that has the port.
const ReleaseHeader = "Dnsguard-Release"

// servePort serves the HTTP port until ctx ends. The port and the node lock are acquired
// separately, so each of two daemons can get one. Then the one without the lock gives up the port,
// or the other would be neither probed nor scraped.
func (srv *Server) servePort(ctx context.Context, h http.Handler, listen listenFunc) {
	for {
		serving, yield := context.WithCancel(ctx)
		srv.serve(serving, finding.HTTPUnavailable, srv.ownRelease(h, yield), listen)
		yield()

		// Wait longer than the other daemon, so that it gets the port.
		if !ctxtime.Sleep(ctx, 2*listenRetry) {
			return
		}
	}
}

// ownRelease passes requests to h, except those for another release. That release's daemon is
// waiting for this one, so it is live but not ready. If this daemon is the one that waits, yield is
// called.
func (srv *Server) ownRelease(h http.Handler, yield func()) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		release := r.Header.Get(ReleaseHeader)
		if release == "" || release == srv.opts.Release {
			h.ServeHTTP(w, r)
			return
		}

		if srv.opts.Conditions.Has(finding.NodeLocked) {
			yield()
		}
		if r.URL.Path == "/healthz" {
			fmt.Fprintln(w, "ok")
			return
		}
		why := finding.NodeLocked.Newf("release %q is running on this node: "+
			"unless it is terminating, two releases select this node; %s", srv.opts.Release, finding.OverlapRemedy)
		http.Error(w, why.String(), http.StatusServiceUnavailable)
	})
}
