//go:build linux

package main

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/internal/cli"
)

// fakeDaemon returns a control socket that gives the same response to every request.
func fakeDaemon(t *testing.T, status int, text string) string {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "unix", filepath.Join(hostenv.SocketDir(t), "sock"))
	if err != nil {
		t.Fatal(err)
	}
	respond := func(w http.ResponseWriter, _ *http.Request) { http.Error(w, text, status) }
	s := &http.Server{Handler: http.HandlerFunc(respond)}
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { _ = s.Close() })
	return l.Addr().String()
}

// Usage errors, daemon errors and a missing daemon have different exit codes.
func TestDaemonCommands(t *testing.T) {
	missing := filepath.Join(hostenv.SocketDir(t), "none")
	for name, tt := range map[string]struct {
		control string
		args    []string
		code    int
		err     string
	}{
		"two names":                {missing, []string{"explain", "a.example", "b.example"}, cli.ExitUsage, `accepts 1 arg`},
		"bad request":              {fakeDaemon(t, http.StatusBadRequest, "invalid name"), []string{"explain", "a.example"}, cli.ExitUsage, "invalid name"},
		"daemon error":             {fakeDaemon(t, http.StatusInternalServerError, "internal error"), []string{"explain", "a.example"}, cli.ExitFailure, "internal error"},
		"explain without a daemon": {missing, []string{"explain", "a.example"}, cli.ExitNoDaemon, "use kubectl dnsguard"},
		"flows without a daemon":   {missing, []string{"flows"}, cli.ExitNoDaemon, "use kubectl dnsguard"},
		"pod on another node":      {fakeDaemon(t, http.StatusNotFound, ""), []string{"log", "--pod=shop/cart"}, cli.ExitNoDaemon, "use kubectl dnsguard log --pod shop/cart"},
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

// Rules are printed without a cluster; a missing ClusterIP is reported with the remedy.
func TestRules(t *testing.T) {
	args := []string{"rules", "--kubernetes.source=api", "--intercept.mode=cluster-ip", "--listen=169.254.20.10"}
	if code, _, err := runCLI(t, args...); code != cli.ExitFailure || !strings.Contains(err, "KUBE_DNS_SERVICE_HOST=ADDRESS") {
		t.Errorf("code %d: %s", code, err)
	}
	t.Setenv("KUBE_DNS_SERVICE_HOST", "10.96.0.10")
	code, out, err := runCLI(t, args...)
	if code != cli.ExitOK || !strings.Contains(out, "table inet dnsguard-fail-open") {
		t.Errorf("code %d: %s\n%s", code, err, out)
	}

	t.Run("redirection", func(t *testing.T) {
		for _, name := range []string{"cilium_host", "bpfin.cali"} {
			if _, err := net.InterfaceByName(name); err == nil {
				hostenv.Missing(t, fmt.Errorf("a host without an eBPF dataplane; this one has the interface %s", name))
			}
		}
		if want := "port 53 of [169.254.20.10 10.96.0.10]"; !strings.Contains(out, want) {
			t.Errorf("no %q in:\n%s", want, out)
		}
	})
}
