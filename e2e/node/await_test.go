package node

import (
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// Tests of starts before the cluster's DNS Service is known.

// unheard is why it is not, where nobody has told of it.
const unheard = "the cluster has not told it, and the environment has no KUBE_DNS_SERVICE_HOST"

// TestNodeAwaitsService: where nothing tells the Service's address, the daemon stays
// and says so, takes and answers nothing, ends in order, and begins when the Service
// is there.
func TestNodeAwaitsService(t *testing.T) {
	t.Parallel()
	const clusterIP, linkLocal, plain = "cluster-ip", "link-local", "none"
	for _, c := range []struct {
		name   string
		source func(*node) (kubernetes string, appear func())
		why    string
		mode   string
	}{
		{"file, cluster-ip", fileWithoutService, "the cluster has no such Service", clusterIP},
		{"file, link-local alone", fileWithoutService, "the cluster has no such Service", linkLocal},
		{"no file, not intercepted", noFile, unheard, plain},
		{"API, cluster-ip", apiWithoutService, "the cluster has no such Service", clusterIP},
		{"API, not intercepted", apiWithoutService, "the cluster has no such Service", plain},
		{"API away, cluster-ip", apiAway, unheard, clusterIP},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.noServiceEnv = true
			kubernetes, appear := c.source(n)
			config := []string{"kubernetes: " + kubernetes, "guard: {enabled: false}"}
			intercepts := c.mode != plain
			if intercepts {
				config = append(config, intercepting(n)...)
			}
			config = append(config, "intercept: {mode: "+c.mode+"}")
			for _, appears := range []bool{false, true} {
				d := n.launch("a", config...)
				d.waits(c.why)
				if left := n.leftovers(); left != nil {
					t.Errorf("made before there is anybody to ask: %v", left)
				}
				if n.intercepted(n.pod, clusterIP4) {
					t.Error("queries are taken")
				}
				// Nobody is there, and the port says so: a client's next server is asked at once.
				err := n.query(n.Node.Namespace, "udp", loopback53, cachedName)
				if !intercepts && !errors.Is(err, testbed.ErrRefused) {
					t.Errorf("127.0.0.1 is asked: %v", err)
				}
				if !appears {
					d.ends(t)
					if left := n.leftovers(); left != nil {
						t.Errorf("left: %v", left)
					}
					continue
				}
				appear()
				start := time.Now()
				d.awaitReady()
				t.Logf("ready %v after the Service was there", time.Since(start))
				if got := d.metric("dnsguard_service_awaited"); got != 0 {
					t.Errorf("service_awaited is %v", got)
				}
				if intercepts && !n.intercepted(n.pod, linkLocal4) {
					t.Error("queries are not taken")
				}
				if !intercepts {
					if err := n.query(n.Node.Namespace, "udp", loopback53, cachedName); err != nil {
						t.Error(err)
					}
				}
				d.saidOnce("waiting")
				if line := d.logged("msg=waiting", "ClusterIP of the Service"); line != "" {
					t.Errorf("the interception says it, too: %s", line)
				}
				if line := d.logged("level=ERROR"); line != "" {
					t.Error(line)
				}
				d.stop()
			}
		})
	}
}

// TestNodeAwaitsServiceInVain: what waiting cannot heal ends the process, with what is
// wrong.
func TestNodeAwaitsServiceInVain(t *testing.T) {
	t.Parallel()
	plain := []string{"intercept: {mode: none}", "listen: [127.0.0.1]", "guard: {enabled: false}"}
	for _, c := range []struct {
		name   string
		config []string
		later  func(*node) // while it waits; nil: it does not
		want   []string
	}{
		{"two addresses of a family", []string{"intercept: {mode: link-local}", "listen: [169.254.20.10, 169.254.20.11]"}, nil, []string{"169.254.20.11", "one family"}},
		{
			"an upstream that cannot be",
			append([]string{"upstreams: [{zones: [.], servers: [service]}, {zones: [corp.example], servers: [/nonexistent]}]"}, plain...),
			nil,
			[]string{"/nonexistent"},
		},
		{"a port taken meanwhile", plain, func(n *node) { n.hold(loopback53); n.update(func(c *cluster) { c.noService = false }) }, []string{"127.0.0.1:53", "another process"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.noServiceEnv = true
			n.update(func(c *cluster) { c.noService = true })
			d := n.launch("a", c.config...)
			if c.later != nil {
				d.waits("the cluster has no such Service")
				c.later(n)
			}
			select {
			case <-d.proc.Done():
			case <-time.After(eventually):
				d.kill()
				t.Fatal("does not end")
			}
			var exit interface{ ExitCode() int }
			if err := d.proc.Err(); !errors.As(err, &exit) || exit.ExitCode() != exitFailure {
				t.Errorf("ended: %v", err)
			}
			if d.logged(append([]string{"dnsguard run: "}, c.want...)...) == "" {
				t.Errorf("no line with %q:\n%s", c.want, d.log)
			}
			if left := n.leftovers(); left != nil {
				t.Errorf("left: %v", left)
			}
		})
	}
}

