//go:build linux && system

package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// meshNameTable is what istiod would push: one Service and one ServiceEntry.
const meshNameTable = `{
  "cart.default.svc.cluster.local": {"ips": ["10.96.7.5"], "registry": "Kubernetes", "shortname": "cart", "namespace": "default"},
  "db.mesh.internal": {"ips": ["240.240.0.1"], "registry": "External"}
}`

// injectSidecar installs Istio's capture rules in n.pod and starts its DNS proxy.
func (n *node) injectSidecar(server netip.AddrPort, captureDNS bool) {
	n.t.Helper()
	if _, err := exec.LookPath("iptables-restore"); err != nil {
		testenv.Missing(n.t, err)
	}
	log := new(logBuffer)
	start := func(args ...string) *testbed.Process {
		p, err := n.pod.Start(testbed.Command{
			Path: tool(n.t, "e2e/sidecar"), Args: args, Stdout: log, Stderr: log,
			Env:   append(os.Environ(), fmt.Sprint("ISTIO_META_DNS_CAPTURE=", captureDNS), fmt.Sprint("ISTIO_DUAL_STACK=", n.IPv6)),
			Files: map[string][]byte{"etc/resolv.conf": []byte(testbed.ResolvConf(server.Addr(), "default"))},
		})
		must(n.t, err)
		return p
	}
	// The arguments of the istio-init container in the default injection template.
	rules := start("iptables", "-p", "15001", "-z", "15006", "-u", "1337", "-m", "REDIRECT", "-i", "*", "-x", "", "-b", "*", "-d", "15090,15021,15020")
	if <-rules.Done(); rules.Err() != nil {
		n.t.Fatalf("istio-iptables: %v\n%s", rules.Err(), log)
	}
	if err := n.query(n.pod.Namespace, "tcp", server, cachedName); !errors.Is(err, testbed.ErrRefused) {
		n.t.Fatalf("TCP query before the sidecar started: %v, want it captured and refused\n%s", err, log)
	}
	ctx, cancel := context.WithTimeout(n.t.Context(), eventually)
	defer cancel()
	err := start("agent", meshNameTable).Await(ctx, func() error {
		return errors.Join(n.query(n.pod.Namespace, "udp", server, cachedName), n.query(n.pod.Namespace, "tcp", server, cachedName))
	})
	if err != nil {
		n.t.Fatalf("start the sidecar: %v\n%s", err, log)
	}
}

// meshAnswers returns what the pod gets for various names, without TTLs.
func (n *node) meshAnswers(server netip.AddrPort) map[string]string {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), eventually)
	defer cancel()
	answers := map[string]string{}
	for name, qtype := range map[string]uint16{
		"cart.default.svc.cluster.local.":             dns.TypeA,
		"db.mesh.internal.":                           dns.TypeA,
		"db.mesh.internal.default.svc.cluster.local.": dns.TypeA,
		"echo.default.svc.cluster.local.":             dns.TypeAAAA,
		"db.pay.svc.cluster.local.":                   dns.TypeAAAA, // NODATA
		"_http._tcp.db.pay.svc.cluster.local.":        dns.TypeSRV,
		"6.7.96.10.in-addr.arpa.":                     dns.TypePTR,
		"www.example.com.":                            dns.TypeA, // CNAME
		"www.example.com.default.svc.cluster.local.":  dns.TypeA,
		"missing.example.com.":                        dns.TypeA,
		"text.example.com.":                           dns.TypeTXT, // truncated over UDP
	} {
		for _, network := range []string{"udp", "tcp"} {
			m, err := testbed.Query(ctx, n.pod.Namespace, network, server, name, qtype)
			must(n.t, err)
			for _, rr := range m.Answer {
				rr.Header().Ttl = 0
			}
			answers[network+" "+name] = fmt.Sprintf("%s tc=%t %v", dns.RcodeToString[m.Rcode], m.Truncated, m.Answer)
		}
	}
	for _, libc := range []testbed.Libc{testbed.Glibc, testbed.Musl} {
		for _, name := range []string{"cart", "echo", "db.pay", "db.mesh.internal", "api.example.com", "missing"} {
			answers[string(libc)+" "+name] = n.getaddrinfo(libc, n.pod.Namespace, server, name)
		}
	}
	return answers
}

