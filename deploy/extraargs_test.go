//go:build linux

package deploy

import (
	"strings"
	"testing"
)

// TestChartExtraArgs checks that flags cannot override the keys that the templates
// depend on.
func TestChartExtraArgs(t *testing.T) {
	for _, arg := range []string{
		"--config=/x", "--control=/run/x.sock", "--http=:1", "--kubernetes.source=none", "--kubernetes.dnsService=a/b",
		"--intercept.mode=none", "--guard.enabled=false", "--control", "--cache.size=64Mi", "--limits.inFlight=5000",
	} {
		_, err := template(t, "kube-system", `extraArgs: ['`+arg+`']`)
		if err == nil || !strings.Contains(err.Error(), "extraArgs: "+arg+" belongs in config") {
			t.Errorf("%s: %v", arg, err)
		}
	}
	for _, arg := range []string{"--log.level=debug", "--listen=127.0.0.1", "--guard.dryRun=true"} {
		if _, err := template(t, "kube-system", `extraArgs: ['`+arg+`']`); err != nil {
			t.Errorf("%s: %v", arg, err)
		}
	}
}
