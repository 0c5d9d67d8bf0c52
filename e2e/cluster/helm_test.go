//go:build linux && long

package cluster

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
)

// TestHelm installs the chart in stages, then upgrades, rolls back and removes it, with the
// commands of the guides. The images and the charts are pulled from a registry. Clients of the
// ClusterIP and of the link-local address must lose no query meanwhile, and nothing may remain on
// the nodes.
func TestHelm(t *testing.T) {
	w := realTimeFixture(t)
	t.Cleanup(func() {
		_, err := w.Shell(w.timeout(), ".", "for r in other dnsguard-canary dnsguard; do helm uninstall $r -n kube-system --ignore-not-found --wait; done")
		w.must(err)
		w.kubectl("label", "node", "--all", "dnsguard.io/canary-")
		w.apply(manifest(t))
		w.disableOn(w.without)
		w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	})
	w.removeFromNodes()
	w.kubectl("label", "node", "--all", "dnsguard.io/off-")
	linkLocal := netip.MustParseAddrPort("169.254.20.10:53")

	run := w.runDocumented
	// expect waits until a node's only dnsguard pod is a ready one of the release, and the plugin
	// reports the state and the version.
	expect := func(n *node, release, state, version string) {
		t.Helper()
		w.await(fmt.Sprintf("%s to be %s with %s of %s", n.Name, state, version, release), func(ctx context.Context) error {
			if got := w.releasesOn(n); got != release+"=True " {
				return fmt.Errorf("the pods are %q", got)
			}
			var got struct{ State, Version string }
			out, err := w.Shell(ctx, ".", "kubectl dnsguard status --output=json --node "+n.Name+" 2>/dev/null || true") // 1 for findings that earlier tests caused
			if err := errors.Join(err, json.Unmarshal([]byte(out), &got)); err != nil || got.State != state || got.Version != version {
				return fmt.Errorf("%+v, %w", got, err)
			}
			return nil
		})
	}
	expectAll := func(state, version string) {
		t.Helper()
		expect(w.with, "dnsguard", state, version)
		expect(w.without, "dnsguard", state, version)
	}

	pushed := t.TempDir()
	w.must(w.StartRegistry(w.timeout()))
	push := fmt.Sprintf("%s\n%s -out %q", w.exportGoCaches(), guideCommand(t, "start/install.md", "Build the image", "-push"), pushed)
	run(push, "amd64", runtime.GOARCH)
	run(push+" -version v0.2.0", "amd64", runtime.GOARCH)
	const first = "dev" // the default of -version

	// Outside a clone, and without installing.
	presets := commandIn(t, "../../deploy/helm/dnsguard/README.md", "Presets", "helm pull")
	run("cd "+t.TempDir()+"\n"+presets, "helm install", "helm install --dry-run=server")

	stop := w.startClients(kubelab.DNS4)
	defer stop()
	staged := func(text string) {
		t.Helper()
		run(guideCommand(t, "start/install.md", "Staged rollout", text), "NODE", w.with.Name)
	}
	run(guideCommand(t, "start/install.md", "1. Observe", "helm install"))
	expectAll("observing", first)
	staged("helm install dnsguard-canary")
	w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard") // the preset served no link-local address
	expectAll("observing", first)
	stopLinkLocal := w.startClients(linkLocal)
	defer stopLinkLocal()
	staged("NODE dnsguard.io/canary=true")
	expect(w.with, "dnsguard-canary", "serving", first)
	expect(w.without, "dnsguard", "observing", first)
	staged("NODE dnsguard.io/canary-")
	expectAll("observing", first)

	// A release that selects a node of the main release waits there, while the other node moves.
	run(commandIn(t, "../../deploy/helm/dnsguard/README.md", "", "helm install")+
		` --set 'nodeSelector.kubernetes\.io/hostname=`+w.without.Name+"'", "install dnsguard", "install other")
	staged("NODE dnsguard.io/canary=true")
	expect(w.with, "dnsguard-canary", "serving", first)
	w.expectWaiting(w.without)
	run("helm uninstall other -n kube-system")

	staged("rollout status") // also step 2 of the installation
	staged("helm uninstall")
	expectAll("serving", first)
	for _, network := range []string{"udp", "tcp"} {
		for _, place := range []string{"pod", "node"} {
			w.answer(w.with, place, network, linkLocal, apiName, dns.TypeA)
		}
	}

	run(guideCommand(t, "guide/upgrade.md", "Upgrade", "helm upgrade"), "NEW_VERSION", "0.2.0")
	expectAll("serving", "v0.2.0")
	run(guideCommand(t, "guide/upgrade.md", "Roll back", "helm rollback"))
	expectAll("serving", first)

	if w.attachedPrograms(w.with) == 0 {
		t.Error("no eBPF program is attached while dnsguard serves")
	}
	const installed = `$(helm get metadata dnsguard -n kube-system | sed -n 's/^VERSION: //p')`
	run(guideCommand(t, "guide/upgrade.md", "Roll back", "mode=observe"), "YOUR_VERSION", installed)
	expectAll("observing", first)

	run(guideCommand(t, "guide/upgrade.md", "Remove", "helm uninstall"))
	if !strings.Contains(w.networkState(w.with), "dnsguard") {
		t.Error("the fail-open table did not outlive the chart")
	}
	w.expectNoLoss(linkLocal, stopLinkLocal)
	run(guideCommand(t, "guide/upgrade.md", "Delete the nftables table", "remove.yaml"), "dist/", pushed+"/")
	w.expectNoLoss(kubelab.DNS4, stop)

	w.usePrivateRegistry()

	w.expectCleanNode(w.with)
	w.expectCleanNode(w.without)
	w.await("dnsguard's objects to be deleted", func(ctx context.Context) error {
		out, err := w.Kubectl(ctx, "get", "-A", "-o", "name", "pods,daemonsets,configmaps,secrets,serviceaccounts,roles,rolebindings,clusterroles,clusterrolebindings")
		if left := regexp.MustCompile(`.*dnsguard.*`).FindAllString(out, -1); len(left) > 0 {
			return fmt.Errorf("left: %q", left)
		}
		return err
	})
}

