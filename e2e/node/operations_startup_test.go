//go:build linux && system

package node

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cilium/ebpf/features"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/util/capability"
)

// notSynced is the reason given before the first list.
const notSynced = "the watch has not synced, and the environment has no KUBE_DNS_SERVICE_HOST"

// Without the Service's address the daemon reports that it is waiting, serves nothing
// and still shuts down cleanly. It starts serving when the Service appears.
func TestAwaitsService(t *testing.T) {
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
					d.stop()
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
				if intercepts {
					n.awaitIntercepted(n.pod, linkLocal4)
				} else {
					if err := n.query(n.Node.Namespace, "udp", loopback53, cachedName); err != nil {
						t.Error(err)
					}
				}
				d.checkLoggedOnce(`"not ready" code=service-unknown`)
				if line := d.logged("level=ERROR"); line != "" {
					t.Error(line)
				}
				d.stop()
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
	if code, out := d.n.command("health", "--control", d.controlSocket); code != exitOK {
		d.t.Errorf("health: code %d: %s", code, out)
	}
	code, out := d.n.command("health", "--ready", "--control", d.controlSocket)
	if code != exitFailure || !strings.Contains(out, reason) {
		d.t.Errorf("health --ready: code %d: %s", code, out)
	}
	code, out = d.n.command("explain", "www.example.com.", "--control", d.controlSocket)
	if code != exitFailure || !strings.Contains(out, "no upstream is known yet: the address of the Service") {
		d.t.Errorf("explain: code %d: %s", code, out)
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

// Each of these lists may hold a reason not to intercept, so the daemon waits for them
// indefinitely. The link-local address leads to kube-dns meanwhile.
func TestAwaitsLists(t *testing.T) {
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

// In link-local mode, pods have no other nameserver. A rollout must stop while nothing serves an
// address.
func TestUnreadyUntilLinkLocalIsServed(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		fault  func(*node) (repair func())
		ebpf   bool
		server netip.AddrPort
		why    string
	}{
		"until the fail-open table is installed": {
			fault: func(n *node) func() {
				n.ownTable("dnsguard")
				return n.ownTable("dnsguard-fail-open")
			},
			server: linkLocal4,
			why:    "install nftables table dnsguard-fail-open",
		},
		"until the redirect is installed": {
			fault: func(n *node) func() {
				n.ownTable("dnsguard-fail-open")
				return n.ownTable("dnsguard")
			},
			server: linkLocal4,
			why:    "install nftables table dnsguard-fail-open",
		},
		"with a datapath whose probes lead nowhere": {
			fault:  func(n *node) func() { return n.ownTable("dnsguard-fail-open") },
			ebpf:   true,
			server: linkLocal4,
			why:    "install nftables table dnsguard-fail-open",
		},
		"in one IP family": {
			fault: func(n *node) func() {
				n.occupyPort(netip.MustParseAddrPort("[::]:9553"))
				n.update(func(c *cluster) { c.clusterIPs = []netip.AddrPort{clusterIP4} })
				return func() { n.update(func(c *cluster) { c.clusterIPs = nil }) }
			},
			server: linkLocal6,
			why:    "set listen to",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, testbed.KubeadmCorefile)
			repair := tt.fault(n)
			mode := fmt.Sprintf("intercept: {mode: link-local, access: {check: %t}}", tt.ebpf)
			d := n.launch("a", append(intercepting(n), mode)...)
			defer d.stop()
			d.awaitState("serving")
			if n.answers(n.pod.Namespace, "udp", tt.server, cartService) {
				t.Fatal("the address answers despite the fault")
			}
			code, out := n.command("health", "--ready", "--control", d.controlSocket)
			want := []string{"address-unserved: pods' queries to " + tt.server.Addr().String(), tt.why}
			if code != exitFailure || !containsAll(out, want) {
				t.Fatalf("health --ready: code %d: %s", code, out)
			}
			code, out = n.command("status", "--control", d.controlSocket)
			if code != exitFailure || !strings.HasPrefix(out, "outage: ") {
				t.Errorf("status: code %d: %s", code, out)
			}

			repair()
			d.awaitReady()
			must(t, n.query(n.pod.Namespace, "udp", tt.server, cartService))
		})
	}
}

