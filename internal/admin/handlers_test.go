package admin

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/kube"
)

func TestHealthzWithStalledInterceptor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newTestServer()
		neverRuns := intercept.New(intercept.Config{Conditions: srv.opts.Conditions})
		time.Sleep(2 * stallTimeout)
		srv.Publish(&State{Config: new(config.Config), Cluster: new(kube.State), Interceptor: neverRuns})
		w := httptest.NewRecorder()
		srv.healthz(w, nil)
		if w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), "interceptor") {
			t.Errorf("got %d %q, want 503 because of the interceptor", w.Code, w.Body)
		}
	})
}
