//go:build linux

package admin

import (
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/internal/admin/inspect"
	"github.com/dnsguard/dnsguard/internal/admin/inspect/inspecttest"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/kube"
)

func serverOf(n *inspecttest.Node) *Server {
	return NewServer(Options{
		Release:    "main",
		Log:        slog.New(slog.DiscardHandler),
		Conditions: n.Conditions,
		Inspector:  n.Inspector,
		Metrics:    http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "metrics") }),
		Shutdown:   func() { n.Conditions.Set(finding.ShuttingDown, "draining") },
	})
}

// request serves "METHOD PATH" from a peer's address.
func request(t *testing.T, h http.Handler, line, peer string, header http.Header) *httptest.ResponseRecorder {
	method, path, _ := strings.Cut(line, " ")
	r := httptest.NewRequestWithContext(t.Context(), method, path, nil)
	r.RemoteAddr = peer
	r.Header = header
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

// Every pod can reach the HTTP port, so it must neither reveal query names nor accept commands.
func TestPortRoutes(t *testing.T) {
	h := serverOf(inspecttest.New(t)).portRoutes()
	for line, want := range map[string]struct{ remote, loopback int }{
		"GET /healthz": {200, 200}, "GET /readyz": {200, 200}, "GET /metrics": {200, 200},
		"GET /statusz": {403, 200}, "GET /debug/pprof/": {403, 200}, "GET /debug/pprof/cmdline": {403, 200},
		"GET /top": {404, 404}, "GET /log": {404, 404}, "GET /flows": {404, 404}, "GET /explain": {404, 404},
		"GET /pods/" + inspecttest.Client: {404, 404}, "POST /flush": {404, 404}, "POST /shutdown": {404, 404},
	} {
		remote, loopback := request(t, h, line, "10.244.0.7:4000", nil).Code, request(t, h, line, "[::1]:4000", nil).Code
		if remote != want.remote || loopback != want.loopback {
			t.Errorf("%s: a pod gets %d and loopback %d, want %+v", line, remote, loopback, want)
		}
	}
}

// stalledClient does not read its response until resume is closed.
type stalledClient struct {
	http.ResponseWriter
	stalled func()
	resume  chan struct{}
}

func (c stalledClient) Write(p []byte) (int, error) {
	c.stalled()
	<-c.resume
	return len(p), nil
}

func TestConcurrentRequestsAreLimited(t *testing.T) {
	const loopback = "127.0.0.1:4000"
	for path, limit := range map[string]int{"/debug/pprof/heap": 1, "/debug/pprof/symbol": 1, "/statusz": 8} {
		srv := serverOf(inspecttest.New(t))
		port := srv.portRoutes()
		expect := func(where string, h http.Handler, want int) {
			if got := request(t, h, "GET "+path, loopback, nil).Code; got != want {
				t.Errorf("%s %s: got %d, want %d", path, where, got, want)
			}
		}

		var starting, running sync.WaitGroup
		resume := make(chan struct{})
		for range limit {
			r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil)
			r.RemoteAddr = loopback
			starting.Add(1)
			running.Go(func() { port.ServeHTTP(stalledClient{httptest.NewRecorder(), sync.OnceFunc(starting.Done), resume}, r) })
		}
		starting.Wait()
		expect("over the limit", port, http.StatusTooManyRequests)
		expect("on the control socket", srv.controlRoutes(), http.StatusOK)
		close(resume)
		running.Wait()
		expect("afterwards", port, http.StatusOK)
	}
}

