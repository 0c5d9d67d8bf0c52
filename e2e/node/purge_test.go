//go:build linux && system

// Guarantee: stale conntrack entries are purged, and live ones are kept.

package node

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/admin/inspect"
)

// recoveryTimeout exceeds the 30 s between sweeps on a node without conntrack events.
const recoveryTimeout = time.Minute

// awaitRecovery waits until the clients get answers from a DNS pod.
func (n *node) awaitRecovery(clients []*pinned, pod *testbed.DNSPod) {
	n.t.Helper()
	for _, p := range clients {
		what := fmt.Sprintf("client %v to move to %s", p.Local, pod.Name)
		awaitWithin(n.t, recoveryTimeout, what, func() bool { return n.endpointOf(p) == pod.IP4 })
		before := p.answered.Load()
		await(n.t, fmt.Sprintf("client %v to be answered", p.Local), func() bool { return p.answered.Load() > before })
	}
}

// endpointOf returns where conntrack sends a client's queries, or the zero address if it has no
// entry.
func (n *node) endpointOf(p *pinned) netip.Addr {
	n.t.Helper()
	f, _, err := n.Node.FlowOf(p.Local, clusterIP4)
	must(n.t, err)
	return f.Endpoint.Addr()
}

// wantUndisturbed checks that clients of a healthy DNS pod have kept their conntrack entries.
func wantUndisturbed(t *testing.T, d *daemon, clients []*pinned) {
	t.Helper()
	for _, p := range clients {
		if got := d.n.endpointOf(p); got != p.endpoint {
			t.Errorf("client %v has moved from the healthy %v to %v", p.Local, p.endpoint, got)
		}
		if line := d.logged("deleted=true", p.Local.String()); line != "" {
			t.Errorf("a live flow was deleted: %s", line)
		}
	}
}

// TestGuardFreesPinnedClients removes a dead DNS pod from the EndpointSlice while kube-proxy lags.
// With a single endpoint, every recreated entry points to the dead pod.
func TestGuardFreesPinnedClients(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.start("a", guardOnly()...)
	defer d.stop()
	c := n.pinnedClients()
	dead, alive := n.dns[0], n.dns[1]
	victims := c.at(dead)

	n.killBehindLaggingProxy(dead, alive)
	updated := time.Now()
	await(t, "the flows to be purged", func() bool {
		return d.metric("dnsguard_guard_deleted_total", `reason="endpoint_gone"`) >= float64(len(victims))
	})
	t.Logf("purged %v after the EndpointSlice changed", time.Since(updated))
	await(t, "flows recreated by the old rules", func() bool { return d.metric("dnsguard_guard_recreated_total") >= 3 })
	if err := n.Node.Proxy.Release(); err != nil {
		t.Fatal(err)
	}
	n.awaitRecovery(victims, alive)
	n.resolveAll("after the purge", family{clusterIP4, linkLocal4}, []*testbed.Namespace{n.pod.Namespace})
	wantUndisturbed(t, d, c.at(alive))

	line := d.awaitLog("deleted=true", victims[0].Local.String())
	for _, want := range []string{"frontend=10.96.0.10:53", "endpoint=" + dead.Endpoints()[0].String(), "service=kube-system/kube-dns", "reason=endpoint_gone"} {
		if !strings.Contains(line, want) {
			t.Errorf("the audit log lacks %s: %s", want, line)
		}
	}
	d.awaitLog("deleted=true", "by_event=true")
	if n := d.metric("dnsguard_guard_purge_latency_seconds_count"); n == 0 {
		t.Error("the purge latency was not measured")
	}
	t.Logf("purge latency: %v s in total for %v purges", d.metric("dnsguard_guard_purge_latency_seconds_sum"), d.metric("dnsguard_guard_purge_latency_seconds_count"))
}

// The chart's guard-only preset has these settings.
func TestGuardWithoutListener(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.start("a", "intercept: {mode: none}", "listen: []", httpPort)
	defer d.stop()
	// ss also lists a health check's UDP socket while that is being connected.
	await(t, "the daemon to listen only for HTTP", func() bool {
		sockets := n.run("ss", "--listening", "--numeric", "--tcp", "--udp", "--processes")
		return strings.Count(sockets, fmt.Sprintf("pid=%d,", d.proc.Pid())) == 1 && strings.Contains(sockets, ":9453 ")
	})

	c := n.pinnedClients()
	dead, alive := n.dns[0], n.dns[1]
	must(t, dead.Kill())
	n.setEndpoints(alive)
	n.awaitRecovery(c.at(dead), alive)
	wantUndisturbed(t, d, c.at(alive))
}

