//go:build linux

package testbed_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

func TestStartDaemonErrors(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name, exe, role string
		want            []string
	}{
		{"exits", self, "exit", []string{"exited before it was ready", "exiting on request"}},
		{"never ready", self, "wait", []string{"not ready", "context canceled", `"Namespace"`}},
		{"missing binary", "/nonexistent", "", []string{"/nonexistent", "no such file"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			testenv.CheckLeaks(t)
			tb := testenv.New(t)
			t.Setenv(roleEnv, tt.role)
			reported := filepath.Join(t.TempDir(), "reported")
			t.Setenv(reportedEnv, reported)
			ctx := cancelWhen(t, func() bool {
				_, err := os.Stat(reported)
				return err == nil
			})
			_, err := tb.StartDaemon(ctx, tt.exe, testbed.Intercepting)
			for _, want := range tt.want {
				if err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("error %v does not contain %q", err, want)
				}
			}
		})
	}
}

func TestRuntimeEnvIsTheManifests(t *testing.T) {
	manifest, err := os.ReadFile("../../deploy/daemonset.yaml")
	testenv.Must(t, err)
	for _, setting := range testbed.RuntimeEnv() {
		name, value, _ := strings.Cut(setting, "=")
		if want := fmt.Sprintf(`name: %s\s+value: %q`, name, value); !regexp.MustCompile(want).Match(manifest) {
			t.Errorf("deploy/daemonset.yaml does not set %s", setting)
		}
	}
}
