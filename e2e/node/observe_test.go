//go:build linux && system

package node

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

const observeMode = "intercept: {mode: observe}"

// countUDP counts the UDP packets that match in a hook of ns. The result returns their number.
func countUDP(t *testing.T, ns *testbed.Namespace, hook, match string) func() uint64 {
	nft(t, ns, fmt.Sprintf("table inet count_%s { chain c { type filter hook %[1]s priority -400; meta l4proto udp %s counter; }; }", hook, match))
	return func() uint64 {
		n, err := strconv.ParseUint(regexp.MustCompile(`packets (\d+)`).FindStringSubmatch(nft(t, ns, "", "list", "table", "inet", "count_"+hook))[1], 10, 64)
		must(t, err)
		return n
	}
}

// Observe mode leaves the node and its traffic as they are, and top shows what the client saw.
func TestObserve(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		pod := n.addDeploymentPod(cartPod)
		source := fmt.Sprint("ip saddr ", pod.IP4)
		if f.clusterIP.Addr().Is6() {
			source = fmt.Sprint("ip6 saddr ", pod.IP6)
		}
		sent, arrived := countUDP(t, pod.Namespace, "output", "udp dport 53"), countUDP(t, n.Node.Namespace, "prerouting", source+" udp dport 53")
		node := func() string {
			return nft(t, n.Node.Namespace, "", "--stateless", "list", "ruleset") + n.run("ip", "-brief", "link") + n.run("ip", "route", "show", "table", "all")
		}
		before := node()
		d := n.start("a", observeMode, "listen: []")
		defer d.stop()
		if diff := cmp.Diff(before, node()); diff != "" {
			t.Errorf("the node has changed:\n%s", diff)
		}
		lookup := func(name, want string, options ...string) {
			t.Helper()
			if got := n.getaddrinfo(testbed.Glibc, pod.Namespace, f.clusterIP, name, options...); got != want {
				t.Errorf("%s = %q, want %q", name, got, want)
			}
		}

		for range 2 {
			lookup("api.example.com", "192.0.2.2")
		}
		d.awaitDiagnosis(exitOK, "DNS on this node is fine: dnsguard is only observing")
		// Three search domains come first, each for A and AAAA.
		if w := d.topWorkload(); w.Queries != 16 || w.SearchSteps != 12 || w.Latency.Count() < 14 || w.Hits != 0 {
			t.Errorf("top after two lookups: %+v", w)
		}

		must(t, n.external.Server.SetFaults(testbed.Faults{Delay: time.Second}))
		lookup("a.uncached.example.com.", "192.0.2.5")
		lookup("b.uncached.example.com.", "192.0.2.5")
		d.awaitDiagnosis(exitFailure, "shop/cart gets slow responses for names under example.com")
		if w := d.topWorkload(); w.P99 < 1 {
			t.Errorf("top behind a slow forwarder: %+v", w)
		}

		must(t, errors.Join(n.dns[0].Hang(), n.dns[1].Hang()))
		lookup("api.example.com.", "EAI_AGAIN", "timeout:1", "attempts:1") // a cache would answer
		await(t, "the timeouts in top", func() bool {
			time.Sleep(500 * time.Millisecond)
			return d.topWorkload().Unanswered == 2
		})
		await(t, "the outage in the metrics", func() bool { return d.metric("dnsguard_upstream_up", `transport="udp"`) == 0 })
		if w := d.topWorkload(); w.Queries != sent() || arrived() != sent() {
			t.Errorf("the pod sent %d queries, the node received %d from its address, top shows %d", sent(), arrived(), w.Queries)
		}
		_, top := n.command("top", "--config", d.config)
		t.Log("\n" + top)
		if metrics := d.get("/metrics"); !strings.Contains(metrics, `state="observing"`) || strings.Contains(metrics, "dnsguard_intercept_active") {
			t.Errorf("metrics:\n%s", metrics)
		}
	})
}

// Observing does not depend on the node's own access to kube-dns, so that must not stop a rollout.
func TestObserveOnBlockedNode(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.admitOnlyPods()
	d := n.start("a", observeMode, "listen: []")
	defer d.stop()
	d.awaitWarning("this node gets no response from")
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
	if w := d.topWorkload(); w.Bypassed != 1 {
		t.Errorf("top: %+v", w)
	}
}

// Observe mode does not watch all Services, and its commands work without that watch.
func TestObserveWithoutServiceWatch(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.API.Forbid("/api/v1/services") // a request would raise a warning
	d := n.start("a", observeMode, "listen: []")
	defer d.stop()
	for name, want := range map[string]string{serviceName("cart"): "NOERROR", serviceName("missing"): "NXDOMAIN"} {
		if _, out := n.command("explain", "--config", d.config, name); !strings.Contains(out, want) {
			t.Errorf("explain %s lacks %s:\n%s", name, want, out)
		}
	}
	if code, out := n.command("status", "--config", d.config); code != exitOK || strings.Contains(out, "cannot watch Services") {
		t.Errorf("status (exit %d): %s", code, out)
	}
}

// Pods that use the link-local address keep DNS, also if the address is dropped from listen.
func TestObserveKeepsLinkLocal(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	check := func(when string) {
		t.Helper()
		if diff := cmp.Diff([]string{"table inet dnsguard-fallback"}, n.leftovers()); diff != "" {
			t.Errorf("%s:\n%s", when, diff)
		}
		for _, server := range n.servers() {
			if must(t, n.query(n.pod.Namespace, "tcp", server, cachedName)); n.intercepted(n.pod, server) {
				t.Errorf("%s: a query to %v did not reach kube-dns", when, server)
			}
		}
	}
	n.start("a", intercepting(n)...).kill()
	d := n.start("a", append(intercepting(n), observeMode)...)
	check("after a crash in another mode")
	if w := d.topWorkload(); w.Queries != uint64(len(n.servers())) {
		t.Errorf("top: %+v", w)
	}
	d.stop()
	defer n.start("a", observeMode, "listen: []").stop()
	check("without listen")
}

func TestObserveDeletesNoFlow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", observeMode, "listen: []", "guard: {dryRun: false}")
	defer d.stop()
	c := n.pinnedClients()
	must(t, n.dns[0].Kill())
	n.setEndpoints(n.dns[1])
	d.awaitLog("dry run: flows would be deleted")
	d.awaitDiagnosis(exitFailure, "Queries from default/client go to a removed DNS pod (dns-a)")
	var endpoints []netip.Addr
	for _, p := range c.at(n.dns[0]) {
		f, _, err := n.Node.FlowOf(p.Local, clusterIP4)
		must(t, err)
		endpoints = append(endpoints, f.Endpoint.Addr())
	}
	if !slices.Equal(slices.Compact(endpoints), []netip.Addr{n.dns[0].IP4}) {
		t.Errorf("the pinned flows now lead to %v", endpoints)
	}
}
