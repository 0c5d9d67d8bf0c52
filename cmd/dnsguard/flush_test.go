package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"k8s.io/streaming/pkg/httpstream/wsstream"

	"github.com/dnsguard/dnsguard/internal/cli"
)

func TestFlushInvalidName(t *testing.T) {
	for _, name := range []string{"", "a..b"} {
		if code, _, stderr := runCLI(t, "flush", name); code != cli.ExitUsage || !strings.Contains(stderr, "not a domain name") {
			t.Errorf("flush %q: code %d: %s", name, code, stderr)
		}
	}
}

func TestFlushAll(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("/api/v1/pods", func(w http.ResponseWriter, _ *http.Request) {
		const pod = `{"metadata": {"namespace": "kube-system", "name": %q}, "spec": {"nodeName": %q}, "status": {"phase": %q}}`
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"apiVersion": "v1", "kind": "PodList", "items": [`+pod+","+pod+"]}", "a", "n1", "Running", "b", "n2", "Pending")
	})
	mux.HandleFunc("/api/v1/namespaces/kube-system/pods/a/exec", func(w http.ResponseWriter, r *http.Request) {
		if got := strings.Join(r.URL.Query()["command"], " "); got != "dnsguard flush -- example.com" {
			t.Errorf("remote command: %s", got)
		}
		channels := slices.Repeat([]wsstream.ChannelType{wsstream.WriteChannel}, 5)
		conn := wsstream.NewConn(map[string]wsstream.ChannelProtocolConfig{"v4.channel.k8s.io": {Binary: true, Channels: channels}})
		_, streams, err := conn.Open(w, r)
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close()
		fmt.Fprint(streams[3], `{"status": "Success"}`)
	})
	api := httptest.NewServer(mux)
	defer api.Close()
	code, stdout, stderr := runCLI(t, "flush", "example.com", "--all", "--kubeconfig", writeKubeconfig(t, api))
	if code != cli.ExitNoDaemon || !strings.Contains(stdout, "on 1 of 2 nodes") || !strings.Contains(stderr, "node n2") {
		t.Errorf("code %d, stdout %q, stderr %q", code, stdout, stderr)
	}
}
