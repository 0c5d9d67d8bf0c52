package cluster

import (
	"context"
	"fmt"
	"net/netip"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
)

// TestRBAC checks that without its permissions dnsguard names a missing one, DNS keeps
// working, and it recovers when they return. The manifest's permissions must suffice.
func TestRBAC(t *testing.T) {
	w := sharedFixture(t)
	w.apply(strings.ReplaceAll(manifest(t), "verbs: [list, watch]", "verbs: [get]"))
	w.kubectl("-n", "kube-system", "delete", "pod", "-l", guardLabel)
	forbidden := regexp.MustCompile(`cannot (?:list|watch) resource "[a-z]+"`)
	var output string
	w.await("dnsguard to report a missing permission", func(ctx context.Context) error {
		out, err := w.Kubectl(ctx, "-n", "kube-system", "exec", "ds/dnsguard", "--", "dnsguard", "health", "--ready")
		if output = forbidden.FindString(out + fmt.Sprint(err)); output == "" {
			return fmt.Errorf("%q, %w", out, err)
		}
		return nil
	})
	t.Logf("reported: %s", output)
	for _, server := range []netip.AddrPort{kubelab.DNS4, kubelab.DNS6} {
		w.answer(w.with, "pod", "udp", server, apiName, dns.TypeA)
	}
	w.apply(manifest(t))
	w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")

	w.rollGuard()
	if log := w.kubectl("-n", "kube-system", "logs", "ds/dnsguard"); strings.Contains(log, "forbidden") {
		t.Errorf("dnsguard lacks a permission:\n%s", log)
	}
}

// definition is a minimal CustomResourceDefinition that accepts any fields.
const definition = `apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: %[1]s.%[2]s}
spec:
  group: %[2]s
  scope: Namespaced
  names: {plural: %[1]s, kind: %[3]s}
  versions:
    - name: %[4]s
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
`

// TestChart checks that the API server accepts the chart, with monitoring and with each
// preset.
func TestChart(t *testing.T) {
	w := sharedFixture(t)
	rendered := t.TempDir()
	if out, err := exec.CommandContext(t.Context(), "go", "run", "-C", filepath.Join("../..", "deploy"), "./render", rendered).CombinedOutput(); err != nil {
		t.Fatalf("render: %v\n%s", err, out)
	}
	for _, d := range [][4]string{
		{"podmonitors", "monitoring.coreos.com", "PodMonitor", "v1"},
		{"prometheusrules", "monitoring.coreos.com", "PrometheusRule", "v1"},
	} {
		w.apply(fmt.Sprintf(definition, d[0], d[1], d[2], d[3]))
		w.kubectl("wait", "--for=condition=Established", "crd/"+d[0]+"."+d[1])
	}
	w.apply("{apiVersion: v1, kind: Namespace, metadata: {name: openshift-dns}}")
	files, err := filepath.Glob(filepath.Join(rendered, "*.yaml"))
	w.must(err)
	if len(files) == 0 {
		t.Fatalf("rendered: %v", files)
	}
	for _, file := range files {
		w.kubectl("apply", "--dry-run=server", "-f", file)
	}
}

// TestSwitch checks the two ways in which interception is turned off for the whole
// cluster.
func TestSwitch(t *testing.T) {
	w := sharedFixture(t)
	intercepting := func(want bool) {
		t.Helper()
		begin := time.Now()
		w.await("the switch", func(context.Context) error {
			if n := w.metric(w.metricsPath(), "dnsguard_intercept_active"); n > 0 != want {
				return fmt.Errorf("%v addresses are intercepted", n)
			}
			return nil
		})
		if took := time.Since(begin); took > 10*time.Second {
			t.Errorf("it took %v", took)
		}
	}
	intercepting(true)
	w.kubectl("annotate", "-n", "kube-system", "service", "kube-dns", "dnsguard.io/intercept=false")
	intercepting(false)
	w.kubectl("annotate", "-n", "kube-system", "service", "kube-dns", "dnsguard.io/intercept-")
	intercepting(true)

	// A Corefile whose answers depend on the client has the same effect.
	// Only dnsguard mounts the imported file, so CoreDNS itself is not affected.
	corefile := w.kubectl("-n", "kube-system", "get", "configmap", "coredns", "-o", "jsonpath={.data.Corefile}")
	patch := func(corefile, override string) {
		w.kubectl("-n", "kube-system", "patch", "configmap", "coredns", "-p", fmt.Sprintf(`{"data": {"Corefile": %q, "acl.override": %s}}`, corefile, override))
		w.rollGuard()
	}
	patch(strings.Replace(corefile, "errors\n", "errors\nimport /etc/coredns/*.override\n", 1), `"acl {\nallow net 10.0.0.0/8\nblock\n}\n"`)
	intercepting(false)
	patch(corefile, "null")
	intercepting(true)
}

// TestRemove checks that NodeLocal DNSCache's address is served, and that the
// documented uninstallation leaves nothing on the node.
func TestRemove(t *testing.T) {
	w := sharedFixture(t)
	for _, network := range []string{"udp", "tcp"} {
		for _, place := range []string{"pod", "node"} {
			w.answer(w.with, place, network, netip.MustParseAddrPort("169.254.20.10:53"), apiName, dns.TypeA)
		}
	}
	t.Cleanup(func() {
		w.apply(manifest(t))
		w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	})
	const remove = dist + "remove.yaml"
	w.kubectl("delete", "-f", dist+"install.yaml")
	w.kubectl("apply", "-f", remove)
	w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard-remove")
	w.kubectl("delete", "-f", remove)
	rules, err := kubelab.Output(w.timeout(), w.with.Namespace, "sh", "-c", "nft list ruleset && ip link && ip route show table all")
	w.must(err)
	if strings.Contains(rules, "dnsguard") {
		t.Errorf("left on the node:\n%s", rules)
	}
	w.answer(w.with, "pod", "udp", kubelab.DNS4, apiName, dns.TypeA)
}
