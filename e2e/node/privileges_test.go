//go:build linux && system

package node

import (
	"context"
	"debug/buildinfo"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cilium/ebpf/features"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/util/capability"
)

// useReleaseBuild makes the node run a dnsguard without cgo, since no other can drop capabilities.
func (n *node) useReleaseBuild() {
	n.t.Helper()
	info, err := buildinfo.ReadFile(n.exe)
	must(n.t, err)
	if slices.Contains(info.Settings, debug.BuildSetting{Key: "CGO_ENABLED", Value: "0"}) {
		return
	}
	n.exe = buildOnce(n.t, "release", func(ctx context.Context) (string, error) {
		return testbed.BuildDaemon(ctx, root, filepath.Join(buildDir, "release"))
	})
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

// provokePurge stops interception, kills a DNS pod that clients are pinned to, and waits for the guard.
func (n *node) provokePurge(d *daemon) {
	n.t.Helper()
	n.update(func(c *cluster) { c.annotations = `dnsguard.io/intercept: "false"` })
	await(n.t, "interception to stop", func() bool { return !n.intercepted(n.pod, clusterIP4) })
	n.pinnedClients()
	must(n.t, n.dns[0].Kill())
	n.setEndpoints(n.dns[1])
	await(n.t, "a purge", func() bool { return d.metric("dnsguard_guard_deleted_total") > 0 })
}

// TestCapabilities does everything that needs privileges after the daemon has dropped them.
func TestCapabilities(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.useReleaseBuild()
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	version, err := features.LinuxVersionCode()
	must(t, err)
	kept := d.capabilities()
	t.Logf("Linux %d.%d: %v", version>>16, version>>8&0xff, kept)
	// Before Linux 5.19, kernel.unprivileged_bpf_disabled also applies to open maps.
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
	nft(t, n.Node.Namespace, "delete table inet dnsguard-fallback")
	await(t, "the repairs", func() bool {
		before := n.upstreamQueries()
		err := n.query(pod.Namespace, "tcp", linkLocal4, cachedName)
		return err == nil && n.upstreamQueries() == before && slices.Contains(n.leftovers(), "table inet dnsguard-fallback")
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

// A daemon that needs the datapath after dropping its capabilities exits, and fails open.
func TestExitsToLoadAgain(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.run("ip", "link", "add", "cilium_host", "type", "veth", "peer", "name", "cilium_net")
	d := n.start("a", intercepting(n)...)
	n.run("ip", "link", "del", "cilium_host")
	d.awaitLog("dnsguard run: exiting to load the eBPF datapath")
	if d.wait() == nil {
		t.Error("the exit code is 0")
	}
	must(t, n.query(n.pod.Namespace, "udp", linkLocal4, cachedName))
	defer n.start("a", intercepting(n)...).stop()
	if !n.intercepted(n.pod, clusterIP4) {
		t.Error("the next process does not intercept")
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
	for range 3 {
		if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, "db.pay"); got != "10.96.7.6" {
			t.Errorf("db.pay = %q", got)
		}
	}
	if sent, w := n.count("db.pay.svc.cluster.local", dns.TypeA), d.topWorkload(); sent != 1 || w.ID() != n.pod.IP4.String() || w.SearchSteps != w.Queries/2 {
		t.Errorf("%d queries reached CoreDNS; top: %+v", sent, w)
	}
	d.awaitDiagnosis(exitOK, statusFine)
	if !n.intercepted(optedOut, clusterIP4) {
		t.Error("the annotation was not ignored, although the documentation says so")
	}
	_ = n.query(n.dns[0].Namespace, "udp", clusterIP4, cachedName) // lost if it is sent back to the same pod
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
