//go:build linux && system

package node

import (
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestHTTPAccess checks which endpoints of the HTTP port a pod and the node's loopback can use.
func TestHTTPAccess(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	defer n.start("a", `http: ":9453"`).stop()
	status := func(from *testbed.Namespace, to netip.Addr, route string) int {
		method, path, _ := strings.Cut(route, " ")
		req, err := http.NewRequestWithContext(t.Context(), method, "http://"+to.String()+":9453"+path, http.NoBody)
		must(t, err)
		req.Host, req.Header["X-Forwarded-For"] = "localhost", []string{"127.0.0.1"} // neither may be trusted
		resp, err := (&http.Transport{DialContext: from.Dial, DisableKeepAlives: true}).RoundTrip(req)
		must(t, err)
		must(t, resp.Body.Close())
		return resp.StatusCode
	}
	for _, tt := range []struct {
		pod, loopback int
		routes        []string
	}{
		{http.StatusOK, http.StatusOK, []string{"GET /healthz", "GET /readyz", "GET /metrics"}},
		{http.StatusForbidden, http.StatusOK, []string{
			"GET /statusz", "GET /debug/pprof/", "GET /debug/pprof/heap", "GET /debug/pprof/cmdline",
			"GET /debug/pprof/symbol", "GET /debug/pprof/profile?seconds=1", "GET /debug/pprof/trace?seconds=0.01",
		}},
		{http.StatusNotFound, http.StatusNotFound, []string{
			"GET /explain", "GET /flows", "GET /log", "GET /top", "GET /pods/default/client", "POST /flush", "POST /shutdown",
		}},
	} {
		for _, route := range tt.routes {
			if got := status(n.pod.Namespace, n.Node.IP4, route); got != tt.pod {
				t.Errorf("%s from a pod: status %d, want %d", route, got, tt.pod)
			}
			if got := status(n.Node.Namespace, loopback53.Addr(), route); got != tt.loopback {
				t.Errorf("%s from loopback: status %d, want %d", route, got, tt.loopback)
			}
		}
	}
}
