//go:build linux && system

// Guarantee: stale conntrack entries are purged, and live ones are kept.

package node

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/admin/inspect"
)

// recoveryTime returns how long after since the slowest client got an answer. It fails
// the test if a query sent after the grace period failed.
func recoveryTime(t *testing.T, clients []*pinned, since time.Time, grace time.Duration) time.Duration {
	t.Helper()
	var worst time.Duration
	for _, p := range clients {
		took := time.Duration(-1)
		for _, o := range p.outcomes {
			switch after := o.Sent.Sub(since); {
			case after < 0:
			case o.Err == nil && took < 0:
				took = after + o.Took
			case o.Err != nil && after > grace:
				t.Errorf("client %v: a query %v after the event: %v", p.Local, after, o.Err)
			}
		}
		if took < 0 {
			t.Errorf("client %v never recovered", p.Local)
		}
		worst = max(worst, took)
	}
	return worst
}

// wantUndisturbed checks that clients of a healthy DNS pod lost no query and kept their
// conntrack entries.
func wantUndisturbed(t *testing.T, d *daemon, clients []*pinned) {
	t.Helper()
	for _, p := range clients {
		if failed := p.outcomes.Failed(); failed > 0 {
			t.Errorf("client %v of the healthy DNS pod: %d queries failed", p.Local, failed)
		}
		f, ok, err := d.n.Node.FlowOf(p.Local, clusterIP4)
		if err != nil || !ok || f.Endpoint.Addr() != p.endpoint {
			t.Errorf("flow of client %v of the healthy DNS pod: %v, %v, %v", p.Local, f, ok, err)
		}
		if line := d.logged("deleted=true", p.Local.String()); line != "" {
			t.Errorf("a live flow was deleted: %s", line)
		}
	}
}

// TestNodeGuard removes a dead DNS pod from the EndpointSlice while kube-proxy lags.
// With a single endpoint, every recreated entry points to the dead pod.
func TestNodeGuard(t *testing.T) {
	n := newNode(t)
	d := n.start("a", guardOnly()...)
	defer d.stop()
	c := n.pinnedClients()
	dead, alive := n.dns[0], n.dns[1]
	victims := c.at(dead)

	// The outdated rules list only the dead pod, so every recreated flow points to it.
	if err := n.DNS.SetEndpoints(testbed.Endpoints(dead)...); err != nil {
		t.Fatal(err)
	}
	n.Node.Proxy.Hold()
	if err := dead.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := n.DNS.SetEndpoints(testbed.Endpoints(alive)...); err != nil { // held
		t.Fatal(err)
	}
	n.update(func(c *cluster) { c.removeEndpoint(dead) })
	updated := time.Now()
	await(t, "the flows to be purged", func() bool {
		return d.metric("dnsguard_guard_deleted_total", `reason="endpoint_gone"`) >= float64(len(victims))
	})
	t.Logf("purged %v after the EndpointSlice changed", time.Since(updated))
	await(t, "flows recreated by the old rules", func() bool { return d.metric("dnsguard_guard_recreated_total") >= 3 })
	if err := n.Node.Proxy.Release(); err != nil {
		t.Fatal(err)
	}
	released := time.Now()
	<-time.After(700 * time.Millisecond) // collect more outcomes
	c.end()
	t.Logf("recovered %v after the rules changed", recoveryTime(t, victims, released, 200*time.Millisecond))
	wantUndisturbed(t, d, c.at(alive))

	line := d.awaitLog("deleted=true", victims[0].Local.String())
	for _, want := range []string{"frontend=10.96.0.10:53", "endpoint=" + dead.Endpoints()[0].String(), "service=kube-system/kube-dns", "reason=endpoint_gone"} {
		if !strings.Contains(line, want) {
			t.Errorf("the audit log lacks %s: %s", want, line)
		}
	}
	if d.logged("deleted=true", "by_event=true") == "" {
		t.Error("no flow was deleted by an event")
	}
	if n := d.metric("dnsguard_guard_purge_latency_seconds_count"); n == 0 {
		t.Error("the purge latency was not measured")
	}
	t.Logf("purge latency: %v s in total for %v purges", d.metric("dnsguard_guard_purge_latency_seconds_sum"), d.metric("dnsguard_guard_purge_latency_seconds_count"))
}

