//go:build linux && long

package cluster

import (
	"context"
	"errors"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
)

// On a booting node, dnsguard dials the API server's ClusterIP before kube-proxy has rules for it.
// Such a connection keeps its conntrack entry without DNAT, so only a new one can succeed.
func TestStartBeforeKubeProxy(t *testing.T) {
	const dialTimeout = 30 * time.Second // client-go's, which the daemon must not wait for
	w := realTimeFixture(t)
	onNode := func(script string) string {
		out, err := kubelab.Output(w.timeout(), w.with.Namespace, "sh", "-ec", script)
		w.must(err)
		return out
	}
	proxy, err := w.with.Process("kube-proxy")
	w.must(err)
	w.must(syscall.Kill(proxy, syscall.SIGSTOP))
	restartProxy := sync.OnceFunc(func() { w.must(syscall.Kill(proxy, syscall.SIGKILL)) })
	defer restartProxy()
	onNode("nft delete table ip kube-proxy || iptables -t nat -F KUBE-SERVICES")

	// A real network sends no ICMP error for a ClusterIP. The NAT chain stands for that of the CNI.
	onNode(`nft 'table ip boot {
		chain input { type filter hook input priority 0; icmp type destination-unreachable drop; }
		chain postrouting { type nat hook postrouting priority 0; ct state new tcp dport 443 counter; }
	}'`)
	defer onNode("nft delete table ip boot")

	w.kubectl("-n", "kube-system", "delete", "pod", "-l", guardLabel)
	w.await("a connection without DNAT", func(context.Context) error {
		if strings.Contains(onNode("nft list table ip boot"), "packets 0 ") {
			return errors.New("none")
		}
		return nil
	})
	began := time.Now()
	time.Sleep(3 * time.Second) // for the health checks to fail
	restartProxy()
	w.kubectl("-n", "kube-system", "wait", "pod", "-l", guardLabel, "--for=condition=Ready", "--timeout=2m")

	took := time.Since(began)
	t.Logf("ready %v after its first connection", took.Round(100*time.Millisecond))
	if took > dialTimeout-time.Second {
		t.Error("the daemon has waited for its first connection to time out")
	}
	if log := w.kubectl("-n", "kube-system", "logs", "ds/dnsguard"); strings.Contains(log, `"WARN"`) {
		t.Errorf("the daemon has logged a warning:\n%s", log)
	}
}