// runDocumented runs commands of a guide in the repository's root, with the cluster's registry.
// replace holds pairs of a placeholder and its value.
func (w *fixture) runDocumented(command string, replace ...string) {
	w.t.Helper()
	replace = append(replace, "REGISTRY", kubelab.Registry, "--version", "--plain-http --version")
	command = strings.NewReplacer(replace...).Replace(command)
	begin := time.Now()
	out, err := w.Shell(w.timeout(), "../..", command)
	w.t.Logf("%v:\n%s\n%s", time.Since(begin).Round(100*time.Millisecond), command, out)
	w.must(err)
}

// usePrivateRegistry installs and removes dnsguard from a registry that needs a password. Each step
// has an image of its own, because before Kubernetes 1.35 a pod needs no Secret for one that its
// node has.
func (w *fixture) usePrivateRegistry() {
	t := w.t
	t.Helper()
	login, pushed := t.TempDir(), t.TempDir()
	auth := base64.StdEncoding.EncodeToString([]byte("user:secret"))
	config := fmt.Appendf(nil, `{"auths": {%q: {"auth": %q}}}`, kubelab.Registry, auth)
	w.must(os.WriteFile(filepath.Join(login, "config.json"), config, 0o600))
	run := func(command string) {
		t.Helper()
		w.runDocumented("export DOCKER_CONFIG="+login+"\n"+command, "REGISTRY", kubelab.Registry+"/private", "HOST", kubelab.Registry,
			"USER", "user", "PASSWORD", "secret", "amd64", runtime.GOARCH, "dist/", pushed+"/")
	}
	push := func(version string) {
		t.Helper()
		build := guideCommand(t, "start/install.md", "Build the image", "-push")
		run(fmt.Sprintf("%s\n%s -out %q -version %s", w.exportGoCaches(), build, pushed, version))
	}
	step := func(text string) string {
		return guideCommand(t, "start/install.md", "A registry with a password", text)
	}
	remove := func(text string) string { return guideCommand(t, "guide/upgrade.md", "Remove", text) }
	awaitPullFailure := func(label string) {
		t.Helper()
		w.await("a failed pull without the Secret", func(context.Context) error {
			if pods := w.kubectl("-n", "kube-system", "get", "pods", "-l", label); !strings.Contains(pods, "ImagePull") {
				return errors.New(pods)
			}
			return nil
		})
	}
	t.Cleanup(func() {
		w.kubectl("-n", "kube-system", "delete", "--ignore-not-found", "secret/dnsguard-registry", "ds/dnsguard-remove")
	})

	push("private-helm")
	run(step("create secret"))
	run(step("helm install") + "\nkubectl -n kube-system rollout status ds/dnsguard")
	run(remove("helm uninstall"))

	push("private-manifest")
	apply, rollout, _ := strings.Cut(guideCommand(t, "start/install.md", "Without Helm", "install.yaml"), "\n")
	run(apply)
	awaitPullFailure(guardLabel)
	run(step("patch"))
	run(strings.Split(rollout, "\n")[0])
	run(remove("install.yaml"))

	push("private-remove")
	apply, rest, _ := strings.Cut(guideCommand(t, "guide/upgrade.md", "Delete the nftables table", "patch"), "\n")
	run(apply)
	awaitPullFailure("app.kubernetes.io/name=dnsguard-remove")
	run(rest)
}

