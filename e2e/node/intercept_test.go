package node

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestNode: pods' queries are answered at their links, the node's own hits on their way to a DNS
// pod. Those over TCP take their ordinary path, and metrics tell which are which.
func TestNode(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"cluster-ip", "link-local"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			d := n.start("a", append(intercepting(n), "intercept: {mode: "+mode+"}")...)
			defer d.stop()
			for _, server := range n.servers() {
				intercepted := mode == "cluster-ip" || server == linkLocal4 || server == linkLocal6
				if got := d.metric("dnsguard_intercept_active", fmt.Sprintf("address=%q", server)) == 1; got != intercepted {
					t.Errorf("%v is active: %v", server, got)
				}
				if got := n.intercepted(n.pod, server); got != intercepted {
					t.Errorf("queries to %v are taken: %v", server, got)
				}
				for who, ns := range map[string]*testbed.Namespace{"pod": n.pod.Namespace, "node": n.Node.Namespace} {
					if err := n.query(ns, "tcp", server, cachedName); err != nil {
						t.Errorf("%s: %v", who, err)
					}
				}
				if err := n.query(n.Node.Namespace, "udp", server, cachedName); err != nil {
					t.Errorf("node: %v", err)
				}
			}
			before, asked := d.metric("dnsguard_queries_total"), n.upstreamQueries()
			const hits = 20
			for range hits {
				if err := n.query(n.pod.Namespace, "udp", linkLocal4, cachedName); err != nil {
					t.Error(err)
				}
			}
			if got := d.metric("dnsguard_queries_total") - before; got != hits {
				t.Errorf("%v queries are counted, want %d", got, hits)
			}
			for range hits { // the node's own clients, with hits alone
				if err := n.query(n.Node.Namespace, "udp", clusterIP4, cachedName); err != nil {
					t.Error(err)
				}
			}
			if n.upstreamQueries() != asked {
				t.Error("DNS pods were asked for what is cached")
			}
			if got := d.metric("dnsguard_intercept_passed_total", `reason="unproven"`); got == 0 {
				t.Error("the first queries are not counted as left alone")
			}
		})
	}
}

// TestNodeExclude: clients that the configuration excludes, and pods that ask
// for it by an annotation, take their ordinary path; the annotation works
// while the daemon runs.
func TestNodeExclude(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	byRange, byAnnotation := testenv.AddPod(t, n.Testbed, "by-range"), testenv.AddPod(t, n.Testbed, "by-annotation")
	n.update(func(c *cluster) { c.pods = append(c.pods, clusterPod{name: "by-annotation", pod: byAnnotation}) })
	exclude := byRange.IP4.String() + "/32"
	if n.IPv6 {
		exclude += fmt.Sprintf(", %q", byRange.IP6.String()+"/128")
	}
	d := n.start("a", append(intercepting(n), "intercept: {mode: cluster-ip, exclude: ["+exclude+"]}")...)
	defer d.stop()
	for _, server := range n.servers() {
		if !n.intercepted(n.pod, server) || !n.intercepted(byAnnotation, server) {
			t.Errorf("queries to %v are not taken", server)
		}
		if n.intercepted(byRange, server) {
			t.Errorf("queries of an excluded client to %v are taken", server)
		}
	}
	n.update(func(c *cluster) { c.pods[1].annotations = `dnsguard.io/intercept: "false"` })
	for _, server := range n.servers() {
		took := await(t, "the annotation to work", func() bool { return !n.intercepted(byAnnotation, server) })
		t.Logf("%v: let past after %v", server, took)
		if !n.intercepted(n.pod, server) {
			t.Errorf("%v: the other pod is let past, too", server)
		}
	}
	n.update(func(c *cluster) { c.pods[1].annotations = "" })
	for _, server := range n.servers() {
		await(t, "the pod to be taken again", func() bool { return n.intercepted(byAnnotation, server) })
	}

	d.reconfigure(intercepting(n)...)
	for _, server := range n.servers() {
		await(t, "the range to be taken after a reload", func() bool { return n.intercepted(byRange, server) })
	}

	// The emergency switch: nobody is taken, from one moment to the next.
	n.update(func(c *cluster) { c.annotations = `dnsguard.io/intercept: "false"` })
	await(t, "everybody to be let past", func() bool { return !n.intercepted(n.pod, clusterIP4) })
	await(t, "the node's own clients, too", func() bool {
		before := n.upstreamQueries()
		if err := n.query(n.Node.Namespace, "udp", clusterIP4, cachedName); err != nil {
			t.Error(err)
		}
		return n.upstreamQueries() > before
	})
	if body := d.get("/readyz"); !strings.HasPrefix(body, "ok") || !strings.Contains(body, "no query is taken") {
		t.Errorf("/readyz: %s", body)
	}
}

// TestNodeCleanup: cleanup ends the daemon and leaves nothing, also after a crash. What
// rules prints is what nft takes.
func TestNodeCleanup(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", intercepting(n)...)
	code, text := n.command("rules", "--config", d.config)
	if code != exitOK {
		t.Fatalf("code %d: %s", code, text)
	}
	nft(t, testenv.NewNamespace(t, "printed"), text)
	for _, end := range []func(){d.exited, func() {}} {
		if n.leftovers() == nil {
			t.Error("there is nothing to clean up")
		}
		if code, out := n.command("cleanup", "--config", d.config); code != exitOK {
			t.Errorf("code %d: %s", code, out)
		}
		end()
		if left := n.leftovers(); left != nil {
			t.Errorf("left: %v", left)
		}
		d = n.start("a", intercepting(n)...)
		d.kill()
	}
}