// TestNodeGuardTerminating gracefully deletes a DNS pod whose process is already dead.
// kube-proxy 1.37 keeps its entries until the endpoint stops serving, 10 s later.
func TestNodeGuardTerminating(t *testing.T) {
	n := newNode(t)
	d := n.start("a", guardOnly()...)
	defer d.stop()
	c := n.pinnedClients()
	dead, alive := n.dns[0], n.dns[1]
	// An endpoint counts as unresponsive only if it has answered a probe before, since a
	// policy may block probes. The first is sent within a second. Health checks use the
	// same query, so the count alone is not enough.
	probe := testbed.Question{Name: "cluster.local.", Type: dns.TypeSOA}
	<-time.After(1500 * time.Millisecond)
	await(t, "probes of the endpoints", func() bool { return dead.Server.Counts()[probe] >= len(dead.Endpoints()) })
	if err := n.DNS.SetEndpoints(testbed.Endpoints(alive)...); err != nil {
		t.Fatal(err)
	}
	if err := dead.Kill(); err != nil {
		t.Fatal(err)
	}
	killed := time.Now()
	n.update(func(c *cluster) { c.setEndpoint(dead, "{ready: false, serving: true, terminating: true}") })
	await(t, "the flows to be purged", func() bool {
		return d.metric("dnsguard_guard_deleted_total", `reason="terminating_unresponsive"`) > 0
	})
	if s := fmt.Sprint(d.status().Facts); !strings.Contains(s, "unresponsive endpoints") || !strings.Contains(s, dead.Endpoints()[0].String()) {
		t.Errorf("the status does not report the dead endpoint: %s", s)
	}
	<-time.After(700 * time.Millisecond) // collect more outcomes
	c.end()
	t.Logf("recovered %v after the pod was killed and the EndpointSlice changed", recoveryTime(t, c.at(dead), killed, 1500*time.Millisecond))
	wantUndisturbed(t, d, c.at(alive))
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

// TestNodeGuardZones checks that the guard sees the conntrack zones of the persistent
// rules: one for link-local addresses, one for a ClusterIP that another agent marks
// NOTRACK.
func TestNodeGuardZones(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", append(intercepting(n), "intercept: {mode: cluster-ip, exclude: [0.0.0.0/0]}")...)
	defer d.stop()
	nft(t, n.Node.Namespace, "table ip another { chain c { type filter hook prerouting priority raw; ip daddr 10.96.0.10 udp dport 53 notrack; }; }")
	for server, zone := range map[netip.AddrPort]string{linkLocal4: `"zone": 5353`, clusterIP4: `"zone": 5354`} {
		await(t, "a flow with "+zone, func() bool {
			_ = n.query(n.pod.Namespace, "udp", server, cachedName)
			return strings.Contains(d.get("/flows"), zone)
		})
	}
}

// TestNodeGuardServices checks that only the configured Services are guarded, and that
// a missing one causes a warning until it is created.
func TestNodeGuardServices(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", append(guardOnly(), "guard: {services: [kube-system/other]}")...)
	defer d.stop()
	c := n.pinnedClients()
	await(t, "a warning", func() bool {
		return d.get("/readyz") == "ok\nwarning: service-missing: no such Service: kube-system/other"
	})
	d.awaitLog("msg=warning", "no such Service: kube-system/other")
	if code, out := n.command("flows", "--config", d.config); code != exitOK || strings.Contains(out, clusterIP4.String()) {
		t.Errorf("code %d: the flows of a Service that is not guarded are listed:\n%s", code, out)
	}
	await(t, "nothing to guard", func() bool { return d.metric("dnsguard_guard_state_info", `state="no_service"`) == 1 })
	n.update(func(c *cluster) { c.other = "10.96.0.20" })
	await(t, "the Service", func() bool { return d.get("/readyz") == "ok" })
	d.awaitLog("warning cleared", "code=service-missing")
	await(t, "the guard to start", func() bool { return d.metric("dnsguard_guard_state_info", `state="no_flows"`) == 1 })
	if s := fmt.Sprint(d.status().Facts); !strings.Contains(s, "the guard has seen no flow") {
		t.Errorf("the status does not report an idle guard: %s", s)
	}
	c.end()
	wantUndisturbed(t, d, c.clients)
	if n := strings.Count(d.log.String(), "no such Service"); n != 1 {
		t.Errorf("logged %d times", n)
	}
	if line := d.logged("level=ERROR"); line != "" {
		t.Errorf("an error: %s", line)
	}
}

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

// TestNodeFlows checks the verdicts of "dnsguard flows", and that a dry run deletes
// nothing.
func TestNodeFlows(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", append(guardOnly(), "guard: {enabled: true, dryRun: true}")...)
	c := n.pinnedClients()
	dead := n.dns[0]
	n.update(func(c *cluster) { c.removeEndpoint(dead) }) // the pod keeps answering
	d.awaitLog("deleted=false", c.at(dead)[0].Local.String())
	check := func() {
		t.Helper()
		want := map[string]string{}
		for _, p := range c.clients {
			want[p.Local.String()] = "live"
			if p.endpoint == dead.IP4 {
				want[p.Local.String()] = "stale"
			}
		}
		code, out := n.command("flows", "--config", d.config, "-o", "json")
		var flows []inspect.Flow
		if err := json.Unmarshal([]byte(out), &flows); code != exitOK || err != nil {
			t.Fatalf("code %d, %v: %s", code, err, out)
		}
		got := map[string]string{}
		for _, f := range flows {
			if strings.HasPrefix(f.Client, n.pod.IP4.String()) {
				got[f.Client] = f.Verdict
			}
			if f.Verdict == "stale" && (f.Reason != "endpoint_gone" || f.EndpointPod != "kube-system/dns-a") {
				t.Errorf("%+v", f)
			}
		}
		for client, verdict := range want {
			if got[client] != verdict {
				t.Errorf("the flow of %s is %q, want %q", client, got[client], verdict)
			}
		}
		code, out = n.command("flows", "--config", d.config, "--stale")
		if rows := strings.Count(out, "\ndefault/client "); code != exitOK || rows != len(c.at(dead)) || strings.Contains(out, "live") {
			t.Errorf("--stale printed:\n%s", out)
		}
	}
	check()
	d.stop()
	c.end()
	if line := d.logged("deleted=true"); line != "" {
		t.Errorf("a dry run deletes: %s", line)
	}
	for _, p := range c.clients {
		if failed := p.outcomes.Failed(); failed > 0 {
			t.Errorf("client %v: %d queries failed", p.Local, failed)
		}
	}
}
