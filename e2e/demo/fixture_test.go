//go:build linux && (system || long)

package main

import (
	"os"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// daemonBinary returns the path of dnsguard, which it builds unless the environment names one.
func daemonBinary(t *testing.T) string {
	t.Helper()
	testenv.Require(t)
	if exe := os.Getenv(testenv.BinaryEnv); exe != "" {
		return exe
	}
	exe, err := testbed.BuildDaemon(t.Context(), "../..", t.TempDir())
	testenv.Must(t, err)
	return exe
}