// TestNodeAwaitsServiceReloads: a configuration that names servers is in use at once,
// and one that is wrong is refused, while the Service is waited for, from the first
// moment on. A daemon that answers is not made to wait.
func TestNodeAwaitsServiceReloads(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.noServiceEnv = true
	n.update(func(c *cluster) { c.noService = true })
	d := n.launch("a", guardOnly()...)
	defer d.stop()
	d.awaitLog("msg=starting")
	d.signal(syscall.SIGHUP) // does not end who is not there to hear it yet
	d.waits("the cluster has no such Service")
	rewrite := func(more ...string) {
		t.Helper()
		d.rewrite(append(guardOnly(), more...)...)
	}
	rewrite("budget: {retry: 5}")
	await(t, "another configuration, that waits too", func() bool {
		return d.metric("dnsguard_config_reloads_total", `result="success"`) == 1 && strings.Contains(d.get("/readyz"), "upstream: waiting: ")
	})
	d.saidOnce("waiting")
	rewrite(fmt.Sprintf("upstreams: [{servers: [%v]}]", n.dns[0].IP4))
	d.awaitReady()
	if err := n.query(n.Node.Namespace, "udp", loopback53, cachedName); err != nil {
		t.Error(err)
	}
	rewrite()
	await(t, "the unknown Service to be refused", func() bool {
		return strings.Contains(d.get("/readyz"), "in use: upstreams: the address of the Service kube-system/kube-dns is not known")
	})
	if err := n.query(n.Node.Namespace, "udp", loopback53, "other.uncached.example.com."); err != nil {
		t.Error(err)
	}
}

// waits awaits the state in which the Service is waited for, and checks that it is
// said wherever an operator looks.
func (d *daemon) waits(why string) {
	d.t.Helper()
	reason := "upstream: waiting: the address of the Service kube-system/kube-dns is not known: " + why
	last := ""
	await(d.t, "waiting for the Service, "+why, func() bool {
		last = d.get("/readyz")
		return strings.Contains(last, reason)
	})
	if body := d.get("/healthz"); body != "ok" {
		d.t.Errorf("/healthz: %s", body)
	}
	if body := d.get("/statusz"); !strings.Contains(body, reason) {
		d.t.Errorf("/statusz does not say what is waited for:\n%s", body)
	}
	if awaited, ready := d.metric("dnsguard_service_awaited"), d.metric("dnsguard_ready"); awaited != 1 || ready != 0 {
		d.t.Errorf("service_awaited is %v, ready %v", awaited, ready)
	}
	if code, out := d.n.command("health", "--control", d.control); code != exitOK {
		d.t.Errorf("health: code %d: %s", code, out)
	}
	if code, out := d.n.command("health", "--ready", "--control", d.control); code != exitFailure || !strings.Contains(out, reason) {
		d.t.Errorf("health --ready: code %d: %s", code, out)
	}
	if code, out := d.n.command("explain", "www.example.com.", "--control", d.control); code != exitFailure || !strings.Contains(out, "nobody can be asked yet: the address of the Service") {
		d.t.Errorf("explain: code %d: %s", code, out)
	}
}

// ends has SIGTERM end the process in order, and soon: nothing is under way.
func (d *daemon) ends(t *testing.T) {
	t.Helper()
	start := time.Now()
	d.stop()
	if took := time.Since(start); took > 5*time.Second {
		t.Errorf("ended %v after SIGTERM", took)
	}
}

// saidOnce checks that no line of a message is logged twice.
func (d *daemon) saidOnce(message string) {
	d.t.Helper()
	seen := map[string]bool{}
	for line := range strings.Lines(d.log.String()) {
		_, text, found := strings.Cut(line, " msg="+message)
		if found && seen[text] {
			d.t.Errorf("logged again: %s", line)
		}
		seen[text] = seen[text] || found
	}
	if len(seen) < 2 { // and the lines of other messages
		d.t.Errorf("no line of %q:\n%s", message, d.log)
	}
}

// fileWithoutService is a file in which the Service is missing.
func fileWithoutService(n *node) (kubernetes string, appear func()) {
	n.update(func(c *cluster) { c.noService = true })
	return fmt.Sprintf("{source: file, file: %s, nodeName: node1}", n.clusterFile()), func() {
		n.update(func(c *cluster) { c.noService = false })
	}
}

// noFile is one that does not exist yet.
func noFile(n *node) (kubernetes string, appear func()) {
	file := filepath.Join(n.dir, "late.yaml")
	return fmt.Sprintf("{source: file, file: %s, nodeName: node1}", file), func() { n.cluster.write(file) }
}

// apiWithoutService is an API server in which the Service does not exist yet.
func apiWithoutService(n *node) (kubernetes string, appear func()) {
	_, appear = fileWithoutService(n)
	return strings.TrimPrefix(n.apiSource(), "kubernetes: "), appear
}

// apiAway is an API server that is unreachable at first.
func apiAway(n *node) (kubernetes string, appear func()) {
	return strings.TrimPrefix(n.unreachableAPISource(), "kubernetes: "), func() { n.apiSource() }
}

// hold has somebody else listen on an address of the node.
func (n *node) hold(addr netip.AddrPort) {
	n.t.Helper()
	c, err := n.Node.ListenPacket(n.t.Context(), "udp", addr.String())
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { _ = c.Close() })
}
