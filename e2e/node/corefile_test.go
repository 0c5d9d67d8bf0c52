//go:build linux && system

package node

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// firstAddresses queries a name 40 times and counts the first address of each answer.
func firstAddresses(t *testing.T, from *testbed.Namespace, server netip.AddrPort, name string) map[string]int {
	t.Helper()
	counts := map[string]int{}
	must(t, from.Do(func() error {
		for range 40 {
			m, err := dns.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), server.String())
			if err != nil {
				return err
			}
			if len(m.Answer) == 0 {
				return fmt.Errorf("no answer:\n%v", m)
			}
			counts[dns.Field(m.Answer[0], 1)]++
		}
		return nil
	}))
	return counts
}

// TestClientDependentCorefile checks that pods keep getting their own answers when these
// depend on the client. The override annotation shows what a shared cache would do.
func TestClientDependentCorefile(t *testing.T) {
	t.Parallel()
	const corefile = "tenant.example {\ntemplate IN A {\nanswer \"{{ .Name }} 30 IN A {{ .Remote }}\"\n}\n}\n" + testbed.KubeadmCorefile
	n := newCoreDNSNode(t, corefile)
	pods := []*testbed.Pod{n.addPod("red/web"), n.addPod("blue/web")}
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	if got := d.get("/readyz"); !strings.Contains(got, "Corefile:3: template") {
		t.Errorf("/readyz does not name the line: %s", got)
	}
	for _, pod := range pods {
		if got := firstAddresses(t, pod.Namespace, clusterIP4, "tenant.example."); got[pod.IP4.String()] != 40 {
			t.Errorf("pod %v got %v", pod.IP4, got)
		}
	}
	n.update(func(c *cluster) { c.annotations = `dnsguard.io/intercept: "true"` })
	await(t, "interception with the override", func() bool { return n.intercepted(pods[0], clusterIP4) })
}

// TestAutopath checks that glibc's lookups reach a CoreDNS that expands search lists itself.
func TestAutopath(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, strings.NewReplacer("errors\n", "errors\nautopath @kubernetes\n", "pods insecure", "pods verified").Replace(testbed.KubeadmCorefile))
	want := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, "www.example.com")
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, "www.example.com"); got != want || strings.HasPrefix(got, "EAI") {
		t.Errorf("got %q, without dnsguard %q", got, want)
	}
	if ready := d.get("/readyz"); !strings.Contains(ready, "plugin autopath") || n.intercepted(n.pod, clusterIP4) {
		t.Errorf("want a warning and no interception; /readyz: %s", ready)
	}
}

// TestRecordOrder checks that cached answers vary their order only where CoreDNS does.
func TestRecordOrder(t *testing.T) {
	t.Parallel()
	zones := map[string]struct{ plugin, first string }{
		"plain.test.":    {"", "192.0.2.1"},
		"prefer.test.":   {"loadbalance round_robin {\nprefer 192.0.2.3/32\n}", "192.0.2.3"},
		"shuffled.test.": {"loadbalance", ""},
	}
	corefile := testbed.KubeadmCorefile
	for zone, z := range zones {
		corefile += fmt.Sprintf("\n%[1]s {\nhosts {\n192.0.2.1 %[1]s\n192.0.2.2 %[1]s\n192.0.2.3 %[1]s\n}\n%s\n}\n", zone, z.plugin)
	}
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, corefile)
		if guarded {
			defer n.start("a", intercepting(n)...).stop()
			await(t, "interception", func() bool { return n.intercepted(n.pod, clusterIP4) })
		}
		for zone, z := range zones {
			// The kernel answers the pod, and the listener the host.
			for _, from := range []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace} {
				got := firstAddresses(t, from, clusterIP4, zone)
				if z.first == "" && len(got) < 2 || z.first != "" && got[z.first] != 40 {
					t.Errorf("%s: first addresses %v, want %q (empty: several)", zone, got, z.first)
				}
			}
		}
	})
}

func (n *node) attachedPrograms() int {
	n.t.Helper()
	count, err := n.Node.AttachedPrograms()
	must(n.t, err)
	return count
}

// TestNodeCilium checks that dnsguard detaches when Cilium appears and does not attach after
// a restart, despite the override annotation.
func TestNodeCilium(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.update(func(c *cluster) { c.annotations = `dnsguard.io/intercept: "true"` })
	d := n.start("a", intercepting(n)...)
	if n.attachedPrograms() == 0 {
		t.Fatal("no program is attached without Cilium")
	}
	n.run("ip", "link", "add", "cilium_host", "type", "veth", "peer", "name", "cilium_net")
	await(t, "the programs to be detached", func() bool { return n.attachedPrograms() == 0 })
	d.stop()

	d = n.start("a", intercepting(n)...)
	defer d.stop()
	await(t, "a notice that names the key", func() bool { return strings.Contains(d.get("/readyz"), "intercept.ebpfDataplane") })
	if got := n.attachedPrograms(); got != 0 {
		t.Errorf("%d programs are attached", got)
	}
	sent := 0
	for _, server := range n.servers() {
		for _, from := range []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace} {
			for _, network := range []string{"udp", "tcp"} {
				must(t, n.query(from, network, server, cachedName))
				sent++
			}
		}
	}
	if got := n.upstreamQueries(); got != sent {
		t.Errorf("%d of %d queries reached kube-dns", got, sent)
	}
}
