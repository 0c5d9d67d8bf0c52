package kube

import (
	"context"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
)

// TestKubeconfig uses real sockets: a kubeconfig, TLS, HTTP/2, protobuf and a
// reconnect.
func TestKubeconfig(t *testing.T) {
	a := startAPI(t)
	withDNS(a)
	server := httptest.NewUnstartedServer(a)
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()

	path := filepath.Join(t.TempDir(), "kubeconfig")
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	must(t, os.WriteFile(path, fmt.Appendf(nil, `
apiVersion: v1
kind: Config
clusters: [{name: c, cluster: {server: %q, certificate-authority-data: %s}}]
users: [{name: u, user: {token: secret}}]
contexts: [{name: x, context: {cluster: c, user: u}}]
current-context: x
`, server.URL, base64.StdEncoding.EncodeToString(ca)), 0o600))

	api, err := NewAPI(APIConfig{Kubeconfig: path, Version: "1.2.3"})
	must(t, err)
	states := make(chan *State, 100)
	c := onlyDNS
	c.Source, c.OnChange = api, func(s *State) { states <- s }
	c.OnProblem = func(WatchStats) {}
	w := New(c)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { w.Run(ctx) })

	await := func(first string) {
		t.Helper()
		timeout := time.After(time.Minute)
		for {
			select {
			case s := <-states:
				if g := s.Guard; g != nil && g.Services[0].Ports[0].Endpoints[0].Addr == addrPort(first) {
					return
				}
			case <-timeout:
				t.Fatalf("no state with %s; stats %+v", first, w.Stats())
			}
		}
	}
	await("10.244.0.2:53")
	server.CloseClientConnections()
	a.put(dnsSlice("kube-dns-a", []string{"10.244.0.7"}))
	await("10.244.0.7:53")

	for _, r := range a.takeRequests() {
		h := r.header
		if h.Get("User-Agent") != "dnsguard/1.2.3" || h.Get("Authorization") != "Bearer secret" ||
			!strings.HasPrefix(h.Get("Accept"), runtime.ContentTypeProtobuf) || r.proto != "HTTP/2.0" {
			t.Errorf("%s of %s: %v", r.proto, r.path, h)
		}
	}
}

func TestCannotConnect(t *testing.T) {
	broken := filepath.Join(t.TempDir(), "kubeconfig")
	must(t, os.WriteFile(broken, []byte("clusters: 1\n"), 0o600))
	for name, path := range map[string]string{
		"not in a cluster": "", "no kubeconfig": broken + "x", "a broken kubeconfig": broken,
	} {
		if _, err := NewAPI(APIConfig{Kubeconfig: path}); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
	cfg := startAPI(t).config()
	cfg.CAData = []byte("no certificate")
	if _, err := newAPI(cfg); err == nil {
		t.Error("an invalid CA: no error")
	}
}
