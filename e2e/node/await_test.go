//go:build linux && system

package node

import (
	"errors"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// These tests start the daemon before the DNS Service's address is known.

// notSynced is the reason given before the first list.
const notSynced = "the watch has not synced, and the environment has no KUBE_DNS_SERVICE_HOST"

// Without the Service's address the daemon reports that it is waiting, serves nothing
// and still shuts down cleanly. It starts serving when the Service appears.
func TestNodeAwaitsService(t *testing.T) {
	t.Parallel()
	const clusterIP, linkLocal, plain = "cluster-ip", "link-local", "none"
	deleteService := func(n *node) func() {
		n.update(func(c *cluster) { c.noService = true })
		return func() { n.update(func(c *cluster) { c.noService = false }) }
	}
	disconnect := func(n *node) func() {
		n.disconnectAPI()
		return n.connectAPI
	}
	for _, c := range []struct {
		name string
		hide func(*node) (reveal func())
		why  string
		mode string
	}{
		{"cluster-ip", deleteService, "the cluster has no such Service", clusterIP},
		{"link-local", deleteService, "the cluster has no such Service", linkLocal},
		{"not intercepted", deleteService, "the cluster has no such Service", plain},
		{"API unreachable, cluster-ip", disconnect, notSynced, clusterIP},
		{"API unreachable, not intercepted", disconnect, notSynced, plain},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.noServiceEnv = true
			reveal := c.hide(n)
			config := []string{"guard: {enabled: false}"}
			intercepts := c.mode != plain
			if intercepts {
				config = append(config, intercepting(n)...)
			}
			config = append(config, "intercept: {mode: "+c.mode+"}")
			for _, appears := range []bool{false, true} {
				d := n.launch("a", config...)
				d.awaitLog("msg=starting")
				d.signal(syscall.SIGHUP) // it is ignored from the start
				d.checkWaiting(c.why)
				if left := n.leftovers(); left != nil {
					t.Errorf("rules installed without an upstream: %v", left)
				}
				if n.intercepted(n.pod, clusterIP4) {
					t.Error("queries are intercepted")
				}
				// A closed port makes clients try their next nameserver immediately.
				err := n.query(n.Node.Namespace, "udp", loopback53, cachedName)
				if !intercepts && !errors.Is(err, testbed.ErrRefused) {
					t.Errorf("query to 127.0.0.1: %v, want connection refused", err)
				}
				if !appears {
					d.stopPromptly(t)
					if left := n.leftovers(); left != nil {
						t.Errorf("rules left behind: %v", left)
					}
					continue
				}
				reveal()
				start := time.Now()
				d.awaitReady()
				t.Logf("ready %v after the Service appeared", time.Since(start))
				if got := d.get("/readyz"); strings.Contains(got, "service-unknown") {
					t.Errorf("/readyz: %s", got)
				}
				if intercepts && !n.intercepted(n.pod, linkLocal4) {
					t.Error("queries are not intercepted")
				}
				if !intercepts {
					if err := n.query(n.Node.Namespace, "udp", loopback53, cachedName); err != nil {
						t.Error(err)
					}
				}
				d.checkLoggedOnce(`"not ready"`)
				if line := d.logged("level=ERROR"); line != "" {
					t.Error(line)
				}
				d.stop()
			}
		})
	}
}

// Each of these lists may hold a reason not to intercept, so the daemon waits for them indefinitely.
// The link-local address leads to kube-dns meanwhile.
func TestNodeAwaitsLists(t *testing.T) {
	t.Parallel()
	daemons := map[string]*daemon{}
	for _, missing := range []string{"everything", "services", "endpointslices", "pods", "namespaces"} {
		n := newNode(t)
		reason := "waiting for the API server"
		if missing == "everything" {
			n.disconnectAPI()
			n.update(func(c *cluster) { c.annotations = `dnsguard.io/intercept: "false"` })
		} else {
			n.API.Forbid(missing)
			reason = "waiting for an RBAC permission"
		}
		d := n.launch("a", intercepting(n)...)
		defer d.stop()
		d.awaitWarning(reason)
		daemons[missing] = d
	}
	time.Sleep(13 * time.Second) // long enough to expose a timeout of 10 s
	for missing, d := range daemons {
		for _, server := range []netip.AddrPort{clusterIP4, linkLocal4} {
			for _, p := range d.n.clientPaths() {
				if d.n.served(p, server) {
					t.Errorf("%s missing: %v to %v is intercepted", missing, p, server)
				}
			}
		}
	}
}

