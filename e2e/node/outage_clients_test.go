//go:build linux && system

// Guarantee: a lookup whose address is known finishes in an outage, also if its client asks a
// companion question.

package node

import (
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// serveHTTP2 accepts gRPC connections at an address that it adds to the node.
func (n *node) serveHTTP2(addr, port string) {
	n.t.Helper()
	n.runIP("addr add %s/32 dev lo", addr)
	l, err := n.Node.Listen(n.t.Context(), "tcp", addr+":"+port)
	must(n.t, err)
	server := &http.Server{Protocols: new(http.Protocols), ReadHeaderTimeout: eventually}
	server.Protocols.SetUnencryptedHTTP2(true)
	go server.Serve(l)
	n.t.Cleanup(func() { server.Close() })
}

// grpc-go waits for an SRV and a TXT record, and this node has never been asked for either.
func TestGRPCConnectsDuringOutage(t *testing.T) {
	t.Parallel()
	forEachOutage(t, func(t *testing.T, fail func(*node)) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		n.serveHTTP2("10.96.7.5", "80") // cart
		d := n.startCache()
		n.awaitCut(serviceName("org"))
		fail(n)
		d.awaitTotalOutage()

		bypassed := d.metric("dnsguard_intercept_bypassed_total")
		for _, pod := range []*testbed.Pod{n.pod, n.addAttachedPod("default/new")} {
			// With this timeout, the test fails if the client waits for any response.
			resolvConf := testbed.ResolvConf(clusterIP4.Addr(), "default", "timeout:30")
			client, err := testbed.StartStub(pod.Namespace, testbed.Command{Path: tool(t, "e2e/tools/grpc-client")}, resolvConf)
			must(t, err)
			client.Timeout = 25 * time.Second
			start := time.Now()
			state, err := client.Lookup("cart:80")
			t.Logf("%s: %s after %v", pod.Name, state, time.Since(start))
			if err != nil || state != "READY" {
				t.Fatalf("%s: the channel is %q, want READY: %v", pod.Name, state, err)
			}
			must(t, client.Close())
		}
		if got := d.metric("dnsguard_intercept_bypassed_total") - bypassed; got > 0 {
			t.Errorf("%v queries were left to kube-dns", got)
		}
	})
}

// With ndots:2, glibc first tries a name such as db.pay.svc as given. Nobody on the node has looked
// it up.
func TestLowNdotsDuringOutage(t *testing.T) {
	t.Parallel()
	for name, settings := range map[string][]string{"through CoreDNS": nil, "direct": {directRoot}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			forEachOutage(t, func(t *testing.T, fail func(*node)) {
				n := newDirectNode(t, withPlugin("rewrite name echo.default.svc api.example.com"))
				d := n.startCache(settings...)
				n.awaitCut(serviceName("org"))
				fail(n)
				d.awaitTotalOutage()

				// The new pod is first, because the other one's direct answer would be cached for
				// it.
				pods := []*testbed.Pod{n.addAttachedPod("default/new"), n.pod}
				bypassed := d.metric("dnsguard_intercept_bypassed_total", "upstream_unusable")
				for _, pod := range pods {
					if got := n.getaddrinfo(testbed.Glibc, pod.Namespace, clusterIP4, "db.pay.svc", "ndots:2"); got != "10.96.7.6" {
						t.Errorf("%s: got %s, want the ClusterIP", pod.Name, got)
					}
				}
				if got := d.metric("dnsguard_intercept_bypassed_total", "upstream_unusable") - bypassed; got > 0 {
					t.Errorf("%v queries were left to kube-dns", got)
				}
				if m := n.tryQuery(n.pod, "udp", clusterIP4, "echo.default.svc.", dns.TypeA, pollTimeout); !isFailure(m) {
					t.Errorf("CoreDNS has a rule for this name, but got\n%v", m)
				}
			})
		})
	}
}

// searchForA asks for type A alone along the pod's search list, as Java does with preferIPv4Stack.
func (n *node) searchForA(pod resolvingPod, name string) {
	n.t.Helper()
	domains := pod.namespace + ".svc.cluster.local svc.cluster.local cluster.local " + pod.nodeDomains
	for _, domain := range append(strings.Fields(domains), "") {
		step := dns.Fqdn(name + "." + domain)
		if m := n.tryQuery(pod.Pod, "udp", clusterIP4, step, dns.TypeA, answerTime); m != nil && len(m.Answer) > 0 {
			return
		}
	}
	n.t.Fatalf("%s has no address", name)
}

func TestNamesCachedOnlyForADuringOutage(t *testing.T) {
	t.Parallel()
	const nodeDomain = "node.example"
	names := map[string]string{
		"a.set":              "10.244.9.3",
		"set":                "10.244.9.3",
		"v4only.example.com": "192.0.2.3",
		"www.example.com":    "192.0.2.1", // its IPv6 address was never asked for
	}
	forEachOutage(t, func(t *testing.T, fail func(*node)) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile, func(c *cluster) {
			c.services["default/set"] = testbed.ServiceSpec{Hosts: map[string]string{"a": "10.244.9.3"}}
		})
		java := resolvingPod{n.addPod("default/java"), "default", nodeDomain}
		d := n.startCache()
		n.awaitCut(serviceName("org"))
		d.prime(func() {
			for name := range names {
				n.searchForA(java, name)
			}
		})

		fail(n)
		d.awaitTotalOutage()
		for _, pod := range []*testbed.Pod{n.pod, n.addAttachedPod("default/new")} {
			n.expectLookups(resolvingPod{pod, "default", nodeDomain}, clusterIP4, names)
		}
	})
}

// The daemon sees one query a second for each stale answer, and the kernel repeats it for the
// others.
func TestKernelRepeatsStaleAnswers(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	denied := n.addPod("default/denied")
	n.denyEgress(denied.IP4)
	d := n.startCache(`cache: {zones: {".": {positive: 1s}}}`)
	d.awaitDenied(denied, clusterIP4)
	isStale := func() bool {
		m := n.tryQuery(n.pod, "udp", clusterIP4, cachedName, dns.TypeA, pollTimeout)
		return m != nil && len(m.Answer) > 0 && extendedError(m) == int(dns.ExtendedErrorCodeStaleAnswer)
	}
	staleResponses := func() float64 { return d.metric("dnsguard_responses_total", `source="stale"`) }
	d.prime(func() { isStale() })
	n.hangAllDNS()
	d.awaitTotalOutage()
	await(t, "a stale answer", isStale)

	var before float64
	await(t, "a stale answer while the daemon is stopped", func() bool {
		before = staleResponses()
		if !isStale() {
			return false
		}
		must(t, d.proc.Suspend())
		defer d.signal(syscall.SIGCONT)
		return isStale()
	})
	if got := staleResponses() - before; got < 2 {
		t.Errorf("%v of 2 stale responses were counted", got)
	}

	isStale() // renews the kernel's copy
	n.expectUnserved(denied)
	isStale()
	if code, out := n.command("flush", "--control", d.controlSocket, cachedName); code != exitOK {
		t.Fatalf("flush: %s", out)
	}
	if isStale() {
		t.Error("the stale answer has survived a flush")
	}
}