// expectNoLoss stops the clients of a server, which must all have been answered.
func (w *fixture) expectNoLoss(server netip.AddrPort, stop func() []losses) {
	w.t.Helper()
	<-time.After(queryTimeout + time.Second) // let the last queries time out
	all := stop()
	w.t.Logf("%v: lost %v", server, sum(all, func(losses) bool { return true }))
	for _, l := range all {
		if l.lost > 0 || l.sent == 0 {
			w.t.Errorf("%v: %v", server, l)
		}
	}
}

// releasesOn returns "release=Ready " for each of a node's dnsguard pods, in the order of their
// names.
func (w *fixture) releasesOn(n *node) string {
	w.t.Helper()
	const format = `jsonpath={range .items[*]}{.metadata.labels.app\.kubernetes\.io/instance}=` +
		`{.status.conditions[?(@.type=="Ready")].status} {end}`
	return w.kubectl("-n", "kube-system", "get", "pods",
		"-l", guardLabel, "--field-selector=spec.nodeName="+n.Name, "-o", format)
}

// expectWaiting checks that the pod of the release "other" waits for the main release's, and that
// the operator is told so once in its log and once by the plugin.
func (w *fixture) expectWaiting(n *node) {
	w.t.Helper()
	waiting := w.podOn(n, "app.kubernetes.io/instance=other").Metadata.Name
	w.await("the main release to reject a readiness probe", func(context.Context) error {
		events := w.kubectl("-n", "kube-system", "get", "events", "--field-selector=involvedObject.name="+waiting)
		if !regexp.MustCompile(`Readiness probe failed: .* 503`).MatchString(events) {
			return errors.New(events)
		}
		return nil
	})
	if got := w.releasesOn(n); got != "dnsguard=True other=False " {
		w.t.Errorf("the pods on %s are %q, want only the main release's to be ready", n.Name, got)
	}
	log := w.kubectl("-n", "kube-system", "logs", waiting)
	if strings.Count(log, "uninstall one") != 1 || strings.Contains(log, "socket-unavailable") {
		w.t.Errorf("want one line about the other release:\n%s", log)
	}
	want := strings.TrimSpace(guideCommand(w.t, "start/install.md", "Staged rollout", "warning:"))
	out, err := w.Shell(w.timeout(), ".", "kubectl dnsguard status --all 2>&1 || true")
	if err != nil || strings.Count(out, want) != 1 {
		w.t.Errorf("the plugin does not print %q: %v\n%s", want, err, out)
	}
}

// removeFromNodes deletes the fixture's dnsguard and the table that outlives it, so that both nodes
// are like new ones.
func (w *fixture) removeFromNodes() {
	w.t.Helper()
	w.kubectl("delete", "--cascade=foreground", "-f", dist+"install.yaml")
	for _, n := range []*node{w.with, w.without} {
		_, err := kubelab.Output(w.timeout(), n.Namespace, "nft", "add table inet dnsguard-fail-open; delete table inet dnsguard-fail-open")
		w.must(err)
	}
}

// expectCleanNode checks that a node has no table, interface, route or eBPF program of dnsguard's.
func (w *fixture) expectCleanNode(n *node) {
	w.t.Helper()
	if state := w.networkState(n); strings.Contains(state, "dnsguard") || strings.Contains(state, "169.254.20.10") {
		w.t.Errorf("dnsguard has changed the network of %s:\n%s", n.Name, state)
	}
	if count := w.attachedPrograms(n); count > 0 {
		w.t.Errorf("%d eBPF programs are attached on %s", count, n.Name)
	}
}

// networkState lists a node's netfilter rules, interfaces, addresses and routes.
func (w *fixture) networkState(n *node) string {
	w.t.Helper()
	const script = "nft list ruleset; ip address; ip rule; ip route show table all"
	out, err := kubelab.Output(w.timeout(), n.Namespace, "sh", "-ec", script)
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
func guideCommand(t *testing.T, guide, heading, text string) string {
	t.Helper()
	return commandIn(t, "../../docs/"+guide, heading, text)
}

// commandIn is guideCommand for any Markdown file.
func commandIn(t *testing.T, path, heading, text string) string {
	t.Helper()
	for _, block := range sectionCommands(t, path, heading) {
		if strings.Contains(block, text) {
			return block
		}
	}
	t.Fatalf("%s has no command with %q under %q", path, text, heading)
	return ""
}
