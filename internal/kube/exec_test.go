package kube

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/streaming/pkg/httpstream/wsstream"
)

// TestExecAll checks that a command runs in every selected pod, and that one pod's
// failure does not affect the others.
func TestExecAll(t *testing.T) {
	api := startAPI(t)
	for i, name := range []string{"fails", "pending", "refused", "succeeds", "hangs"} {
		p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: name, Labels: map[string]string{"app": "dnsguard", "pod": name}}}
		p.Spec.NodeName, p.Status.Phase = fmt.Sprintf("node%d", i), corev1.PodRunning
		if name == "pending" {
			p.Status.Phase = corev1.PodPending
		}
		api.put(p)
	}
	api.put(&corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "other"}})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		pod, isExec := strings.CutSuffix(strings.TrimPrefix(r.URL.Path, "/api/v1/namespaces/kube-system/pods/"), "/exec")
		if !isExec {
			api.ServeHTTP(w, r)
			return
		}
		if q := r.URL.Query(); !slices.Equal(q["command"], []string{"dnsguard", "status"}) || r.Header.Get("Authorization") != "Bearer secret" {
			t.Errorf("%s: %v %v", pod, q, r.Header)
		}
		if pod == "refused" {
			http.Error(w, "pods is forbidden", http.StatusForbidden)
			return
		}
		channels := []wsstream.ChannelType{wsstream.IgnoreChannel, wsstream.WriteChannel, wsstream.WriteChannel, wsstream.WriteChannel, wsstream.IgnoreChannel}
		conn := wsstream.NewConn(map[string]wsstream.ChannelProtocolConfig{execProtocol: {Binary: true, Channels: channels}})
		_, streams, err := conn.Open(w, r)
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close()
		fmt.Fprint(streams[1], "output of ", pod)
		switch pod {
		case "succeeds":
			fmt.Fprint(streams[3], `{"status":"Success"}`)
		case "fails":
			fmt.Fprint(streams[3], `{"status":"Failure","message":"exit code 1"}`)
		default:
			cancel()
			<-r.Context().Done()
		}
	}))
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	kubeconfig := filepath.Join(t.TempDir(), "config")
	content := fmt.Sprintf(`{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c, user: u}}],
clusters: [{name: c, cluster: {server: %q, insecure-skip-tls-verify: true}}], users: [{name: u, user: {token: secret}}]}`, server.URL)
	if err := os.WriteFile(kubeconfig, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	all, err := ExecAll(t.Context(), kubeconfig, "app=dnsguard,pod!=hangs", "dnsguard", "status")
	if err != nil || len(all) != 4 {
		t.Fatal(all, err)
	}
	for i, want := range []struct{ stdout, err string }{{"output of fails", "exit code 1"}, {"", "the pod is Pending"}, {"", "pods is forbidden"}, {"output of succeeds", "<nil>"}} {
		if got := all[i]; got.Node != fmt.Sprintf("node%d", i) || string(got.Stdout) != want.stdout || !strings.Contains(fmt.Sprint(got.Err), want.err) {
			t.Errorf("%v on %s: %s, %v", got.Pod, got.Node, got.Stdout, got.Err)
		}
	}
	hanging, err := ExecAll(ctx, kubeconfig, "pod=hangs", "dnsguard", "status")
	if err != nil || len(hanging) != 1 || !errors.Is(hanging[0].Err, context.Canceled) {
		t.Errorf("a command that hangs: %+v, %v", hanging, err)
	}
}
