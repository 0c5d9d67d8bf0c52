package cluster

import (
	"context"
	"fmt"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
)

// TestInstall runs the quick start of docs/guide/install.md with the release's artifacts, and
// then the runbook's commands from outside the cluster.
func TestInstall(t *testing.T) {
	w := sharedFixture(t)
	t.Cleanup(func() {
		w.apply(manifest(t))
		w.disableOn(w.without)
	})
	w.kubectl("delete", "--cascade=foreground", "-f", dist+"install.yaml")
	w.kubectl("label", "node", "--all", "dnsguard.io/off-")

	expand := strings.NewReplacer("dist/", dist, "$CLI", dist+"dnsguard-linux-"+runtime.GOARCH,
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
	quickStart := guide(t, "install.md")[1]
	run(quickStart, `(?s)DNS on this node is fine\..*`+kubelab.ReleaseVersion)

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

	run("$CLI top --all", `(?m)^default/client +4,000 `)
	run("$CLI status --all", `DNS has problems on 0 of 2 nodes\.\n`)
	run("$CLI status --pod $POD", `(?m)^default/client `)
	run("$CLI flush cluster.local --all", "on 2 of 2 nodes")
	run("$CLI explain kubernetes --pod $POD", `(?s)of the pod .* \(forwarded, .*NOERROR`)
	run("$CLI explain kubernetes --pod $POD", `\(cached, `)

	w.answer(&node{w.with.Node, w.netns(w.with, "app=excluded")}, "pod", "udp", kubelab.DNS4, apiName, dns.TypeA)
	run("$CLI flows --pod $EXCLUDED", `EXPIRES\n($EXCLUDED .* kube-system/coredns-.*\n)+$`)

	defer w.startClients(kubelab.DNS4)()
	w.await("a kernel hit in the log", func(ctx context.Context) error {
		_, err := w.Shell(ctx, ".", expand("timeout 3 $CLI log --pod $POD | grep '$POD .* kernel'"))
		return err
	})
}
