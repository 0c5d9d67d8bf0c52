//go:build linux && system

package node

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/admin/inspect"
)

// guardOnly returns the settings that run the guard without interception.
func guardOnly() []string {
	return []string{"intercept: {mode: none}", "listen: [127.0.0.1]"}
}

// pinned is a client with a fixed source port, and the endpoint that it first reached.
type pinned struct {
	*testbed.PinnedClient
	endpoint netip.Addr
	outcomes testbed.Timeline
}

// pinnedClients is a set of clients in one pod, at least one per DNS pod.
type pinnedClients struct {
	n       *node
	clients []*pinned
	stop    context.CancelFunc
	running sync.WaitGroup
}

// pinnedClients starts clients that query an uncacheable name every 20 ms.
func (n *node) pinnedClients() *pinnedClients {
	n.t.Helper()
	ctx, cancel := context.WithCancel(n.t.Context())
	c := &pinnedClients{n: n, stop: cancel}
	n.t.Cleanup(c.end)
	for seen := map[netip.Addr]int{}; len(seen) < len(n.dns) || len(c.clients) < 4; {
		number := len(c.clients)
		if number > 40 {
			n.t.Fatalf("all of %d flows lead to the same DNS pod", number)
		}
		client, err := testbed.NewPinnedClient(n.t.Context(), n.pod.Namespace, testbed.ClientConfig{
			Server: clusterIP4, Interval: 20 * time.Millisecond, Timeout: time.Second,
			Name: func(seq int) string { return fmt.Sprintf("c%d-%d.uncached.svc.cluster.local.", number, seq) },
		})
		if err != nil {
			n.t.Fatal(err)
		}
		p := &pinned{PinnedClient: client}
		c.clients = append(c.clients, p)
		c.running.Go(func() { p.outcomes = p.Run(ctx) })
		await(n.t, "a flow of the client", func() bool {
			f, ok, err := n.Node.FlowOf(p.Local, clusterIP4)
			if err != nil {
				n.t.Fatal(err)
			}
			p.endpoint = f.Endpoint.Addr()
			return ok
		})
		seen[p.endpoint]++
	}
	return c
}

// end stops the clients and waits for their queries. It is idempotent.
func (c *pinnedClients) end() {
	c.stop()
	c.running.Wait()
	for _, p := range c.clients {
		_ = p.Close() // may be closed already
	}
}

// at returns the clients that were first sent to the DNS pod.
func (c *pinnedClients) at(d *testbed.DNSPod) []*pinned {
	var out []*pinned
	for _, p := range c.clients {
		if p.endpoint == d.IP4 {
			out = append(out, p)
		}
	}
	return out
}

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

// TestNodeGuardOwnSockets kills a DNS pod that dnsguard forwards to while kube-proxy
// lags. Every query must be answered within its timeout of 2 s: its last attempt during the lag
// may still go to the dead pod, and the next follows 1 s later.
func TestNodeGuardOwnSockets(t *testing.T) {
	n := newNode(t)
	dead, alive := n.dns[0], n.dns[1]
	d := n.start("a", guardOnly()...)
	defer d.stop()
	load := &stream{name: "own sockets", ns: n.Node.Namespace, load: testbed.Load{
		Server: loopback53, Rate: 300, Queries: 900, Sockets: 4,
		Names: []string{"uncached.svc.cluster.local.", "uncached.example.com."}, Unique: true, Timeout: 2 * time.Second,
	}}
	start := time.Now()
	wait := drive(t, []*stream{load})
	after(start, time.Second)
	n.Node.Proxy.Hold()
	if err := dead.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := n.DNS.SetEndpoints(testbed.Endpoints(alive)...); err != nil {
		t.Fatal(err)
	}
	n.update(func(c *cluster) { c.removeEndpoint(dead) })
	d.awaitLog("deleted=true")
	<-time.After(500 * time.Millisecond)
	if err := n.Node.Proxy.Release(); err != nil {
		t.Fatal(err)
	}
	if lost := wait(); lost > 0 {
		t.Errorf("%d queries failed", lost)
	}
	t.Logf("the longest wait %v; %v flows deleted, %v recreated; %v retries", load.result.Percentile(100),
		d.metric("dnsguard_guard_deleted_total"), d.metric("dnsguard_guard_recreated_total"), d.metric("dnsguard_upstream_retries_total"))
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