// TestNodeWithoutTap: where the kernel does not let the daemon load the tap, it says what to
// do, and pods keep their DNS.
func TestNodeWithoutTap(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	var d *daemon
	confinement{Exe: n.exe, Drop: []uintptr{unix.CAP_BPF, unix.CAP_SYS_ADMIN}}.on(t, n, func() { d = n.launch("a", intercepting(n)...) })
	defer d.stop()
	await(t, "the remedy", func() bool {
		return strings.Contains(d.get("/readyz"), "give the container the capabilities BPF, NET_ADMIN")
	})
	for _, server := range n.servers() { // a link-local address has its ordinary path a little later
		await(t, "an answer by the ordinary path", func() bool { return n.query(n.pod.Namespace, "udp", server, cachedName) == nil })
	}
	if body := d.get("/healthz"); body != "ok" {
		t.Errorf("it would be killed: %s", body)
	}
}

// TestNodeCilium: where Cilium runs, nobody is taken before the operator says that no policy has
// to see the answers.
func TestNodeCilium(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.run("ip", "link", "add", "cilium_host", "type", "bridge")
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	if n.intercepted(n.pod, clusterIP4) {
		t.Error("queries are taken")
	}
	if body := d.get("/readyz"); !strings.Contains(body, "Cilium or Antrea runs here") {
		t.Errorf("/readyz: %s", body)
	}
	n.update(func(c *cluster) { c.annotations = `dnsguard.io/intercept: "true"` })
	await(t, "queries to be taken", func() bool { return n.intercepted(n.pod, clusterIP4) })
}

// TestNodeAnother: of two on a node the second waits, says so, and answers once the first has
// gone.
func TestNodeAnother(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	first := n.start("a", intercepting(n)...)
	second := n.launch("b", intercepting(n)...)
	defer second.stop()
	await(t, "a reason not to be ready", func() bool {
		return strings.Contains(second.get("/readyz"), "another dnsguard answers the pods of this node")
	})
	if !n.intercepted(n.pod, clusterIP4) {
		t.Error("queries are not taken beside the second")
	}
	first.stop()
	second.awaitReady()
	if !n.intercepted(n.pod, clusterIP4) {
		t.Error("the second does not take over")
	}
}

// TestNodeDeadForwarder: CoreDNS is alive, though the servers that it forwards to are dead. So a pod that may
// not use DNS any more is noticed as ever.
func TestNodeDeadForwarder(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	pod := testenv.AddPod(t, n.Testbed, "coredns")
	answer := dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		if name := q.Question[0].Name; name == "." || strings.HasSuffix(name, "vendor.com.") {
			time.Sleep(5 * time.Second) // plugin forward gives up then
			m.Rcode = dns.RcodeServerFailure
		} else {
			m.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 30}, A: net.IPv4(10, 96, 7, 1)}}
		}
		_ = w.WriteMsg(m)
	})
	for _, at := range pod.Endpoints() {
		conn, err := pod.ListenPacket(t.Context(), "udp", at.String())
		if err != nil {
			t.Fatal(err)
		}
		s := &dns.Server{PacketConn: conn, Handler: answer}
		go func() { _ = s.ActivateAndServe() }()
		t.Cleanup(func() { _ = s.Shutdown() })
	}
	if err := n.DNS.SetEndpoints(pod.Endpoints()...); err != nil {
		t.Fatal(err)
	}
	banned := testenv.AddPod(t, n.Testbed, "banned")
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	await(t, "the pods to be answered", func() bool { return n.intercepted(banned, clusterIP4) && n.intercepted(n.pod, clusterIP4) })
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = testbed.Load{Server: clusterIP4, Names: []string{"vendor.com."}, Unique: true, Rate: 10, Queries: 300}.Run(t.Context(), n.pod.Namespace)
	}()
	begin, last := time.Now(), time.Duration(0)
	for i := 0; time.Since(begin) < 20*time.Second; i++ {
		if i == 80 { // 8 s of dead names
			nft(t, n.Node.Namespace, fmt.Sprintf("table ip banning {\nchain f {\ntype filter hook forward priority 0\nip saddr %v udp dport 53 drop\n}\n}\n", banned.IP4))
			begin = time.Now()
		}
		if n.query(banned.Namespace, "udp", clusterIP4, "db.prod.svc.cluster.local.") == nil {
			last = time.Since(begin)
		}
		<-time.After(100 * time.Millisecond)
	}
	t.Logf("the last answer after %v", last)
	if last > 16*time.Second {
		t.Error("that is more than 15 s after the policy")
	}
	<-ended
}

// TestNodeSlowDNS: where CoreDNS takes longer than we wait alone, our answer is still the first.
func TestNodeSlowDNS(t *testing.T) {
	testenv.RequireSpeed(t)
	n := newNode(t)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	await(t, "the pod to be answered", func() bool { return n.intercepted(n.pod, clusterIP4) })
	const delay = 1600 * time.Millisecond
	for _, pod := range n.dns {
		if err := pod.Server.SetFaults(testbed.Faults{Delay: delay}); err != nil {
			t.Fatal(err)
		}
	}
	r, err := testbed.Load{Server: clusterIP4, Names: []string{"uncached.example.com."}, Unique: true, Rate: 5, Queries: 40, Timeout: 4 * time.Second}.Run(t.Context(), n.pod.Namespace)
	if err != nil {
		t.Fatal(err)
	}
	t.Log(r)
	if r.Failed() > 0 || r.Percentile(100) > delay+400*time.Millisecond {
		t.Errorf("%d failed, the slowest took %v", r.Failed(), r.Percentile(100))
	}
}