// Errors that waiting cannot fix end the process with an explanation.
func TestExitsOnErrorsThatWaitingCannotFix(t *testing.T) {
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

// occupyPort binds a UDP address on the node.
func (n *node) occupyPort(addr netip.AddrPort) {
	n.t.Helper()
	c, err := n.Node.ListenPacket(n.t.Context(), "udp", addr.String())
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { _ = c.Close() })
}

// capabilities returns all that any thread of the daemon has, in any set but the bounding one.
func (d *daemon) capabilities() (all capability.Set) {
	d.t.Helper()
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", d.proc.Pid()))
	for _, file := range threads {
		text, _ := os.ReadFile(file) // the thread may have exited
		for _, m := range regexp.MustCompile(`Cap(?:Inh|Prm|Eff|Amb):\s+(\w+)`).FindAllSubmatch(text, -1) {
			set, err := strconv.ParseUint(string(m[1]), 16, 64)
			must(d.t, err)
			all |= capability.Set(set)
		}
		if strings.Contains(string(text), "NoNewPrivs:\t0") {
			d.t.Errorf("%s: executing a program would restore the capabilities", file)
		}
	}
	return all
}

// provokePurge stops interception, kills a DNS pod that clients are pinned to, and waits for the
// guard.
func (n *node) provokePurge(d *daemon) {
	n.t.Helper()
	n.update(func(c *cluster) { c.annotations = `dnsguard.io/intercept: "false"` })
	await(n.t, "interception to stop", func() bool { return !n.intercepted(n.pod, clusterIP4) })
	n.pinnedClients()
	must(n.t, n.dns[0].Kill())
	n.setEndpoints(n.dns[1])
	await(n.t, "a purge", func() bool { return d.metric("dnsguard_guard_deleted_total") > 0 })
}

// TestCapabilities starts the daemon with the manifest's user and capabilities, and does everything
// that needs privileges after it has dropped them.
func TestCapabilities(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.useReleaseBuild()
	version, err := features.LinuxVersionCode()
	must(t, err)
	granted := manifestCapabilities
	if version < 5<<16|11<<8 { // commit 97306be45fbe
		granted |= capability.SysResource // as docs/reference/requirements.md asks
	}
	var d *daemon
	confinement{Exe: n.exe, Keep: granted}.on(t, n, func() { d = n.start("a", intercepting(n)...) })
	defer d.stop()
	kept := d.capabilities()
	t.Logf("Linux %d.%d: %v", version>>16, version>>8&0xff, kept)
	// Before Linux 5.19 (commit c8644cd0efe7), kernel.unprivileged_bpf_disabled also applies to
	// open maps.
	if old := version < 5<<16|19<<8; kept != capability.NetAdmin && (!old || kept != capability.NetAdmin|capability.BPF) {
		t.Errorf("the daemon has kept %v", kept)
	}

	pod := n.addPod("default/new")
	await(t, "a kernel hit for a new pod", func() bool {
		return n.intercepted(pod, clusterIP4) && d.metric("dnsguard_responses_total", `source="kernel"`) > 0
	})

	before := n.upstreamQueries()
	if code, out := n.command("flush", "--config", d.config); code != exitOK {
		t.Errorf("flush: %s", out)
	}
	if must(t, n.query(pod.Namespace, "udp", clusterIP4, cachedName)); n.upstreamQueries() == before {
		t.Error("the kernel still answers a flushed name")
	}

	n.run("ip", "link", "del", "dnsguard0")
	nft(t, n.Node.Namespace, "delete table inet dnsguard-fail-open")
	await(t, "the repairs", func() bool {
		before := n.upstreamQueries()
		answered := n.answers(pod.Namespace, "tcp", linkLocal4, cachedName)
		return answered && n.upstreamQueries() == before && slices.Contains(n.leftovers(), "table inet dnsguard-fail-open")
	})

	n.provokePurge(d)
	if line := d.logged("not permitted"); line != "" {
		t.Error(line)
	}
}