// Errors that waiting cannot fix end the process with an explanation.
func TestNodeAwaitsServiceFatalErrors(t *testing.T) {
	t.Parallel()
	plain := []string{"intercept: {mode: none}", "listen: [127.0.0.1]", "guard: {enabled: false}"}
	for _, c := range []struct {
		name   string
		config []string
		later  func(*node) // runs while the daemon waits; nil if it must fail immediately
		want   []string
	}{
		{"two addresses of a family", []string{"intercept: {mode: link-local}", "listen: [169.254.20.10, 169.254.20.11]"}, nil, []string{"169.254.20.11", "same IP family"}},
		{
			"invalid upstream",
			append([]string{"upstreams: [{zones: [.], servers: [service]}, {zones: [corp.example], servers: [/nonexistent]}]"}, plain...),
			nil,
			[]string{"/nonexistent"},
		},
		{"port in use", plain, func(n *node) { n.occupyPort(loopback53); n.update(func(c *cluster) { c.noService = false }) }, []string{"127.0.0.1:53", "another process"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.noServiceEnv = true
			n.update(func(c *cluster) { c.noService = true })
			d := n.launch("a", c.config...)
			if c.later != nil {
				d.checkWaiting("the cluster has no such Service")
				c.later(n)
			}
			var exit interface{ ExitCode() int }
			if err := d.wait(); !errors.As(err, &exit) || exit.ExitCode() != exitFailure {
				t.Errorf("exit status: %v", err)
			}
			if d.logged(append([]string{"dnsguard run: "}, c.want...)...) == "" {
				t.Errorf("no line with %q:\n%s", c.want, d.log)
			}
			if left := n.leftovers(); left != nil {
				t.Errorf("rules left behind: %v", left)
			}
		})
	}
}

// checkWaiting checks that every endpoint and command reports that the daemon waits for
// the Service.
func (d *daemon) checkWaiting(why string) {
	d.t.Helper()
	reason := "the address of the Service kube-system/kube-dns is not known: " + why
	last := ""
	await(d.t, "waiting for the Service, "+why, func() bool {
		last = d.get("/readyz")
		return strings.Contains(last, "service-unknown: "+reason)
	})
	if body := d.get("/healthz"); body != "ok" {
		d.t.Errorf("/healthz: %s", body)
	}
	if body := d.get("/statusz"); !strings.Contains(body, reason) {
		d.t.Errorf("/statusz lacks the reason:\n%s", body)
	}
	if ready := d.metric("dnsguard_ready"); ready != 0 {
		d.t.Errorf("dnsguard_ready is %v", ready)
	}
	if code, out := d.n.command("health", "--control", d.control); code != exitOK {
		d.t.Errorf("health: code %d: %s", code, out)
	}
	if code, out := d.n.command("health", "--ready", "--control", d.control); code != exitFailure || !strings.Contains(out, reason) {
		d.t.Errorf("health --ready: code %d: %s", code, out)
	}
	if code, out := d.n.command("explain", "www.example.com.", "--control", d.control); code != exitFailure || !strings.Contains(out, "no upstream is known yet: the address of the Service") {
		d.t.Errorf("explain: code %d: %s", code, out)
	}
}

// stopPromptly checks that an idle daemon exits on SIGTERM without waiting for a
// timeout.
func (d *daemon) stopPromptly(t *testing.T) {
	t.Helper()
	start := time.Now()
	d.stop()
	if took := time.Since(start); took > 5*time.Second {
		t.Errorf("exited %v after SIGTERM", took)
	}
}

// checkLoggedOnce checks that a message was logged, and never twice with the same
// attributes.
func (d *daemon) checkLoggedOnce(message string) {
	d.t.Helper()
	seen := map[string]bool{}
	for line := range strings.Lines(d.log.String()) {
		_, text, found := strings.Cut(line, " msg="+message)
		if found && seen[text] {
			d.t.Errorf("logged again: %s", line)
		}
		seen[text] = seen[text] || found
	}
	if len(seen) < 2 { // other messages add the empty key
		d.t.Errorf("no line of %q:\n%s", message, d.log)
	}
}

// occupyPort binds a UDP address on the node.
func (n *node) occupyPort(addr netip.AddrPort) {
	n.t.Helper()
	c, err := n.Node.ListenPacket(n.t.Context(), "udp", addr.String())
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { _ = c.Close() })
}
