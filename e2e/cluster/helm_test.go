package cluster

import (
	"context"
	"fmt"
	"net/netip"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestHelm installs, upgrades, rolls back and removes the chart with the commands of
// docs/guide. The first image is loaded from its archive, and the second is pulled from a
// registry. Clients must lose no query meanwhile, and nothing may remain on the nodes.
func TestHelm(t *testing.T) {
	testenv.RequireSpeed(t)
	w := sharedFixture(t)
	t.Cleanup(func() {
		_, err := w.Shell(w.timeout(), ".", "helm uninstall dnsguard -n kube-system --ignore-not-found --wait")
		w.must(err)
		w.apply(manifest(t))
		w.disableOn(w.without)
		w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	})
	w.kubectl("delete", "--cascade=foreground", "-f", dist+"install.yaml")
	w.kubectl("label", "node", "--all", "dnsguard.io/off-")

	run := func(command string, replace ...string) {
		t.Helper()
		command = strings.NewReplacer(replace...).Replace(command)
		begin := time.Now()
		out, err := w.Shell(w.timeout(), "../..", command)
		t.Logf("%v:\n%s\n%s", time.Since(begin).Round(100*time.Millisecond), command, out)
		w.must(err)
	}
	// expect waits for the rollout, and checks what the plugin reports for both nodes.
	expect := func(state, version string) {
		t.Helper()
		w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
		want := regexp.MustCompile(fmt.Sprintf(`(?m)^%s +%s +2 +n1, n2$`, state, regexp.QuoteMeta(version)))
		w.await("both nodes to be "+state+" with "+version, func(ctx context.Context) error {
			out, err := w.Kubectl(ctx, "dnsguard", "status", "--all") // exits 1 for findings that earlier tests caused
			if !want.MatchString(out) {
				return fmt.Errorf("output %q, %w", out, err)
			}
			return nil
		})
	}

	// Shell has another home directory, where Go would not find its caches.
	goEnv, err := exec.CommandContext(t.Context(), "go", "env", "GOCACHE", "GOMODCACHE").Output()
	w.must(err)
	buildCache, moduleCache, _ := strings.Cut(strings.TrimSpace(string(goEnv)), "\n")
	pushed := t.TempDir()
	w.must(w.StartRegistry(w.timeout()))
	run(fmt.Sprintf("export GOCACHE=%q GOMODCACHE=%q\n%s -out %q", buildCache, moduleCache, guideCommand(t, "install.md", "Build the image", "-push"), pushed),
		"REGISTRY", kubelab.Registry, "amd64", runtime.GOARCH)
	loaded := []string{"dist/dnsguard-0.1.0", kubelab.ReleaseDir + "/dnsguard-" + strings.TrimPrefix(kubelab.ReleaseVersion, "v")}

	stop := w.startClients(kubelab.DNS4)
	defer stop()
	install, enable, _ := strings.Cut(guideCommand(t, "install.md", "With Helm", "observe.yaml"), "\n")
	run(install, loaded...)
	expect("observing", kubelab.ReleaseVersion)
	run(enable, loaded...)
	expect("serving", kubelab.ReleaseVersion)
	for _, network := range []string{"udp", "tcp"} {
		for _, place := range []string{"pod", "node"} {
			w.answer(w.with, place, network, netip.MustParseAddrPort("169.254.20.10:53"), apiName, dns.TypeA)
		}
	}

	run(guideCommand(t, "upgrade.md", "Upgrade", "helm upgrade"), "dist/", pushed+"/")
	expect("serving", "dev")
	run(guideCommand(t, "upgrade.md", "Roll back", "helm rollback"))
	expect("serving", kubelab.ReleaseVersion)

	if w.attachedPrograms(w.with) == 0 {
		t.Error("no eBPF program is attached while dnsguard serves")
	}
	run(guideCommand(t, "upgrade.md", "Remove", "helm uninstall"))
	if !strings.Contains(w.networkState(w.with), "dnsguard") {
		t.Error("the fallback table did not outlive the chart")
	}
	run(guideCommand(t, "upgrade.md", "Remove", "remove.yaml"), "dist/", pushed+"/")
	<-time.After(queryTimeout + time.Second) // let the last queries time out
	all := stop()
	t.Logf("lost %v", sum(all, func(losses) bool { return true }))
	for _, l := range all {
		if l.lost > 0 || l.sent == 0 {
			t.Errorf("%+v", l)
		}
	}

	for _, n := range []*node{w.with, w.without} {
		if state := w.networkState(n); strings.Contains(state, "dnsguard") || strings.Contains(state, "169.254.20.10") {
			t.Errorf("left on %s:\n%s", n.Name, state)
		}
		if left := w.attachedPrograms(n); left > 0 {
			t.Errorf("%d eBPF programs are left on %s", left, n.Name)
		}
	}
	w.await("dnsguard's objects to be deleted", func(ctx context.Context) error {
		out, err := w.Kubectl(ctx, "get", "-A", "-o", "name", "pods,daemonsets,configmaps,secrets,serviceaccounts,roles,rolebindings,clusterroles,clusterrolebindings")
		if left := regexp.MustCompile(`.*dnsguard.*`).FindAllString(out, -1); len(left) > 0 {
			return fmt.Errorf("left: %q", left)
		}
		return err
	})
}

// networkState lists a node's netfilter rules, interfaces, addresses and routes.
func (w *fixture) networkState(n *node) string {
	w.t.Helper()
	out, err := kubelab.Output(w.timeout(), n.Namespace, "sh", "-ec", "nft list ruleset; ip address; ip rule; ip route show table all")
	w.must(err)
	return out
}

func (w *fixture) attachedPrograms(n *node) int {
	w.t.Helper()
	count, err := n.AttachedPrograms()
	w.must(err)
	return count
}

// guideCommand returns the block of commands that contains text, in a section of a guide.
func guideCommand(t *testing.T, path, heading, text string) string {
	t.Helper()
	for _, block := range guideSection(t, path, heading) {
		if strings.Contains(block, text) {
			return block
		}
	}
	t.Fatalf("%s has no command with %q under %q", path, text, heading)
	return ""
}
