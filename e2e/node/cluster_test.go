package node

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestNodeClusterBreaks: the source of the cluster's objects breaks while the
// daemon runs. DNS and guard keep what was known, and follow when it is back.
func TestNodeClusterBreaks(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", guardOnly()...)
	defer d.stop()
	c := n.pinnedClients()
	check := func(what string) {
		t.Helper()
		d.awaitLog("msg=warning about=kubernetes", what)
		await(t, "a warning", func() bool {
			body := d.get("/readyz")
			return strings.HasPrefix(body, "ok\nwarning: kubernetes: out of date: ") && strings.Contains(body, what)
		})
		if err := n.query(n.Node.Namespace, "udp", loopback53, cachedName); err != nil {
			t.Errorf("%s: %v", what, err)
		}
		if _, out := n.command("flows", "--config", d.config); strings.Count(out, " live ") < len(c.clients) {
			t.Errorf("%s: flows are not judged as before:\n%s", what, out)
		}
	}
	if err := os.WriteFile(n.clusterFile(), []byte("kind: Service\napiVersion: v1\nmetadata: {name: kube-dns\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	check("is refused")
	if err := os.Remove(n.clusterFile()); err != nil {
		t.Fatal(err)
	}
	check("no such file")
	c.end()
	undisturbed(t, d, c.clients)

	n.update(func(c *cluster) { c.removeEndpoint(n.dns[0]) })
	d.awaitLog("warning cleared", "about=kubernetes")
	await(t, "the guard to follow", func() bool { return d.metric("dnsguard_guard_deleted_total") > 0 })
}

// TestNodeClusterBehind: kube-proxy hears of a DNS pod that the daemon does not
// know, since its source is broken, or lags without a word. Its answers are not
// lost.
func TestNodeClusterBehind(t *testing.T) {
	t.Parallel()
	t.Run("broken", func(t *testing.T) { clusterBehind(t, true) })
	t.Run("late", func(t *testing.T) { clusterBehind(t, false) })
}

func clusterBehind(t *testing.T, broken bool) {
	n := newNode(t)
	newcomer := n.dns[1]
	n.update(func(c *cluster) { c.removeEndpoint(newcomer) })
	if err := n.DNS.SetEndpoints(testbed.Endpoints(n.dns[0])...); err != nil {
		t.Fatal(err)
	}
	d := n.start("a", guardOnly()...)
	defer d.stop()
	if broken {
		if err := os.WriteFile(n.clusterFile(), []byte("kind: Service\napiVersion: v1\nmetadata: {name: kube-dns\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		d.awaitLog("msg=warning about=kubernetes", "is refused")
	} else {
		await(t, "the guard to know the cluster", func() bool {
			return d.metric("dnsguard_guard_state_info") == 1 && d.metric("dnsguard_guard_state_info", `state="waiting"`) == 0
		})
	}
	if err := n.DNS.SetEndpoints(testbed.Endpoints(newcomer)...); err != nil {
		t.Fatal(err)
	}
	for range 50 {
		if err := n.query(n.pod.Namespace, "udp", clusterIP4, cachedName); err != nil {
			t.Error(err)
		}
	}
	if line := d.logged("deleted=true", "client="+n.pod.IP4.String()); line != "" {
		t.Errorf("a living flow was deleted: %s", line)
	}
	if _, out := n.command("flows", "--config", d.config); !strings.Contains(out, "endpoint_unknown") {
		t.Errorf("the flows:\n%s", out)
	}

	// The newcomer is heard of.
	n.update(func(c *cluster) { c.setEndpoint(newcomer, "") })
	if broken {
		d.awaitLog("warning cleared", "about=kubernetes")
	}
	await(t, "its flows to be in order", func() bool { return d.metric("dnsguard_guard_flows", `verdict="live"`) > 0 })
	if line := d.logged("deleted=true", "client="+n.pod.IP4.String()); line != "" {
		t.Errorf("a living flow was deleted: %s", line)
	}
}

// TestNodeGuardRestart: a DNS pod dies and leaves while the daemon is away. Its
// flows go soon after the start.
func TestNodeGuardRestart(t *testing.T) {
	n := newNode(t)
	d := n.start("a", guardOnly()...)
	c := n.pinnedClients()
	dead, alive := n.dns[0], n.dns[1]
	d.stop()
	if err := n.DNS.SetEndpoints(testbed.Endpoints(alive)...); err != nil {
		t.Fatal(err)
	}
	if err := dead.Kill(); err != nil {
		t.Fatal(err)
	}
	n.update(func(c *cluster) { c.removeEndpoint(dead) })
	d = n.start("b", guardOnly()...)
	defer d.stop()
	started := time.Now()
	victims := c.at(dead)
	await(t, "the flows to be purged", func() bool {
		return d.metric("dnsguard_guard_deleted_total", `reason="endpoint_gone"`) >= float64(len(victims))
	})
	t.Logf("purged %v after the start", time.Since(started))
	purged := time.Now()
	<-time.After(700 * time.Millisecond) // of answers
	c.end()
	t.Logf("healed %v after that", healed(t, victims, purged, 200*time.Millisecond))
	undisturbed(t, d, c.at(alive))
}

// TestNodeMemory: what the whole daemon needs when idle, and that it serves
// without an API server.
func TestNodeMemory(t *testing.T) {
	t.Parallel()
	kubeconfig := func(n *node) string {
		file := filepath.Join(n.dir, "kubeconfig")
		text := "apiVersion: v1\nkind: Config\ncurrent-context: c\ncontexts: [{name: c, context: {cluster: c, user: u}}]\nclusters: [{name: c, cluster: {server: 'https://127.0.0.1:1'}}]\nusers: [{name: u, user: {token: t}}]\n"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	for name, kubernetes := range map[string]func(*node) string{
		"a file": func(n *node) string { return fmt.Sprintf("{source: file, file: %s, nodeName: node1}", n.clusterFile()) },
		"an API server out of reach": func(n *node) string {
			return fmt.Sprintf("{source: api, kubeconfig: %s, nodeName: node1}", kubeconfig(n))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			start := time.Now()
			d := n.launch("a", append(intercepting(n), "kubernetes: "+kubernetes(n), "log: {level: info, format: json}")...)
			defer d.stop()
			await(t, "queries to be taken", func() bool {
				return d.metric("dnsguard_intercept_active", fmt.Sprintf("address=%q", clusterIP4)) == 1
			})
			took := time.Since(start)
			t.Logf("took queries %v after the start", took)
			if away := name != "a file"; away && took < 10*time.Second {
				t.Error("that is before it can know whether it may")
			}
			for range 100 {
				if err := n.query(n.pod.Namespace, "udp", clusterIP4, cachedName); err != nil {
					t.Fatal(err)
				}
			}
			if !n.intercepted(n.pod, clusterIP4) {
				t.Error("queries are not taken")
			}
			<-time.After(2 * time.Second) // idle
			rss := residentMiB(t, d.proc)
			t.Logf("resident: %.1f MiB; /readyz: %s", rss, d.get("/readyz"))
			if rss > 40 {
				t.Errorf("%.1f MiB are resident, more than 40", rss)
			}
		})
	}
}

// residentMiB is the resident memory of a process.
func residentMiB(t *testing.T, p *testbed.Process) float64 {
	t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid()))
	if err != nil {
		t.Fatal(err)
	}
	m := regexp.MustCompile(`VmRSS:\s*(\d+) kB`).FindSubmatch(status)
	if m == nil {
		t.Fatalf("no VmRSS in %s", status)
	}
	kib, err := strconv.Atoi(string(m[1]))
	if err != nil {
		t.Fatal(err)
	}
	return float64(kib) / 1024
}