// Without conntrack events, sweeps must find the entries that a lagging kube-proxy recreates.
func TestGuardPurgesWithoutEvents(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	must(t, n.Node.Sysctl("net.netfilter.nf_conntrack_events", "0"))
	d := n.start("a", guardOnly()...)
	defer d.stop()
	c := n.pinnedClients()
	dead, alive := n.dns[0], n.dns[1]

	n.killBehindLaggingProxy(dead, alive)
	for _, p := range c.at(dead) {
		d.awaitLog("deleted=true", p.Local.String())
		await(t, "the old rules to recreate the flow", func() bool { return n.endpointOf(p) == dead.IP4 })
	}
	must(t, n.Node.Proxy.Release())

	n.awaitRecovery(c.at(dead), alive)
	wantUndisturbed(t, d, c.at(alive))
	if line := d.logged("by_event=true"); line != "" {
		t.Errorf("events are not off: %s", line)
	}
}

// Clients that move to the second pod after the first has left are in no sweep's flow cache.
func TestGuardPurgesPodsThatLeaveInTurn(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	defer n.start("a", guardOnly()...).stop()
	c := n.pinnedClients()
	pods := []*testbed.DNSPod{n.dns[0], n.dns[1], n.addCoreDNS("dns-c")}
	for i, next := range pods[1:] {
		must(t, pods[i].Kill())
		n.setEndpoints(next)
		n.awaitRecovery(c.clients, next)
	}
}

// TestGuardPurgesDeadTerminatingPod gracefully deletes a DNS pod whose process is already dead.
// kube-proxy 1.37 keeps its entries until the endpoint stops serving, 10 s later.
func TestGuardPurgesDeadTerminatingPod(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", guardOnly()...)
	defer d.stop()
	c := n.pinnedClients()
	dead, alive := n.dns[0], n.dns[1]
	// An endpoint counts as unresponsive only if it has answered a probe before, since a
	// policy may block probes.
	d.awaitProbed()
	if err := n.DNS.SetEndpoints(testbed.Endpoints(alive)...); err != nil {
		t.Fatal(err)
	}
	if err := dead.Kill(); err != nil {
		t.Fatal(err)
	}

	n.update(func(c *cluster) { c.setEndpoint(dead, "{ready: false, serving: true, terminating: true}") })
	await(t, "the flows to be purged", func() bool {
		return d.metric("dnsguard_guard_deleted_total", `reason="terminating_unresponsive"`) > 0
	})
	n.awaitRecovery(c.at(dead), alive) // the first deletion may have been in the other IP family
	if s := fmt.Sprint(d.status().Facts); !strings.Contains(s, "unresponsive endpoints") || !strings.Contains(s, dead.Endpoints()[0].String()) {
		t.Errorf("the status does not report the dead endpoint: %s", s)
	}
	wantUndisturbed(t, d, c.at(alive))
}

// While no DNS pod is ready, kube-proxy rejects new flows, but existing ones keep working.
func TestGuardKeepsFlowsWhileNoPodIsReady(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.start("a", guardOnly()...)
	defer d.stop()
	c := n.pinnedClients()

	must(t, n.DNS.SetEndpoints())
	n.setUnready(n.dns...)
	await(t, "the flows to be deferred", func() bool { return strings.Contains(d.get("/flows"), "not_serving_last") })
	for _, pod := range n.dns {
		n.awaitRecovery(c.at(pod), pod)
	}
	wantUndisturbed(t, d, c.clients)

	must(t, n.DNS.SetEndpoints(testbed.Endpoints(n.dns[1])...))
	n.update(func(c *cluster) { c.setEndpoint(n.dns[1], "") })
	n.awaitRecovery(c.clients, n.dns[1])
}

// Flows to a DNS pod that was removed while the daemon was down are purged after it
// starts.
func TestGuardPurgesAfterRestart(t *testing.T) {
	t.Parallel()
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
	victims := c.at(dead)
	for _, p := range victims { // the control
		if got := n.endpointOf(p); got != dead.IP4 {
			t.Errorf("client %v has moved to %v without dnsguard", p.Local, got)
		}
	}
	d = n.start("b", guardOnly()...)
	defer d.stop()
	started := time.Now()

	await(t, "the flows to be purged", func() bool {
		return d.metric("dnsguard_guard_deleted_total", `reason="endpoint_gone"`) >= float64(len(victims))
	})
	t.Logf("purged %v after the start", time.Since(started))
	n.awaitRecovery(victims, alive)
	wantUndisturbed(t, d, c.at(alive))
}

