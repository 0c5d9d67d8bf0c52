//go:build linux && long

package cluster

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
)

// TestInstall runs scripts/quickstart.sh, docs/start/install.md without Helm, with the release's
// artifacts, and the runbook's commands from outside the cluster. The script and the guide apply
// the same manifests, so they share each rollout.
func TestInstall(t *testing.T) {
	const sample = "../../deploy/sample.yaml"
	w := sharedFixture(t)
	t.Cleanup(func() {
		w.kubectl("delete", "--ignore-not-found", "--wait=false", "-f", sample)
		w.kubectl("-n", "kube-system", "scale", "deploy/coredns", "--replicas=2") // in case the script was killed
		w.apply(manifest(t))
		w.disableOn(w.without)
		w.spreadCoreDNS()
		w.kubectl("delete", "--ignore-not-found", "-f", sample) // waits for the namespace
	})
	w.kubectl("delete", "--cascade=foreground", "--wait=false", "-f", dist+"install.yaml")
	quick := newQuickStart(w)
	quick.build() // while the pods terminate
	w.kubectl("delete", "--cascade=foreground", "--ignore-not-found", "-f", dist+"install.yaml")
	w.kubectl("label", "node", "--all", "dnsguard.io/off-")

	expand := strings.NewReplacer("dist/", dist,
		"$POD", "default/"+w.podOn(w.with, "app=client").Metadata.Name,
		"$EXCLUDED", "default/"+w.podOn(w.with, "app=excluded").Metadata.Name).Replace
	run := func(command, want string) {
		t.Helper()
		out, err := w.Shell(w.timeout(), ".", expand(command))
		t.Logf("%s\n%s", command, out)
		if err != nil || !regexp.MustCompile(expand(want)).MatchString(out) {
			t.Errorf("%s: the output does not match %q: %v", command, want, err)
		}
	}
	steps := guideSection(t, "start/install.md", "Without Helm")
	// Two thirds are wasted, but top may see a part of a lookup.
	quick.run("observe", `\nshop/frontend +\d+ +0% +0 +\d+ +6\d% +0 +0 `, `\nshop/worker +\d+ +0% +0 +0 +0% +0 +0 `)
	const rolledOut = `(?s)daemonset.apps/dnsguard (configured|unchanged)\n.*successfully rolled out`
	run(steps[0], rolledOut)
	for range 3 {
		w.answer(w.with, "pod", "udp", kubelab.DNS4, "api.example.com.default.svc.cluster.local.", dns.TypeA)
	}
	w.answer(w.with, "pod", "udp", kubelab.DNS4, apiName, dns.TypeA)
	// Rows list their nodes by name. n2 may have a row of its own, since idle pods are a notice.
	run(steps[1], `(?s)\ndefault/client +4 +0% +0 +3 +75% +0 +0 +<\d.*\nfine +fine +[12] +n1: .*\nobserving +`+kubelab.ReleaseVersion+` +[12] +n1\b`)
	quick.run("cache", `\nshop/frontend +\d+ +[1-9]\d+% `, `\nshop/control +\d+ +0% `)
	run(steps[2], rolledOut+`.*\nserving +`+kubelab.ReleaseVersion+` +[12] +n1\b`)

	// The second query for a name puts it in the kernel cache too.
	const names = 1000
	for i := range 2 * names {
		w.answer(w.with, "pod", "udp", kubelab.DNS4, fmt.Sprintf("n%d.cluster.local.", i/2), dns.TypeTXT)
		w.answer(w.with, "pod", "udp", kubelab.DNS4, apiName, dns.TypeA)
	}
	request := resource.MustParse(w.kubectl("-n", "kube-system", "get", "ds/dnsguard", "-o", "jsonpath={..requests.memory}"))
	used, err := kubelab.MemoryUsage(w.process(w.with, guardLabel))
	w.must(err)
	t.Logf("with %d cached names the container uses %d MiB and requests %v", names, used>>20, &request)
	if used > request.Value() {
		t.Error("the container uses more memory than it requests")
	}

	run("kubectl dnsguard top --all", `(?m)^default/client +4,000 `)
	run("kubectl dnsguard status --all", `DNS is fine on 2 of 2 nodes\.\n`)
	run("kubectl dnsguard status --pod $POD", `(?m)^default/client `)
	run("kubectl dnsguard flush cluster.local --all", "on 2 of 2 nodes")
	run("kubectl dnsguard explain kubernetes --pod $POD", `(?s)of the pod .* \(forwarded, .*NOERROR`)
	run("kubectl dnsguard explain kubernetes --pod $POD", `\(cached, `)

	w.answer(&node{w.with.Node, w.netns(w.with, "app=excluded")}, "pod", "udp", kubelab.DNS4, apiName, dns.TypeA)
	whyNotCached := guideSection(t, "guide/troubleshooting.md", "A workload is not cached")[0]
	run(strings.Replace(whyNotCached, "NAMESPACE/NAME", "$EXCLUDED", 1), `\naccess: .* has opted out`)
	run("kubectl dnsguard flows --pod $EXCLUDED", `EXPIRES\n($EXCLUDED .* kube-system/coredns-.*\n)+$`)

	stop := w.startClients(kubelab.DNS4)
	defer stop()
	w.await("a kernel hit in the log", func(ctx context.Context) error {
		_, err := w.Shell(ctx, ".", expand("timeout 3 kubectl dnsguard log --pod $POD | grep '$POD .* kernel'"))
		return err
	})
	w.await("both nodes in the merged log", func(ctx context.Context) error {
		const both = `timeout 3 kubectl dnsguard log --all | awk '/^n1 /{a=1} /^n2 /{b=1} END{exit !(a&&b)}'`
		_, err := w.Shell(ctx, ".", both)
		return err
	})
	// A container runtime does not stop a command when its client disconnects. This one writes
	// nothing, so it gets no SIGPIPE either.
	processes := fmt.Sprintf("/proc/%d/root/proc/[0-9]*", w.process(w.with, guardLabel))
	run(`kubectl dnsguard log --pod $POD --name nothing &
		until grep -qs nothing `+processes+`/cmdline; do sleep 0.1; done
		kill -KILL $! && echo killed`, "^killed\n")
	w.await("the logs on the node to end", func(context.Context) error {
		left, err := filepath.Glob(processes)
		if err == nil && len(left) != 1 {
			err = fmt.Errorf("the container has the processes %q, want only the daemon", left)
		}
		return err
	})
	stop()

	quick.run("outage", `deploy/frontend .*\n +\d+ ok\n\$`, `deploy/control .*\n( +\d+ failed: .*\n)+\$`)
	time.Sleep(3 * time.Second) // for kube-proxy and dnsguard to notice the recovery
	run("kubectl dnsguard status", `^DNS is fine`)
	time.Sleep(12 * time.Second) // until the control's last untimed loss has been counted
	run("kubectl dnsguard status", `^DNS is fine`)
	quick.writeSamples()
}
