//go:build linux && long

package cluster

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
)

// TestCheckNode runs scripts/check-node.sh without a policy engine.
func TestCheckNode(t *testing.T) {
	w := sharedFixture(t)
	w.checkNode(w.without.Name, 2, `node n2 has no dnsguard pod`)
	w.checkNode("n3", 2, `cannot read the node n3`)

	t.Run("interrupted", func(t *testing.T) {
		w := *w
		w.t = t
		w.shell(`../../scripts/check-node.sh n1 & pid=$!
			until kubectl get pods -A -l app=check 2>&1 | grep Running; do sleep 1; done
			kill $pid
			wait $pid || test $? = 2`)
		w.awaitCheckRemoved()
	})

	t.Run("cache off", func(t *testing.T) {
		w := *w
		w.t = t
		w.kubectl("-n", "kube-system", "annotate", "service", "kube-dns", "dnsguard.io/intercept=false")
		defer w.kubectl("-n", "kube-system", "annotate", "service", "kube-dns", "dnsguard.io/intercept-")
		patterns := []string{`FAILED +repeated queries come from the cache`, `mode: off\n`, `findings: .*intercept-off`}
		if !shared.enforcing {
			patterns = append(patterns, `skipped +a NetworkPolicy that denies DNS: the control was not denied`)
		}
		if out := w.checkNode(w.with.Name, 1, patterns...); strings.Contains(out, "passed") {
			t.Error("a check passed, although dnsguard served no pod")
		}
	})
}

var checkReport = regexp.MustCompile(`(?s)---- report ----.*---- end`)

// checkNode runs scripts/check-node.sh, and returns its output. That must match the patterns, its
// report must not identify the cluster, and its namespace must be removed.
func (w *fixture) checkNode(node string, exitCode int, patterns ...string) string {
	t := w.t
	t.Helper()
	begin := time.Now()
	out, err := w.Shell(w.timeout(), "../..", fmt.Sprintf("scripts/check-node.sh %s 2>&1 || echo exit $?", node))
	t.Logf("%v:\n%s", time.Since(begin).Round(time.Second), out)
	w.must(err)

	patterns = append(patterns, `^context: .+\nnode: `+node+`\n`)
	if exitCode != 0 {
		patterns = append(patterns, fmt.Sprintf(`\nexit %d\n$`, exitCode))
	} else if strings.Contains(out, "\nexit ") {
		t.Error("the script failed")
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(out) {
			t.Errorf("the output does not match %q", pattern)
		}
	}

	currentContext := regexp.QuoteMeta(strings.TrimSpace(w.kubectl("config", "current-context")))
	identifying := regexp.MustCompile(`\b(` + currentContext + `|n1|busybox|dnsguard-check|example\.com|10\.\d+\.\d+\.\d+)\b`)
	report := strings.ReplaceAll(checkReport.FindString(out), kubelab.ReleaseVersion, "") // it contains the context's name
	if found := identifying.FindString(report); found != "" {
		t.Errorf("the report contains %q", found)
	}
	w.awaitCheckRemoved()
	return out
}

func (w *fixture) awaitCheckRemoved() {
	w.t.Helper()
	w.await("the script's namespace to be removed", func(context.Context) error {
		if names := w.kubectl("get", "namespaces", "-o", "name"); strings.Contains(names, "dnsguard-check") {
			return errors.New(names)
		}
		return nil
	})
}