func TestCapabilitiesWithoutEBPF(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		settings []string
		want     capability.Set
	}{
		"listener":   {[]string{linkLocalOnly, "listen: [169.254.20.10]"}, capability.NetAdmin | capability.NetRaw},
		"guard only": {guardOnly(), capability.NetAdmin | capability.NetBindService},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.useReleaseBuild()
			n.run("ip", "link", "add", "cilium_host", "type", "veth", "peer", "name", "cilium_net") // at first, no path needs checking
			d := n.start("a", tt.settings...)
			defer d.stop()
			n.run("ip", "link", "del", "cilium_host")
			await(t, "Cilium to be gone", func() bool { return !strings.Contains(d.get("/readyz"), "Cilium") })
			if got, ready := d.capabilities(), d.get("/readyz"); got != tt.want || strings.Contains(ready, "not permitted") {
				t.Errorf("the daemon has kept %v, want %v; /readyz: %s", got, tt.want, ready)
			}
		})
	}
}

// Without permission to read Pods, dnsguard works only if it is told so: it would ignore opt-outs.
func TestWithoutPods(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	optedOut := n.addPod("shop/cart", `annotations: {dnsguard.io/intercept: "false"}`)
	n.API.Forbid("/api/v1/pods", "/api/v1/namespaces")

	d := n.launch("a", intercepting(n)...)
	d.awaitWarning("forbidden")
	if ready := d.get("/readyz"); !strings.Contains(ready, "watch-unsynced: ") || n.intercepted(n.pod, clusterIP4) {
		t.Errorf("without the key, the daemon must neither be ready nor intercept: %s", ready)
	}
	d.stop()

	d = n.start("a", append(intercepting(n), "kubernetes: {watchPods: false}")...)
	defer d.stop()
	d.awaitKernelHit(func() {
		if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, "db.pay"); got != "10.96.7.6" {
			t.Errorf("db.pay = %q", got)
		}
	})
	if w := d.topWorkload(); w.ID() != n.pod.IP4.String() || w.SearchSteps != w.Queries/2 {
		t.Errorf("top: %+v", w)
	}
	d.awaitDiagnosis(exitOK, statusFine)
	n.awaitIntercepted(optedOut, clusterIP4)                     // as documented, the annotation is ignored
	n.answers(n.dns[0].Namespace, "udp", clusterIP4, cachedName) // lost if it is sent back to the same pod
	if got := d.metric("dnsguard_intercept_bypassed_total", `reason="excluded"`); got != 1 {
		t.Errorf("%v queries of the DNS pod were bypassed, want 1", got)
	}
	for _, command := range [][]string{{"log"}, {"flows"}, {"explain", "db"}} {
		if code, out := n.command(append(command, "--pod", "shop/cart", "--config", d.config)...); code == exitOK || !strings.Contains(out, "watchPods is false") {
			t.Errorf("%s --pod: exit code %d: %s", command[0], code, out)
		}
	}

	n.provokePurge(d)
	if line := d.logged("forbidden"); line != "" {
		t.Error(line)
	}
}

// A connection that precedes kube-proxy's rules keeps a conntrack entry without DNAT. A mark stands
// for that here, because the fake API server has no ClusterIP.
func TestStartBeforeKubeProxy(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	nft(t, n.Node.Namespace, fmt.Sprintf(`table inet boot {
		chain output { type filter hook output priority 0; tcp dport %d ct mark set 1; }
		chain input { type filter hook input priority 0; ct mark 1 counter drop; }
	}`, netip.MustParseAddrPort(testbed.APIAddress).Port()))
	d := n.launch("a", intercepting(n)...)
	defer d.stop()
	await(t, "a lost SYN", func() bool { return !strings.Contains(n.run("nft", "list table inet boot"), "packets 0 ") })
	time.Sleep(time.Second) // for the other watches to dial too

	nft(t, n.Node.Namespace, "flush chain inet boot output")
	start := time.Now()
	d.awaitReady()
	t.Logf("ready %v after the rules", time.Since(start))
}
