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

// TestRights: without its rights a new dnsguard says which it lacks, pods are answered all
// the same, and it is ready when they are back. Those that the manifest gives are all that it
// asks for.
func TestRights(t *testing.T) {
	w := sharedWorld(t)
	w.apply(strings.ReplaceAll(manifest(t), "verbs: [list, watch]", "verbs: [get]"))
	w.kubectl("-n", "kube-system", "delete", "pod", "-l", guardLabel)
	lacks := regexp.MustCompile(`cannot (?:list|watch) resource "[a-z]+"`)
	var said string
	w.await("dnsguard to say which right it lacks", func(ctx context.Context) error {
		out, err := w.Kubectl(ctx, "-n", "kube-system", "exec", "ds/dnsguard", "--", "dnsguard", "health", "--ready")
		if said = lacks.FindString(out + fmt.Sprint(err)); said == "" {
			return fmt.Errorf("%q, %w", out, err)
		}
		return nil
	})
	t.Logf("without rights dnsguard says: %s", said)
	for _, server := range []netip.AddrPort{kubelab.DNS4, kubelab.DNS6} {
		w.answer(w.with, "pod", "udp", server, apiName, dns.TypeA)
	}
	w.apply(manifest(t))
	w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")

	w.rollGuard()
	if log := w.kubectl("-n", "kube-system", "logs", "ds/dnsguard"); strings.Contains(log, "forbidden") {
		t.Errorf("dnsguard lacks a right:\n%s", log)
	}
}

// definition is a kind that others bring to a cluster, as far as what is applied needs it:
// the API server knows its name, and takes any fields.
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

// TestChart: the API server takes the chart, with its monitoring and with each preset.
func TestChart(t *testing.T) {
	w := sharedWorld(t)
	rendered := t.TempDir()
	// Built as that module's tests are: what they have compiled is there.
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

// TestSwitch: what has every pod's queries take the ordinary path. An annotation does so within seconds.
func TestSwitch(t *testing.T) {
	w := sharedWorld(t)
	taken := func(want bool) {
		t.Helper()
		begin := time.Now()
		w.await("the switch", func(context.Context) error {
			if n := w.metric(w.guardPage(), "dnsguard_intercept_active"); n > 0 != want {
				return fmt.Errorf("%v addresses are answered", n)
			}
			return nil
		})
		if took := time.Since(begin); took > 10*time.Second {
			t.Errorf("it took %v", took)
		}
	}
	taken(true)
	w.kubectl("annotate", "-n", "kube-system", "service", "kube-dns", "dnsguard.io/intercept=false")
	taken(false)
	w.kubectl("annotate", "-n", "kube-system", "service", "kube-dns", "dnsguard.io/intercept-")
	taken(true)

	// So do rules of CoreDNS's by the client's address. A new pod sees them at once.
	rule := func(text string) {
		w.kubectl("-n", "kube-system", "patch", "configmap", "coredns", "-p", fmt.Sprintf(`{"data": {"rule.override": %s}}`, text))
		w.rollGuard()
	}
	rule(`"allow net 10.0.0.0/8"`)
	taken(false)
	rule("null")
	taken(true)
}

// TestRemove: pods and nodes are answered at NodeLocal DNSCache's address as well, and the guide's
// way to remove dnsguard leaves nothing behind.
func TestRemove(t *testing.T) {
	w := sharedWorld(t)
	for _, network := range []string{"udp", "tcp"} {
		for _, place := range []string{"pod", "node"} {
			w.answer(w.with, place, network, netip.MustParseAddrPort("169.254.20.10:53"), apiName, dns.TypeA)
		}
	}
	t.Cleanup(func() {
		w.apply(manifest(t))
		w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	})
	const remove = "../../deploy/remove.yaml"
	w.kubectl("delete", "-f", "../../deploy/daemonset.yaml")
	w.kubectl("apply", "-f", remove)
	w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard-remove")
	w.kubectl("delete", "-f", remove)
	rules, err := kubelab.Output(w.soon(), w.with.Namespace, "nft", "list", "ruleset")
	w.must(err)
	if strings.Contains(rules, "dnsguard") {
		t.Errorf("left on the node:\n%s", rules)
	}
	w.answer(w.with, "pod", "udp", kubelab.DNS4, apiName, dns.TypeA)
}
