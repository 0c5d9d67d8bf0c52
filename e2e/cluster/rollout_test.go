//go:build linux && long

package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
)

// unreachableUpstream is a valid line of configuration. Nothing responds at its address (RFC 5737).
const unreachableUpstream = "upstreams: [{zones: [example.com], servers: [198.51.100.53]}]"

// TestRollout rolls out an unreachable upstream. The rollout must stop at its first batch, which is
// one node, and the commands of docs/guide/upgrade.md must repair that node.
func TestRollout(t *testing.T) {
	cluster := sharedFixture(t)
	t.Cleanup(func() {
		cluster.apply(manifest(t))
		cluster.disableOn(cluster.without)
		cluster.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	})
	cluster.kubectl("label", "node", "--all", "dnsguard.io/off-")
	uninstall := []string{"delete", "--ignore-not-found", "--cascade=foreground", "-f", dist + "install.yaml"}

	t.Run("manifest", func(t *testing.T) {
		w := *cluster
		w.t = t
		t.Cleanup(func() { w.kubectl(uninstall...) })
		change := guideCommand(t, "guide/upgrade.md", "Change the configuration", "rollout restart")
		const header = "config.yaml: |\n"
		bad := filepath.Join(t.TempDir(), "install.yaml")
		text := strings.Replace(manifest(t), header, header+"    "+unreachableUpstream+"\n", 1)
		w.must(os.WriteFile(bad, []byte(text), 0o600))
		w.checkBadRollout(strings.ReplaceAll(change, "dist/install.yaml", bad), strings.ReplaceAll(change, "dist/", dist))
	})

	t.Run("Helm", func(t *testing.T) {
		w := *cluster
		w.t = t
		w.kubectl(uninstall...)
		t.Cleanup(func() { w.shell(guideCommand(t, "guide/upgrade.md", "Remove", "helm uninstall")) })
		chart := dist + "dnsguard-" + strings.TrimPrefix(kubelab.ReleaseVersion, "v") + ".tgz"
		w.shell("helm install dnsguard -n kube-system " + chart)
		w.checkBadRollout(
			fmt.Sprintf("echo 'config: {%s}' | helm upgrade dnsguard -n kube-system %s -f -", unreachableUpstream, chart),
			guideCommand(t, "guide/upgrade.md", "Roll back", "helm rollback"))
	})
}

// checkBadRollout runs a command that rolls out unreachableUpstream, and then one that repairs the
// cluster.
func (w *fixture) checkBadRollout(rollOut, repair string) {
	w.t.Helper()
	w.awaitNodes(guardLabel, w.with.Name, w.without.Name)
	w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	good := w.configHash(w.with)
	expectGood := func(n *node) {
		w.t.Helper()
		if got := w.configHash(n); got != good {
			w.t.Errorf("%s uses the configuration %s, want %s", n.Name, got, good)
		}
		if got := w.answer(n, "pod", "udp", kubelab.DNS4, "a."+uncached, dns.TypeA); !strings.Contains(got, "NOERROR") {
			w.t.Errorf("a pod on %s got %q", n.Name, got)
		}
	}

	w.shell(rollOut)
	first := w.awaitReadiness(`upstream-silent: .*198\.51\.100\.53`, w.with, w.without)
	other := w.with
	if first == w.with {
		other = w.without
	}
	// Only a daemon that started with the old file and has now received the new one reports this.
	const pending = `(?s)^ok\n.*restart-required: .*upstreams`
	w.awaitReadiness(pending, other)
	time.Sleep(10 * time.Second) // twice minReadySeconds, after which the rollout would continue
	const progress = "jsonpath={.status.updatedNumberScheduled} updated, {.status.numberReady} ready"
	if got := w.kubectl("-n", "kube-system", "get", "ds/dnsguard", "-o", progress); got != "1 updated, 1 ready" {
		w.t.Errorf("of two pods: %s; want one of each", got)
	}
	expectGood(other)

	w.shell(repair)
	w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	for _, n := range []*node{first, other} {
		w.awaitReadiness(`^ok\n$`, n)
		expectGood(n)
	}
}

// awaitReadiness waits until the output of "dnsguard health --ready" matches a pattern on one of
// the nodes, and returns that node.
func (w *fixture) awaitReadiness(pattern string, nodes ...*node) (found *node) {
	w.t.Helper()
	want := regexp.MustCompile(pattern)
	w.await("readiness to match "+pattern, func(ctx context.Context) error {
		var errs []error
		for _, n := range nodes {
			pod := w.podOn(n, guardLabel).Metadata.Name
			out, _ := w.Shell(ctx, ".", "kubectl -n kube-system exec "+pod+" -- dnsguard health --ready 2>&1 || true")
			if want.MatchString(out) {
				found = n
				return nil
			}
			errs = append(errs, fmt.Errorf("%s: %q", n.Name, out))
		}
		return errors.Join(errs...)
	})
	return found
}

// configHash returns the hash of the configuration that a node's daemon uses.
func (w *fixture) configHash(n *node) string {
	w.t.Helper()
	metrics := w.kubectl("get", "--raw", w.metricsPath(n))
	m := regexp.MustCompile(`dnsguard_config_hash_info\{hash="(\w+)"\}`).FindStringSubmatch(metrics)
	if m == nil {
		w.t.Fatalf("%s exports no hash of its configuration:\n%s", n.Name, metrics)
	}
	return m[1]
}
