package main

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"k8s.io/klog/v2"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
)

func TestMain(m *testing.M) {
	hostenv.UnsetClusterVariables()
	klog.SetSlogLogger(slog.New(slog.DiscardHandler)) // the fake API server logs each connection that it closes
	m.Run()
}

// runCLI runs a command line and returns what it printed.
func runCLI(t *testing.T, args ...string) (code int, out, err string) {
	t.Helper()
	var o, e bytes.Buffer
	code = execute(t.Context(), &o, &e, args)
	return code, o.String(), e.String()
}

func writeFile(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}
