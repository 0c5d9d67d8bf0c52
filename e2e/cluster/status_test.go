//go:build linux && long

package cluster

import (
	"context"
	"fmt"
	"regexp"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
)

// impostor is a tenant's pod that looks like dnsguard's, on the node that has none.
const impostor = `
apiVersion: v1
kind: Pod
metadata: {name: impostor, labels: {app.kubernetes.io/name: dnsguard}}
spec:
  nodeName: n2
  hostNetwork: true
  terminationGracePeriodSeconds: 0
  containers: [{name: dnsguard, image: localhost/pause, imagePullPolicy: Never}]
`

// TestStatus runs kubectl dnsguard status --all. It must ignore a tenant's pod, and name the node
// without dnsguard and a CoreDNS pod that hangs.
func TestStatus(t *testing.T) {
	w := sharedFixture(t)
	w.apply(impostor)
	t.Cleanup(func() { w.kubectl("delete", "pod", "impostor") })
	w.kubectl("wait", "--for=condition=Ready", "pod/impostor")
	output := ""
	prints := func(patterns ...string) func(context.Context) error {
		return func(ctx context.Context) error {
			var err error
			output, err = w.Kubectl(ctx, "dnsguard", "status", "--all") // exits 1 if DNS is unhealthy
			for _, pattern := range patterns {
				if !regexp.MustCompile(pattern).MatchString(output) {
					return fmt.Errorf("output %q, %w", output, err)
				}
			}
			return nil
		}
	}
	// Failures that earlier tests caused are reported for a minute.
	healthy := prints("DNS is fine on 1 of 1 node.", `\nfine +fine +1 +n1: `, `\nserving +`+kubelab.ReleaseVersion+` +1 +n1\n`, `\nnode n2: .*dnsguard.io/off`)
	w.await("a healthy cluster", func(ctx context.Context) error {
		w.answer(w.with, "pod", "udp", kubelab.DNS4, apiName, dns.TypeA) // idle pods are a notice
		return healthy(ctx)
	})

	name, process := w.podOn(w.with, dnsLabel).Metadata.Name, w.process(w.with, dnsLabel)
	w.must(syscall.Kill(process, syscall.SIGSTOP))
	t.Cleanup(func() { _ = syscall.Kill(process, syscall.SIGCONT) }) // kubelet may have replaced it
	w.await("the pod that hangs to be named", prints("DNS has problems on 1 of 1 node.", "No probe of DNS pod kube-system/"+name, `\ndegraded +dns-pods-unreachable +1 +n1: This node .*reach.*`+name))
	t.Log(output)
}
