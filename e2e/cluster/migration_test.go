package cluster

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestMigration runs the commands of docs/guide/migrate.md on a cluster with NodeLocal
// DNSCache, and then rolls back. Pods query both addresses throughout and must lose no
// UDP query.
func TestMigration(t *testing.T) {
	testenv.RequireSpeed(t)
	w := sharedFixture(t)
	text, err := os.ReadFile("testdata/nodelocal.yaml")
	w.must(err)
	installNodeLocal := func() {
		w.apply(string(text))
		w.kubectl("-n", "kube-system", "rollout", "status", "ds/node-local-dns")
	}
	t.Cleanup(func() {
		w.kubectl("delete", "--ignore-not-found", "-f", "testdata/nodelocal.yaml")
		w.kubectl("-n", "kube-system", "delete", "pod", "-l", "k8s-app=node-local-dns")
		w.apply(manifest(t))
		w.disableOn(w.without)
		w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	})
	w.kubectl("delete", "-f", dist+"install.yaml")
	w.kubectl("label", "node", "--all", "dnsguard.io/off-")
	installNodeLocal()

	during := func(what string, do func()) {
		begin := time.Now()
		stop := w.startClients(nodeLocalDNS, kubelab.DNS4)
		<-time.After(time.Second) // steady state
		do()
		took := time.Since(begin)
		<-time.After(queryTimeout + time.Second) // let the last queries time out
		all := stop()
		t.Logf("%s took %v; lost %v", what, took.Round(time.Second), sum(all, func(losses) bool { return true }))
		for _, l := range all {
			if l.lost > 0 {
				t.Logf("  %v", l)
			}
		}
		if pods := sum(all, func(l losses) bool { return l.pod && l.kind != "TCP" }); pods.lost > 0 {
			t.Errorf("%s: pods lost %v over UDP", what, pods)
		}
	}
	during("the migration", func() {
		for _, command := range guide(t, "migrate.md") {
			begin := time.Now()
			out, err := w.Shell(w.timeout(), "../..", strings.NewReplacer(
				"$NODE", w.with.Name, "make build", "true", "bin/kubectl-dnsguard", "kubectl dnsguard", ">config.yaml", ">/dev/null", "dist/", kubelab.ReleaseDir+"/",
			).Replace(command))
			t.Logf("%v:\n%s\n%s", time.Since(begin).Round(100*time.Millisecond), command, out)
			w.must(err)
		}
	})
	during("the rollback", func() {
		installNodeLocal()
		w.kubectl("delete", "-f", dist+"install.yaml")
	})
}

// nodeLocalDNS is NodeLocal DNSCache's own address.
var nodeLocalDNS = netip.MustParseAddrPort("169.254.20.10:53")

// guide returns the indented code blocks of a guide.
func guide(t *testing.T, path string) (commands []string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../..", "docs", "guide", path))
	if err != nil {
		t.Fatal(err)
	}
	for paragraph := range strings.SplitSeq(string(text), "\n\n") {
		if strings.HasPrefix(paragraph, "    ") {
			commands = append(commands, paragraph)
		}
	}
	if len(commands) == 0 {
		t.Fatalf("%s has no commands", path)
	}
	return commands
}