// TestGuardPurgesAllZones checks that the guard sees the conntrack zones of the persistent
// rules: one for link-local addresses, one for a ClusterIP that another agent marks
// NOTRACK.
func TestGuardPurgesAllZones(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", append(intercepting(n), "intercept: {mode: cluster-ip, exclude: [0.0.0.0/0]}")...)
	defer d.stop()
	nft(t, n.Node.Namespace, "table ip another { chain c { type filter hook prerouting priority raw; ip daddr 10.96.0.10 udp dport 53 notrack; }; }")
	for server, zone := range map[netip.AddrPort]string{linkLocal4: `"zone": 5353`, clusterIP4: `"zone": 5354`} {
		await(t, "a flow with "+zone, func() bool {
			n.answers(n.pod.Namespace, "udp", server, cachedName)
			return strings.Contains(d.get("/flows"), zone)
		})
	}
}

// Flows outlive their Service's rules, so clients stay with its pods after it is deleted.
func TestGuardPurgesDeletedService(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newNode(t)
		if guarded {
			defer n.start("a", guardOnly()...).stop()
		}
		c := n.pinnedClients()
		must(t, n.DNS.SetEndpoints())
		n.update(func(c *cluster) { c.noService = true })

		for _, p := range c.clients {
			if guarded {
				await(t, "the flow to be purged", func() bool { return n.endpointOf(p) != p.endpoint })
			} else if got := n.endpointOf(p); got != p.endpoint {
				t.Errorf("client %v has moved to %v without dnsguard", p.Local, got)
			}
		}
	})
}

// A missing DNS Service causes a warning until it is created.
func TestGuardWarnsOfMissingService(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", guardOnly()...)
	defer d.stop()
	inactive := func() bool { return d.metric("dnsguard_guard_state_info", `state="no_service"`) == 1 }

	n.update(func(c *cluster) { c.noService = true })
	d.awaitWarning("service-missing: no such Service: kube-system/kube-dns")
	await(t, "nothing to guard", inactive)

	n.update(func(c *cluster) { c.noService = false })
	d.awaitLog("warning cleared", "code=service-missing")
	await(t, "the guard to resume", func() bool { return !inactive() })
	if n := strings.Count(d.log.String(), "no such Service"); n != 1 {
		t.Errorf("logged %d times", n)
	}
	if line := d.logged("level=ERROR"); line != "" {
		t.Errorf("an error: %s", line)
	}
}

// While the API server is unreachable, the resolver and the guard use the last
// known state.
func TestLastStateOutlivesWatch(t *testing.T) {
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
func TestGuardKeepsFlowsOfUnseenEndpoint(t *testing.T) {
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
			return d.metric("dnsguard_guard_state_info") == 1 &&
				d.metric("dnsguard_guard_state_info", `state="waiting"`) == 0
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
	await(t, "its flows to be classified as live", func() bool {
		flows := d.get("/flows")
		return strings.Contains(flows, `"live"`) && !strings.Contains(flows, "endpoint_unknown")
	})
	if line := d.logged("deleted=true", "client="+n.pod.IP4.String()); line != "" {
		t.Errorf("a live flow was deleted: %s", line)
	}
}

// TestFlowsReportsVerdicts checks the verdicts of "dnsguard flows", and that a dry run deletes
// nothing.
func TestFlowsReportsVerdicts(t *testing.T) {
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
	wantUndisturbed(t, d, c.clients)
}

// In observe mode the guard watches the table only for an explicit dry run. Either way, status
// names an outdated kube-proxy.
func TestObserveModePurgesNothing(t *testing.T) {
	t.Parallel()
	for state, dryRun := range map[string]bool{"passive": false, "guarding": true} {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			d := n.start("a", observeMode, "listen: []", fmt.Sprintf("guard: {dryRun: %v}", dryRun))
			defer d.stop()
			n.pinnedClients()
			d.awaitLog("msg=guard", "state="+state)

			n.killBehindLaggingProxy(n.dns[0], n.dns[1])
			await(t, "status to name the endpoint", func() bool {
				return slices.Equal(d.status().Misrouted, []string{"kube-system/dns-a"})
			})
			if dryRun {
				d.awaitLog("dry run: flows would be deleted")
			} else if line := d.logged("msg=flow "); line != "" {
				t.Errorf("the table is watched: %s", line)
			}
		})
	}
}