func TestControlRoutes(t *testing.T) {
	const explain = "GET /explain?name=example.org&type=A"
	noPods := func(s *inspect.State) { s.Config.Kubernetes.WatchPods, s.Cluster = false, new(kube.State) }
	for name, tt := range map[string]struct {
		edit           func(*inspect.State)
		before, accept string
		request        string
		code           int
		body           string // a regular expression
	}{
		"ready":              {request: "GET /readyz", code: 200, body: `^ok\nwarning: .*line 3`},
		"shutdown":           {before: "POST /shutdown", request: "GET /readyz", code: 503, body: `^.*draining.*\nwarning: `},
		"status as text":     {request: "GET /statusz", code: 200, body: `^[^{<]`},
		"status as JSON":     {request: "GET /statusz", accept: "application/json", code: 200, body: `"node": "node1"`},
		"status as HTML":     {request: "GET /statusz", accept: "text/html,*/*", code: 200, body: `^<`},
		"top":                {request: "GET /top", code: 200, body: `"cart"`},
		"explain":            {request: explain, code: 200, body: `192\.0\.2\.1`},
		"bad type":           {request: explain + "X", code: 400, body: `not a record type`},
		"two search lists":   {request: explain + "&client=10.244.0.7&namespace=shop", code: 400, body: `mutually exclusive`},
		"unknown client":     {request: explain + "&client=shop/db", code: 400, body: `not a pod on this node`},
		"no upstream":        {edit: func(s *inspect.State) { s.NoUpstream = io.EOF }, request: explain, code: 503, body: `no upstream.*EOF`},
		"flush":              {before: explain, request: "POST /flush?name=org", code: 200, body: `removed: [1-9]`},
		"flush another zone": {before: explain, request: "POST /flush?name=net", code: 200, body: `removed: 0`},
		"flush a bad name":   {request: "POST /flush?name=a..b", code: 400},
		"flows":              {request: "GET /flows", code: 200, body: inspecttest.HealthyPod},
		"no flows":           {request: "GET /flows?client=db", code: 200, body: `^\[\]`},
		"no guard":           {edit: func(s *inspect.State) { s.Guard = nil }, request: "GET /flows", code: 409, body: `guard is off`},
		"local pod":          {request: "GET /pods/" + inspecttest.Client, code: 200},
		"other pod":          {request: "GET /pods/shop/db", code: 404},
		"unwatched pod":      {edit: noPods, request: "GET /pods/shop/db", code: 400, body: `watchPods`},
		"its log":            {edit: noPods, request: "GET /log?client=db", code: 400, body: `watchPods`},
	} {
		t.Run(name, func(t *testing.T) {
			n := inspecttest.New(t)
			h := serverOf(n).controlRoutes()
			n.Conditions.Set(finding.ConfigRejected, "line 3")
			n.Respond(dns.RcodeSuccess)
			if tt.edit != nil {
				n.Change(tt.edit)
			}
			request(t, h, cmp.Or(tt.before, "GET /healthz"), "@", nil)
			w := request(t, h, tt.request, "@", http.Header{"Accept": {tt.accept}})
			if w.Code != tt.code || !regexp.MustCompile(tt.body).Match(w.Body.Bytes()) {
				t.Errorf("got %d %q, want %d and %#q", w.Code, w.Body, tt.code, tt.body)
			}
		})
	}
}

func TestHealthzWithStalledEventLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := inspect.New(inspect.Options{})
		in.Publish(&inspect.State{Config: new(config.Config), Cluster: new(kube.State)})
		time.Sleep(2 * time.Minute)
		w := request(t, NewServer(Options{Inspector: in}).portRoutes(), "GET /healthz", "", nil)
		if w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), "event loop") {
			t.Errorf("got %d %q, want 503 because of the event loop", w.Code, w.Body)
		}
	})
}

// kubelet's probes of a waiting release reach the daemon that has the port.
func TestProbesOfAnotherRelease(t *testing.T) {
	for _, tt := range []struct {
		release, request string
		locked           bool // this daemon is the one that waits
		code             int
		yields           bool
	}{
		{"main", "GET /readyz", false, 200, false},
		{"canary", "GET /healthz", false, 200, false},
		{"canary", "GET /readyz", false, 503, false},
		{"canary", "GET /healthz", true, 200, true},
		{"main", "GET /readyz", true, 503, false},
	} {
		n, yielded := inspecttest.New(t), false
		n.Conditions.SetIf(tt.locked, finding.NodeLocked, "another daemon runs")
		srv := serverOf(n)
		w := request(t, srv.ownRelease(srv.portRoutes(), func() { yielded = true }), tt.request, "", http.Header{ReleaseHeader: {tt.release}})
		if w.Code != tt.code || yielded != tt.yields {
			t.Errorf("%+v: got %d, yielded %v", tt, w.Code, yielded)
		}
	}
}

func TestClient(t *testing.T) {
	n, control := inspecttest.New(t), filepath.Join(hostenv.SocketDir(t), "control.sock")
	if _, err := Get(t.Context(), control, "/healthz"); !errors.Is(err, ErrNoDaemon) {
		t.Errorf("before the start: got error %v", err)
	}
	stop := serverOf(n).Start("", control)
	defer stop()
	var rows []status.Workload
	for deadline := time.Now().Add(httpTimeout); GetJSON(t.Context(), control, "/top", &rows) != nil; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the control socket does not respond")
		}
	}
	_, err := Get(t.Context(), control, "/pods/shop/db")
	if response, ok := errors.AsType[*StatusError](err); !ok || response.Status != http.StatusNotFound {
		t.Errorf("got error %v, want status 404", err)
	}

	stream, err := Open(t.Context(), http.MethodGet, control, "/log?failed=true")
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Body.Close()
	n.Respond(dns.RcodeSuccess)
	n.Respond(dns.RcodeRefused)
	var l status.Lookup
	if err := json.NewDecoder(stream.Body).Decode(&l); err != nil || l.Pod != inspecttest.Client || l.Rcode != "REFUSED" {
		t.Errorf("the log has %+v, error %v", l, err)
	}
}
