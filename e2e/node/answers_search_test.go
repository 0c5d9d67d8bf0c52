//go:build linux && system

package node

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestExpand uses busybox nslookup, which ignores the search list for names with a dot.
func TestExpand(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile, func(c *cluster) {
			c.namespaces["shop"] = `dnsguard.io/expand: "true"`
			c.services["shop/set"] = testbed.ServiceSpec{Hosts: map[string]string{"a": "10.244.9.1"}}
			c.services["pay/set"] = testbed.ServiceSpec{Hosts: map[string]string{"a": "10.244.9.2"}}
			c.services["com/example"] = testbed.ServiceSpec{Hosts: map[string]string{"api": "10.244.9.3"}}
		})
		pods := map[string]*testbed.Pod{
			"shop/web":       n.addPod("shop/web"),
			"shop/out":       n.addPod("shop/out", `annotations: {dnsguard.io/expand: "false"}`),
			"pay/in":         n.addPod("pay/in", `annotations: {dnsguard.io/expand: "true"}`),
			"default/client": n.pod,
		}
		busybox := libcClientNamed(t, "busybox")
		nslookup := func(pod, name string) string {
			namespace, _, _ := strings.Cut(pod, "/")
			p, err := busybox.start(pods[pod], testbed.ResolvConf(f.clusterIP.Addr(), namespace))
			must(t, err)
			got, err := p.lookup(name)
			must(t, err)
			must(t, p.stop())
			return strings.TrimPrefix(got, "server can't find "+name+": ")
		}
		await(t, "CoreDNS to serve the Services", func() bool { return nslookup("shop/web", "api.example.com.svc.cluster.local") == "10.244.9.3" })
		if got := nslookup("shop/web", "db.pay"); got != "NXDOMAIN" {
			t.Fatalf("without dnsguard: db.pay = %q, want NXDOMAIN", got)
		}

		n.startCache(noAccessCheck)
		for round := range 3 { // later rounds would be answered by the kernel
			for _, tt := range []struct{ pod, name, want string }{
				{"default/client", "db.pay", "NXDOMAIN"},
				{"shop/web", "db.pay", "10.96.7.6"},
				{"shop/web", "echo.default", "10.96.7.1 fd00:10:96::7:1"},
				{"shop/web", "a.set", "10.244.9.1"},
				{"pay/in", "a.set", "10.244.9.2"},
				{"shop/out", "a.set", "NXDOMAIN"},
				{"shop/web", "api.example.com", "192.0.2.2"}, // not shadowed by com/example
				{"shop/web", "missing.pay", "NXDOMAIN"},
			} {
				if got := nslookup(tt.pod, tt.name); got != tt.want {
					t.Errorf("round %d, %s: %s = %q, want %q", round, tt.pod, tt.name, got, tt.want)
				}
			}
		}
	})
}

// reportedRecords holds records by "name type". Missing types get NXDOMAIN, as from
// CoreDNS's template plugin and many load balancers (RFC 4074 section 4.2).
var reportedRecords = map[string]string{
	"api0.dev.svc.cluster.local. A":           "10.96.0.7",
	"api0.dev. A":                             "203.0.113.1",
	"ldap.eu.corp.example. A":                 "192.0.2.20",
	"ldap.eu. A":                              "203.0.113.2",
	"kubernetes.default.svc.cluster.local. A": "10.96.0.1",
	"www.example.com. A":                      "203.0.113.3",
	"db.late.svc.cluster.local. A":            "10.96.0.8", // once lateExists
}

var lateExists atomic.Bool

func answerReported(w dns.ResponseWriter, q *dns.Msg) {
	m := new(dns.Msg).SetReply(q)
	name := dns.CanonicalName(q.Question[0].Name)
	address, ok := reportedRecords[name+" "+dns.TypeToString[q.Question[0].Qtype]]
	if ok && (address != "10.96.0.8" || lateExists.Load()) {
		record, _ := dns.NewRR(name + " 30 A " + address)
		m.Answer = []dns.RR{record}
	} else {
		soa, _ := dns.NewRR(". 300 SOA ns.dns. hostmaster. 1 7200 1800 86400 300")
		m.Rcode = dns.RcodeNameError
		m.Ns = []dns.RR{soa}
	}
	_ = w.WriteMsg(m)
}

// fqdnProxy is a fake FQDN policy proxy. It allows an address once it has seen it in
// the response to a query for that exact name.
type fqdnProxy struct {
	pod *testbed.Pod

	mu      sync.Mutex
	server  netip.Addr
	allowed map[string][]string // addresses by query name
}

func (e *fqdnProxy) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	e.mu.Lock()
	server := netip.AddrPortFrom(e.server, 53)
	e.mu.Unlock()
	conn, err := e.pod.Dial(context.Background(), "udp", server.String())
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }()
	client := dns.Client{Timeout: clientTimeout}
	m, _, err := client.ExchangeWithConn(q, &dns.Conn{Conn: conn})
	if err != nil {
		return
	}
	e.mu.Lock()
	for _, record := range m.Answer {
		if a, ok := record.(*dns.A); ok {
			e.allowed[m.Question[0].Name] = append(e.allowed[m.Question[0].Name], a.A.String())
		}
	}
	e.mu.Unlock()
	_ = w.WriteMsg(m)
}