// meshLoad sends queries for 3 s, runs event half a second in, and counts the failures.
// None of the names is in the sidecar's table.
func (n *node) meshLoad(server netip.AddrPort, event func()) (failed, sent int) {
	n.t.Helper()
	known, unique := []string{"db.pay.svc.cluster.local."}, []string{"uncached.example.com."}
	loads := []testbed.Load{
		{Rate: 30, Names: known, Sockets: 4},
		{Rate: 30, Names: known},
		{Rate: 10, Names: known, TCP: true},
		{Rate: 10, Names: unique, Unique: true, Sockets: 4},
	}
	results, errs := make([]*testbed.LoadResult, len(loads)), make([]error, len(loads))
	var wg sync.WaitGroup
	for i, load := range loads {
		load.Server, load.Queries, load.Timeout = server, 3*load.Rate, 4*time.Second
		wg.Go(func() { results[i], errs[i] = load.Run(n.t.Context(), n.pod.Namespace) })
	}
	time.Sleep(500 * time.Millisecond)
	event()
	wg.Wait()
	must(n.t, errors.Join(errs...))
	for i, r := range results {
		if r.Failed() > 0 {
			n.t.Logf("load %d: %v", i, r)
		}
		failed, sent = failed+r.Failed(), sent+r.Sent
	}
	return failed, sent
}

// TestIstio runs a pod with Istio's traffic capture, with and without DNS capture,
// on a node with dnsguard and on a control node.
func TestIstio(t *testing.T) {
	t.Parallel()
	testenv.Require(t)
	for _, captureDNS := range []bool{true, false} {
		t.Run(fmt.Sprint("capture=", captureDNS), func(t *testing.T) {
			t.Parallel()
			forEachFamily(t, func(t *testing.T, f family) { testIstio(t, f.clusterIP, captureDNS) })
		})
	}
}

func testIstio(t *testing.T, server netip.AddrPort, captureDNS bool) {
	control, n := newCoreDNSNode(t, testbed.KubeadmCorefile), newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.start("first", intercepting(n)...)
	control.injectSidecar(server, captureDNS)
	n.injectSidecar(server, captureDNS)

	want := control.meshAnswers(server)
	if got := want["glibc db.mesh.internal"]; (got == "240.240.0.1") != captureDNS {
		t.Fatalf("the ServiceEntry resolves to %s on the control node", got)
	}
	for _, cache := range []string{"cold", "warm"} {
		if diff := cmp.Diff(want, n.meshAnswers(server)); diff != "" {
			t.Errorf("answers with a %s cache (-control +dnsguard):\n%s", cache, diff)
		}
	}
	const repeated = "v4only.example.com."
	for _, network := range []string{"udp", "tcp"} {
		must(t, n.query(n.pod.Namespace, network, server, repeated))
		before := n.count(repeated, dns.TypeA)
		for range 20 {
			must(t, n.query(n.pod.Namespace, network, server, repeated))
		}
		if got := n.count(repeated, dns.TypeA) - before; got > 1 { // allows for a late retransmission
			t.Errorf("%d of 20 %s queries for a cached name reached CoreDNS", got, network)
		}
	}

	expect := func(what string, tolerated int, event func()) {
		t.Helper()
		failed, sent := n.meshLoad(server, event)
		t.Logf("%s: %d of %d queries failed", what, failed, sent)
		if failed > tolerated {
			t.Errorf("%s: want at most %d failures", what, tolerated)
		}
	}
	// A crash loses the misses and TCP connections in flight. Failing closed would lose 80 a second.
	expect("dnsguard killed", 8, func() {
		d.kill()
		time.Sleep(time.Second)
		d = n.start("restarted", intercepting(n)...)
	})
	expect("dnsguard rollout", 0, func() {
		d.stop()
		d = n.start("upgraded", intercepting(n)...)
	})
	defer d.stop()

	killCoreDNS := func(n *node) func() {
		return func() {
			must(t, n.dns[0].Kill())
			time.Sleep(2 * time.Second) // until the control plane notices
			n.setEndpoints(n.dns[1])
		}
	}
	expect("CoreDNS pod killed", 0, killCoreDNS(n))
	failed, sent := control.meshLoad(server, killCoreDNS(control))
	t.Logf("CoreDNS pod killed, control: %d of %d queries failed", failed, sent)
	if failed == 0 {
		t.Error("the control lost no query, so the fault had no effect")
	}
}
