package main

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"k8s.io/streaming/pkg/httpstream/wsstream"

	"github.com/dnsguard/dnsguard/internal/cli"
)

// fakeDaemon returns a control socket that gives the same response to every request.
func fakeDaemon(t *testing.T, status int, text string) string {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "unix", filepath.Join(t.TempDir(), "sock"))
	if err != nil {
		t.Fatal(err)
	}
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, text, status) })}
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { _ = s.Close() })
	return l.Addr().String()
}

// Usage errors, daemon errors and a missing daemon have different exit codes.
func TestDaemonCommands(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "none")
	for name, tt := range map[string]struct {
		control string
		args    []string
		code    int
		err     string
	}{
		"two names":                {missing, []string{"explain", "a.example", "b.example"}, cli.ExitUsage, `accepts 1 arg`},
		"bad request":              {fakeDaemon(t, http.StatusBadRequest, "invalid name"), []string{"explain", "a.example"}, cli.ExitUsage, "invalid name"},
		"daemon error":             {fakeDaemon(t, http.StatusInternalServerError, "internal error"), []string{"explain", "a.example"}, cli.ExitFailure, "internal error"},
		"explain without a daemon": {missing, []string{"explain", "a.example"}, cli.ExitNoDaemon, "kubectl -n kube-system exec POD -- dnsguard"},
		"flows without a daemon":   {missing, []string{"flows"}, cli.ExitNoDaemon, "kubectl -n kube-system exec POD -- dnsguard"},
		"flows without a guard":    {fakeDaemon(t, http.StatusConflict, "the guard is off"), []string{"flows"}, cli.ExitFailure, "the guard is off"},
	} {
		t.Run(name, func(t *testing.T) {
			code, out, err := runCLI(t, append(tt.args, "--control", tt.control)...)
			if code != tt.code || out != "" || !strings.Contains(err, tt.err) {
				t.Errorf("code %d, output %q, errors %q; want code %d and %q", code, out, err, tt.code, tt.err)
			}
		})
	}
}

// A node that cannot be queried must not count as healthy.
func TestStatusAll(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/api/v1/pods" {
			http.Error(w, "pods/exec is forbidden", http.StatusForbidden)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"kind": "PodList", "apiVersion": "v1", "items": [{"metadata": {"name": "a"}, "status": {"phase": "Running"}}]}`)
	}))
	defer api.Close()
	code, out, err := runCLI(t, "status", "--all", "--kubeconfig", writeKubeconfig(t, api))
	if code != cli.ExitNoDaemon || !strings.HasPrefix(out, "DNS has problems on 0 of 1 nodes. 1 did not respond.\n") {
		t.Errorf("code %d: %s%s", code, out, err)
	}
}

// Rules are printed without a cluster; a missing ClusterIP is reported with the remedy.
func TestRules(t *testing.T) {
	args := []string{"rules", "--kubernetes.source=api", "--intercept.mode=cluster-ip", "--listen=169.254.20.10"}
	t.Setenv("KUBE_DNS_SERVICE_HOST", "")
	if code, _, err := runCLI(t, args...); code != cli.ExitFailure || !strings.Contains(err, "KUBE_DNS_SERVICE_HOST=ADDRESS") {
		t.Errorf("code %d: %s", code, err)
	}
	t.Setenv("KUBE_DNS_SERVICE_HOST", "10.96.0.10")
	code, out, err := runCLI(t, args...)
	if code != cli.ExitOK || !strings.Contains(out, "port 53 of [169.254.20.10 10.96.0.10]") || !strings.Contains(out, "table inet dnsguard-fallback") {
		t.Errorf("code %d: %s\n%s", code, err, out)
	}
}

// --pod runs the command in the daemon's pod on the pod's node, and passes on its output and
// exit code.
func TestPodFlag(t *testing.T) {
	mux := http.NewServeMux()
	object := func(w http.ResponseWriter, kind, fields string) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"apiVersion": "v1", "kind": %q, %s}`, kind, fields)
	}
	for name, fields := range map[string]string{
		"cart":      `"spec": {"nodeName": "n2"}`,
		"proxy":     `"spec": {"nodeName": "n2", "hostNetwork": true}, "status": {"podIP": "192.0.2.2"}`,
		"elsewhere": `"spec": {"nodeName": "n3"}`,
		"pending":   `"spec": {}`,
	} {
		mux.HandleFunc("/api/v1/namespaces/shop/pods/"+name, func(w http.ResponseWriter, _ *http.Request) { object(w, "Pod", fields) })
	}
	mux.HandleFunc("/api/v1/pods", func(w http.ResponseWriter, r *http.Request) {
		daemon := ""
		if strings.Contains(r.FormValue("fieldSelector"), "spec.nodeName=n2") && r.FormValue("labelSelector") == daemonSelector {
			daemon = `{"metadata": {"namespace": "kube-system", "name": "dnsguard-n2"}}`
		}
		object(w, "PodList", `"items": [`+daemon+`]`)
	})
	mux.HandleFunc("/api/v1/namespaces/kube-system/pods/dnsguard-n2/exec", func(w http.ResponseWriter, r *http.Request) {
		channels := slices.Repeat([]wsstream.ChannelType{wsstream.WriteChannel}, 5)
		conn := wsstream.NewConn(map[string]wsstream.ChannelProtocolConfig{"v4.channel.k8s.io": {Binary: true, Channels: channels}})
		_, streams, err := conn.Open(w, r)
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close()
		fmt.Fprint(streams[1], strings.Join(r.URL.Query()["command"], " "))
		fmt.Fprint(streams[3], `{"status": "Failure", "reason": "NonZeroExitCode", "details": {"causes": [{"reason": "ExitCode", "message": "7"}]}}`)
	})
	api := httptest.NewServer(mux)
	defer api.Close()
	for _, tt := range []struct {
		args string
		code int
		want string
	}{
		{"status --pod shop/cart -o json", 7, "dnsguard status --output=json --"},
		{"explain db --pod shop/cart", 7, "dnsguard explain --client=shop/cart -- db"},
		{"log --failed --pod shop/proxy", 7, "dnsguard log --failed=true --client=192.0.2.2 --"},
		{"flows --pod shop/elsewhere", cli.ExitNoDaemon, "node n3 has no running pod"},
		{"flows --pod shop/pending", cli.ExitNoDaemon, "shop/pending is not scheduled"},
		{"flows --pod shop/missing", cli.ExitNoDaemon, "get pod shop/missing"},
	} {
		code, out, err := runCLI(t, append(strings.Fields(tt.args), "--kubeconfig", writeKubeconfig(t, api))...)
		if code != tt.code || !strings.Contains(out+err, tt.want) {
			t.Errorf("%s: code %d, output %q; want %d, %q", tt.args, code, out+err, tt.code, tt.want)
		}
	}
}

func writeKubeconfig(t *testing.T, api *httptest.Server) string {
	t.Helper()
	return writeFile(t, "kubeconfig", fmt.Sprintf(`{current-context: c, contexts: [{name: c, context: {cluster: c}}], clusters: [{name: c, cluster: {server: %q}}]}`, api.URL))
}