// TestSearchReports runs commands that are known to break behind server-side
// search-list handling. Their output must be the same with and without dnsguard.
func TestSearchReports(t *testing.T) {
	t.Parallel()
	lateExists.Store(false)
	n := newNode(t)
	world := testenv.AddPod(t, n.Testbed, "world")
	serveDNS(t, world.Namespace, netip.AddrPortFrom(world.IP4, 53), dns.HandlerFunc(answerReported))
	must(t, n.DNS.SetEndpoints(world.Endpoints()[0]))

	update := func(namespaces ...string) {
		text := fmt.Appendf(nil, `---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: shop}
spec: {nodeName: node1, dnsPolicy: ClusterFirst, containers: [{name: c, image: i}]}
status: {phase: Running, podIP: %[1]q, podIPs: [{ip: %[1]q}]}
`, n.pod.IP4)
		for _, ns := range namespaces {
			text = fmt.Appendf(text, "---\napiVersion: v1\nkind: Namespace\nmetadata: {name: %s}\n", ns)
		}
		if slices.Contains(namespaces, "late") {
			text = append(text, "---\napiVersion: v1\nkind: Service\nmetadata: {name: db, namespace: late}\nspec: {clusterIP: 10.96.0.8, clusterIPs: [10.96.0.8]}\n"...)
		}
		must(t, n.API.SetObjects(text))
	}
	update("shop", "dev", "default")
	addr := netip.MustParseAddr("169.254.20.11")
	if err := n.Node.AddAddress(addr); err != nil {
		t.Fatal(err)
	}
	d := n.start("reports", // the node's domain is not configured
		fmt.Sprintf("listen: [%v]", addr), "intercept: {mode: none}", "guard: {enabled: false}")
	t.Cleanup(d.stop)
	const without, with = "without dnsguard", "with dnsguard"
	servers := map[string]netip.Addr{without: world.IP4, with: addr}
	engine := &fqdnProxy{pod: n.pod}
	serveDNS(t, n.pod.Namespace, netip.MustParseAddrPort("127.0.0.1:53"), engine)

	run := func(mode, command string) string {
		engine.mu.Lock()
		engine.server, engine.allowed = servers[mode], map[string][]string{}
		engine.mu.Unlock()
		return n.shell(command)
	}
	for _, tt := range []struct{ command, want string }{
		{"getent hosts api0.dev", "10.96.0.7 api0.dev.svc.cluster.local"},
		{"getent hosts api0.dev.svc.cluster.local", "10.96.0.7 api0.dev.svc.cluster.local"},
		{"getent hosts ldap.eu", "192.0.2.20 ldap.eu.corp.example"},
		{`getent hosts kubernetes.default | head -n1 | sed 's/.*\skubernetes.default.svc.//'`, "cluster.local"},
		{"getent hosts www.example.com", "203.0.113.3 www.example.com allowed"},
	} {
		for _, mode := range []string{without, with} {
			got := run(mode, tt.command)
			if strings.HasSuffix(tt.want, " allowed") {
				verdict := " refused"
				engine.mu.Lock()
				if slices.Contains(engine.allowed["www.example.com."], "203.0.113.3") {
					verdict = " allowed"
				}
				engine.mu.Unlock()
				got += verdict
			}
			t.Logf("%-16s $ %s\n%s", mode, tt.command, got)
			if got != tt.want {
				t.Errorf("%s: %s prints %q, want %q", mode, tt.command, got, tt.want)
			}
		}
	}

	// Creating a namespace and a Service must end the negative caching of their names.
	const late = "getent hosts db.late"
	if got := run(with, late); got != "" {
		t.Fatalf("%s prints %q before the namespace exists", late, got)
	}
	lateExists.Store(true)
	update("shop", "dev", "default", "late")
	got := ""
	for deadline := time.Now().Add(eventually); got == "" && time.Now().Before(deadline); {
		got = run(with, late)
	}
	if want := "10.96.0.8 db.late.svc.cluster.local"; got != want {
		t.Errorf("%s prints %q, want %q", late, got, want)
	}
}

// shell runs a command in the client pod with the search list of the namespace shop and
// the node domain corp.example. It returns the output with whitespace collapsed.
func (n *node) shell(command string) string {
	n.t.Helper()
	const mounts = "mount --bind /run/resolv.conf /etc/resolv.conf && " +
		"mount --bind /run/nsswitch.conf /etc/nsswitch.conf"
	const resolvConf = `nameserver 127.0.0.1
search shop.svc.cluster.local svc.cluster.local cluster.local corp.example
options ndots:5
`
	var out bytes.Buffer
	p, err := n.pod.Start(testbed.Command{
		Path:   "/bin/sh",
		Args:   []string{"-c", mounts + " && " + command},
		Stdout: &out,
		Stderr: &out,
		Files: map[string][]byte{
			"resolv.conf":   []byte(resolvConf),
			"nsswitch.conf": []byte("hosts: dns\n"),
		},
	})
	if err != nil {
		n.t.Fatal(err)
	}
	<-p.Done() // getent exits with an error for unknown names
	return strings.Join(strings.Fields(out.String()), " ")
}
