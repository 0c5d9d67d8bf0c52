//go:build linux && system

package node

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// CoreDNS rejects a broken Corefile on reload and keeps running. Its pods crash when they next restart.
func TestBrokenCorefile(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	denied, late := n.addPod("default/denied"), n.addPod("default/late")
	n.denyEgress(denied.IP4)
	d := n.start("a", withShortLease(n)...)
	defer d.stop()
	answered := func(pod *testbed.Pod, timeout time.Duration) bool {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		_, err := testbed.Query(ctx, pod.Namespace, "udp", clusterIP4, serviceName("cart"), dns.TypeA)
		return err == nil
	}
	ipv4, clients := family{clusterIP4, linkLocal4}, []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace}
	n.resolveAll("before the change", ipv4, clients)
	leased := time.Now()
	if answered(denied, time.Second) {
		t.Fatal("the denied pod was answered")
	}

	next := d.proc.ScratchPath("Corefile")
	must(t, os.WriteFile(next, []byte(strings.Replace(n.corefile, "kubernetes", "kubernets", 1)), 0o600))
	must(t, os.Rename(next, d.proc.ScratchPath("etc/coredns/Corefile")))
	d.awaitWarning("plugin kubernets")
	if n.intercepted(n.pod, clusterIP4) || n.intercepted(late, clusterIP4) {
		t.Error("queries are intercepted while kube-dns answers")
	}
	after(leased, idleTime)

	start := time.Now()
	n.crashDNS()
	await(t, "a stale answer", func() bool { return answered(n.pod, 100*time.Millisecond) })
	t.Logf("queries failed for the first %v of the outage", time.Since(start).Round(10*time.Millisecond))
	d.awaitWarning("only because kube-dns is down: Corefile:7: plugin kubernets")
	n.resolveAll("in the outage", ipv4, clients, "timeout:1", "attempts:1")
	for _, pod := range []*testbed.Pod{denied, late} {
		if answered(pod, 500*time.Millisecond) {
			t.Errorf("%v was answered, but has never been allowed", pod)
		}
	}
}
