//go:build linux && system

package node

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// While the API server is unreachable, the resolver and the guard use the last
// known state.
func TestNodeWatchFailure(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", guardOnly()...)
	defer d.stop()
	c := n.pinnedClients()
	n.disconnectAPI()
	d.awaitWarning("warning: watch-failing: a watch is out of date: ")
	d.expectReady()
	must(t, n.query(n.Node.Namespace, "udp", loopback53, cachedName))
	if _, out := n.command("flows", "--config", d.config); strings.Count(out, " live ") < len(c.clients) {
		t.Errorf("flows are no longer classified as live:\n%s", out)
	}
	c.end()
	wantUndisturbed(t, d, c.clients)

	n.update(func(c *cluster) { c.removeEndpoint(n.dns[0]) })
	n.connectAPI()
	d.awaitLog("warning cleared", "code=watch-failing")
	await(t, "the guard to purge flows", func() bool { return d.metric("dnsguard_guard_deleted_total") > 0 })
}

// If kube-proxy learns of a new endpoint before dnsguard does, the guard must keep its
// flows.
func TestNodeWatchLag(t *testing.T) {
	t.Parallel()
	t.Run("broken", func(t *testing.T) { clusterBehind(t, true) })
	t.Run("late", func(t *testing.T) { clusterBehind(t, false) })
}

func clusterBehind(t *testing.T, broken bool) {
	n := newNode(t)
	added := n.dns[1]
	n.update(func(c *cluster) { c.removeEndpoint(added) })
	if err := n.DNS.SetEndpoints(testbed.Endpoints(n.dns[0])...); err != nil {
		t.Fatal(err)
	}
	d := n.start("a", guardOnly()...)
	defer d.stop()
	if broken {
		n.disconnectAPI()
		d.awaitWarning("watch-failing")
	} else {
		await(t, "the guard to sync", func() bool {
			return d.metric("dnsguard_guard_state_info") == 1 && d.metric("dnsguard_guard_state_info", `state="waiting"`) == 0
		})
	}
	if err := n.DNS.SetEndpoints(testbed.Endpoints(added)...); err != nil {
		t.Fatal(err)
	}
	for range 50 {
		if err := n.query(n.pod.Namespace, "udp", clusterIP4, cachedName); err != nil {
			t.Error(err)
		}
	}
	if line := d.logged("deleted=true", "client="+n.pod.IP4.String()); line != "" {
		t.Errorf("a live flow was deleted: %s", line)
	}
	if _, out := n.command("flows", "--config", d.config); !strings.Contains(out, "endpoint_unknown") {
		t.Errorf("no flow has an unknown endpoint:\n%s", out)
	}

	// dnsguard catches up.
	n.update(func(c *cluster) { c.setEndpoint(added, "") })
	if broken {
		n.connectAPI()
		d.awaitLog("warning cleared", "code=watch-failing")
	}
	await(t, "its flows to be classified as live", func() bool { return d.metric("dnsguard_guard_flows", `verdict="live"`) > 0 })
	if line := d.logged("deleted=true", "client="+n.pod.IP4.String()); line != "" {
		t.Errorf("a live flow was deleted: %s", line)
	}
}

// Flows to a DNS pod that was removed while the daemon was down are purged after it
// starts.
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
	<-time.After(700 * time.Millisecond) // let the clients send more queries
	c.end()
	t.Logf("clients recovered %v later", recoveryTime(t, victims, purged, 200*time.Millisecond))
	wantUndisturbed(t, d, c.at(alive))
}

// TestNodeMemory checks the idle daemon's resident memory.
func TestNodeMemory(t *testing.T) {
	if testenv.Race {
		t.Skip("the race detector's shadow memory would count as resident")
	}
	t.Parallel()
	n := newNode(t)
	d := n.start("a", append(intercepting(n), "log: {level: info, format: json}")...)
	defer d.stop()
	for range 100 {
		if err := n.query(n.pod.Namespace, "udp", clusterIP4, cachedName); err != nil {
			t.Fatal(err)
		}
	}
	if !n.intercepted(n.pod, clusterIP4) {
		t.Error("queries are not intercepted")
	}
	<-time.After(2 * time.Second) // idle
	rss := residentMiB(t, d.proc)
	t.Logf("resident: %.1f MiB; /readyz: %s", rss, d.get("/readyz"))
	if rss > 48 { // measured: 37 to 40, of which 23 are pages of the binary
		t.Errorf("%.1f MiB are resident, more than 48", rss)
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
