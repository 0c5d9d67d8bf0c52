//go:build linux && long

package cluster

import (
	"context"
	"fmt"
	"net/netip"
	"os"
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
	forbidden := regexp.MustCompile(`lacks an RBAC permission: grant its ServiceAccount list and watch on .* cannot (?:list|watch) resource "[a-z]+"`)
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
// preset, and the install guide's monitoring objects.
func TestChart(t *testing.T) {
	w := sharedFixture(t)
	for _, d := range [][4]string{
		{"podmonitors", "monitoring.coreos.com", "PodMonitor", "v1"},
		{"prometheusrules", "monitoring.coreos.com", "PrometheusRule", "v1"},
	} {
		w.apply(fmt.Sprintf(definition, d[0], d[1], d[2], d[3]))
		w.kubectl("wait", "--for=condition=Established", "crd/"+d[0]+"."+d[1])
	}
	w.apply("apiVersion: v1\nkind: Namespace\nmetadata: {name: openshift-dns}")
	const chart = "../../deploy/helm/dnsguard"
	presets, err := os.ReadDir(chart + "/presets")
	w.must(err)
	variants := []string{"-n kube-system --set podMonitor.enabled=true,prometheusRule.enabled=true"}
	for _, preset := range presets {
		namespace := "kube-system"
		if preset.Name() == "openshift.yaml" {
			namespace = "openshift-dns"
		}
		variants = append(variants, "-n "+namespace+" -f presets/"+preset.Name())
	}
	for _, flags := range variants {
		// kubectl fails on empty input, so an error of Helm's fails the pipeline.
		_, err := w.Shell(w.timeout(), chart, "helm template dnsguard . --kube-version 1.25.0 "+flags+" | kubectl apply --dry-run=server -f -")
		w.must(err)
	}
	alerts := guideCommand(t, "start/install.md", "Without Helm", "podmonitor.yaml")
	_, err = w.Shell(w.timeout(), "../..", alerts+" --dry-run=server")
	w.must(err)
}

// TestSwitch checks the two ways in which interception is turned off for the whole
// cluster.
func TestSwitch(t *testing.T) {
	w := realTimeFixture(t)
	intercepting := func(want bool) {
		t.Helper()
		begin := time.Now()
		w.await("the switch", func(context.Context) error {
			if n := w.metric(w.metricsPath(w.with), "dnsguard_intercept_active"); n > 0 != want {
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

	// As with AKS Engine, coredns-custom has a key Corefile. It must neither replace the real one
	// nor be lost.
	w.kubectl("-n", "kube-system", "create", "configmap", "coredns-custom", "--from-literal=Corefile=example {\nwhoami\n}")
	defer w.kubectl("-n", "kube-system", "delete", "configmap", "coredns-custom")
	w.rollGuard()
	intercepting(true)
	patch("import custom/Corefile*\n"+corefile, "null")
	intercepting(false)
	patch(corefile, "null")
	intercepting(true)
}
