//go:build linux && system

package node

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

const corpBlocks = `
corp.test {
    file %s
}
hosts.test {
    hosts {
        192.0.2.4 db.hosts.test
    }
}
rewritten.test {
    rewrite name suffix .rewritten.test .example.com answer auto
    forward . /etc/resolv.conf
}
blocked.test {
    acl {
        filter type AAAA
        block
    }
}
hostname.bind {
    template CH TXT {
        answer "hostname.bind. 30 CH TXT coredns"
    }
}
`

// TestSameAnswers compares a miss, a UDP hit and a TCP hit with the response of CoreDNS itself.
func TestSameAnswers(t *testing.T) {
	t.Parallel()
	zone := filepath.Join(t.TempDir(), "zone")
	must(t, os.WriteFile(zone, []byte(corpZone), 0o600))
	n := newCoreDNSNode(t, testbed.KubeadmCorefile+fmt.Sprintf(corpBlocks, zone), func(c *cluster) {
		c.services["default/db"] = testbed.ServiceSpec{Hosts: map[string]string{"db-0": "10.244.9.1", "db-1": "10.244.9.2"}}
		c.services["default/ext"] = testbed.ServiceSpec{ExternalName: "v4only.example.com"}
		c.services["default/gone"] = testbed.ServiceSpec{ExternalName: "missing.example.com"}
		c.services["default/to-cart"] = testbed.ServiceSpec{ExternalName: serviceName("cart")}
	})
	await(t, "CoreDNS to load the Services", func() bool {
		return n.coreDNSReturns(serviceName("db-1.db"), "10.244.9.2") && n.coreDNSReturns(serviceName("to-cart"), "10.96.7.5")
	})
	n.setEndpoints(n.dns[0])
	d := n.start("dnsguard", intercepting(n)...)
	d.awaitKernelHit(func() { n.resolveA(clusterIP4, cachedName) })

	questions := []dns.Question{
		{Name: "hostname.bind.", Qtype: dns.TypeTXT, Qclass: dns.ClassCHAOS},
		{Name: "hostname.bind.", Qtype: dns.TypeTXT, Qclass: dns.ClassINET},
	}
	for suffix, prefixes := range map[string]string{
		"default.svc.cluster.local.": `cart. ECHO. db. db-0.db. ext. gone. to-cart. missing. *. a\.b\000.`,
		"cluster.local.":             "svc. dns-version. 10-244-9-1.default.pod.",
		"in-addr.arpa.":              "5.7.96.10. 1.2.0.192.",
		"example.com.":               "www. v4only. missing.",
		"corp.test.":                 "alias. dangling. outside. service. loop. v4only.old. x.wild. wild. zero. text. web. x.child.",
		"test.":                      "db.hosts. missing.hosts. www.rewritten. missing.rewritten. blocked.",
	} {
		for _, prefix := range append(strings.Fields(prefixes), "") {
			for qtype := range strings.FieldsSeq("A AAAA CNAME SRV TXT PTR MX NS SOA HTTPS ANY") {
				questions = append(questions, dns.Question{Name: prefix + suffix, Qtype: dns.StringToType[qtype], Qclass: dns.ClassINET})
			}
		}
	}
	for _, q := range questions {
		want := n.describeResponse("udp", netip.AddrPortFrom(n.dns[0].IP4, 53), q)
		for i, network := range []string{"udp", "udp", "tcp"} {
			if diff := cmp.Diff(want, n.describeResponse(network, clusterIP4, q)); diff != "" {
				t.Errorf("%s, query %d (-CoreDNS +dnsguard):\n%s", q.String(), i+1, diff)
				break
			}
		}
	}
	t.Logf("compared %d questions", len(questions))
	if got := n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, "alias.corp.test"); got != "192.0.2.1" {
		t.Errorf("musl resolved an alias of an IPv4-only host to %q", got)
	}
}

const (
	clientCookie = "0102030405060708"
	serverCookie = "010000006700000011223344aabbccdd"
)

// serveEDNS issues server cookies, as BIND does, for names under cookie.test. Its A record is
// the client's subnet if there is one, and otherwise 192.0.2.1.
func serveEDNS(w dns.ResponseWriter, q *dns.Msg) {
	m := new(dns.Msg).SetReply(q)
	name := q.Question[0].Name
	addr := net.IPv4(192, 0, 2, 1)
	m.RecursionAvailable = true
	if opt := q.IsEdns0(); opt != nil {
		out := m.SetEdns0(1232, false).IsEdns0()
		for _, option := range opt.Option {
			switch o := option.(type) {
			case *dns.EDNS0_COOKIE:
				if strings.HasSuffix(name, ".cookie.test.") {
					o.Cookie = o.Cookie[:len(clientCookie)] + serverCookie
					out.Option = append(out.Option, o)
				}
			case *dns.EDNS0_SUBNET:
				addr = o.Address
				o.SourceScope = o.SourceNetmask
				out.Option = append(out.Option, o)
			}
		}
	}
	if q.Question[0].Qtype == dns.TypeA {
		header := dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 300}
		m.Answer = []dns.RR{&dns.A{Hdr: header, A: addr}}
	}
	_ = w.WriteMsg(m)
}

// TestEDNSOptions checks that cookies and client subnets work the same while dnsguard starts and
// crashes. CoreDNS passes both through in a block without the cache plugin. The options are checked
// directly because older versions of c-ares do not use cookies
// (docs/design/truncation-and-edns.md).
func TestEDNSOptions(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		server := netip.AddrPortFrom(n.external.IP4, 5300)
		serveDNS(t, n.external.Namespace, server, dns.HandlerFunc(serveEDNS))
		n.corefile += fmt.Sprintf("\ntest:53 {\n forward . %v\n}\n", server)
		n.dns = []*testbed.DNSPod{n.addCoreDNS("dns-c")}
		n.setEndpoints(n.dns...)

		check := func(name, want string, options ...dns.EDNS0) {
			t.Helper()
			conn, err := n.pod.Dial(t.Context(), "udp", f.clusterIP.String())
			must(t, err)
			defer conn.Close()
			q := new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(1232, false)
			q.IsEdns0().Option = options
			m, _, err := (&dns.Client{Timeout: eventually}).ExchangeWithConn(q, &dns.Conn{Conn: conn})
			if err != nil || len(m.Answer) != 1 || fmt.Sprint(m.Answer[0].(*dns.A).A, m.IsEdns0().Option) != want {
				t.Fatalf("%s with %v: got %v, %v; want %s", name, options, m, err, want)
			}
		}
		cares, clients := libcClientNamed(t, "c-ares"), map[string]*libcProcess{}
		for _, phase := range []struct{ name, newClient string }{{"before", "cookie"}, {"running", "plain"}, {"crashed", ""}, {"restarted", ""}} {
			var d *daemon
			if phase.name == "running" || phase.name == "restarted" {
				d = n.start("a", intercepting(n)...)
				n.awaitIntercepted(n.pod, f.clusterIP)
			}
			if phase.newClient != "" {
				p, err := cares.start(n.pod, testbed.ResolvConf(f.clusterIP.Addr(), "default"))
				must(t, err)
				t.Cleanup(func() { must(t, p.stop()) })
				clients[phase.newClient] = p
			}
			for i := range 30 {
				for zone, p := range clients {
					name := fmt.Sprintf("%s%d.%s.test.", phase.name, i, zone)
					if i%2 == 0 {
						check(name, "192.0.2.1 []")
						check(name, "192.0.2.1 []") // puts the answer in the kernel
					}
					if got, err := p.lookup(name); err != nil || strings.TrimSpace(got) != "192.0.2.1" {
						t.Fatalf("c-ares: %s = %q, %v", name, got, err)
					}
				}
			}
			cookie, plain := phase.name+".cookie.test.", phase.name+".plain.test."
			for range 3 {
				check(cookie, "192.0.2.1 ["+clientCookie+serverCookie+"]", &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: clientCookie + serverCookie})
				check(plain, "198.51.100.0 [198.51.100.0/24/24]", &dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, Address: net.IPv4(198, 51, 100, 0)})
				check(plain, "192.0.2.1 []", &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: clientCookie})
			}
			if d != nil {
				before := n.count(cookie, dns.TypeA)
				if check(cookie, "192.0.2.1 []"); n.count(cookie, dns.TypeA) != before {
					t.Errorf("%s: the answer to a query with a server cookie was not cached", phase.name)
				}
				d.kill()
			}
		}
	})
}

// firstAddresses queries a name 40 times and counts the first address of each answer.
func firstAddresses(t *testing.T, from *testbed.Namespace, server netip.AddrPort, name string) map[string]int {
	t.Helper()
	counts := map[string]int{}
	must(t, from.Do(func() error {
		for range 40 {
			client := dns.Client{Timeout: clientTimeout}
			m, _, err := client.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), server.String())
			if err != nil {
				return err
			}
			if len(m.Answer) == 0 {
				return fmt.Errorf("no answer:\n%v", m)
			}
			counts[dns.Field(m.Answer[0], 1)]++
		}
		return nil
	}))
	return counts
}

// TestRecordOrder checks that cached answers vary their order only where CoreDNS does.
func TestRecordOrder(t *testing.T) {
	t.Parallel()
	zones := map[string]struct{ plugin, first string }{
		"plain.test.":    {"", "192.0.2.1"},
		"prefer.test.":   {"loadbalance round_robin {\nprefer 192.0.2.3/32\n}", "192.0.2.3"},
		"shuffled.test.": {"loadbalance", ""},
	}
	corefile := testbed.KubeadmCorefile
	for zone, z := range zones {
		corefile += fmt.Sprintf("\n%[1]s {\nhosts {\n192.0.2.1 %[1]s\n192.0.2.2 %[1]s\n192.0.2.3 %[1]s\n}\n%s\n}\n", zone, z.plugin)
	}
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, corefile)
		if guarded {
			n.startCache()
			n.awaitIntercepted(n.pod, clusterIP4)
		}
		for zone, z := range zones {
			// The kernel answers the pod, and the listener the host.
			for _, from := range []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace} {
				got := firstAddresses(t, from, clusterIP4, zone)
				if z.first == "" && len(got) < 2 || z.first != "" && got[z.first] != 40 {
					t.Errorf("%s: first addresses %v, want %q (empty: several)", zone, got, z.first)
				}
			}
		}
	})
}

// TestClientDependentCorefile checks that pods keep getting their own answers when these
// depend on the client. The override annotation shows what a shared cache would do.
func TestClientDependentCorefile(t *testing.T) {
	t.Parallel()
	const corefile = "tenant.example {\ntemplate IN A {\nanswer \"{{ .Name }} 30 IN A {{ .Remote }}\"\n}\n}\n" + testbed.KubeadmCorefile
	n := newCoreDNSNode(t, corefile)
	pods := []*testbed.Pod{n.addPod("red/web"), n.addPod("blue/web")}
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	if got := d.get("/readyz"); !strings.Contains(got, "Corefile:3: template") {
		t.Errorf("/readyz does not name the line: %s", got)
	}
	for _, pod := range pods {
		if got := firstAddresses(t, pod.Namespace, clusterIP4, "tenant.example."); got[pod.IP4.String()] != 40 {
			t.Errorf("pod %v got %v", pod.IP4, got)
		}
	}
	n.update(func(c *cluster) { c.annotations = `dnsguard.io/skip-safety-checks: "true"` })
	n.awaitIntercepted(pods[0], clusterIP4)
}

// TestRewriteWithMetadata checks that each pod gets the Service of its own namespace. dnsguard's
// query would come from the node, which CoreDNS takes for a host-network pod in kube-system.
func TestRewriteWithMetadata(t *testing.T) {
	t.Parallel()
	const rule = `rewrite name regex ^([^.]+)\.example\.$ {1}.{kubernetes/client-namespace}.svc.cluster.local. metadata answer auto`
	corefile := strings.Replace(withPlugin("metadata\n"+rule), "pods insecure", "pods verified", 1)
	for name, others := range map[string]map[string]testbed.ServiceSpec{
		"no db in kube-system": nil,
		"db in kube-system":    {"kube-system/db": {ClusterIPs: []string{"10.96.9.1"}}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withControl(t, func(t *testing.T, guarded bool) {
				n := newCoreDNSNodeWithoutPods(t, corefile, func(c *cluster) {
					c.services["shop/db"] = testbed.ServiceSpec{ClusterIPs: []string{"10.96.8.1"}}
					maps.Copy(c.services, others)
				})
				shop := resolvingPod{Pod: n.addPod("shop/web"), namespace: "shop"}
				pay := resolvingPod{Pod: n.addPod("pay/api"), namespace: "pay"}
				n.startCoreDNS()
				d := n.startIf(guarded, noAccessCheck)

				n.expectLookups(shop, clusterIP4, map[string]string{"db.example.": "10.96.8.1"})
				n.expectLookups(pay, clusterIP4, map[string]string{"db.example.": "10.96.7.6"})
				if guarded {
					const want = "Corefile:4: rewrite uses a metadata label"
					if _, out := n.command("status", "--config", d.config); !strings.Contains(out, want) {
						t.Errorf("status lacks %q:\n%s", want, out)
					}
				}
			})
		})
	}
}

// TestAutopath checks that glibc's lookups reach a CoreDNS that expands search lists itself.
func TestAutopath(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, strings.NewReplacer("errors\n", "errors\nautopath @kubernetes\n", "pods insecure", "pods verified").Replace(testbed.KubeadmCorefile))
	want := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, "www.example.com")
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, "www.example.com"); got != want || strings.HasPrefix(got, "EAI") {
		t.Errorf("got %q, without dnsguard %q", got, want)
	}
	if ready := d.get("/readyz"); !strings.Contains(ready, "plugin autopath") || n.intercepted(n.pod, clusterIP4) {
		t.Errorf("want a warning and no interception; /readyz: %s", ready)
	}
}

// dnsguard cannot see the rules of a ConfigMap that is mounted only in CoreDNS.
func TestUnmountedConfigMaps(t *testing.T) {
	t.Parallel()
	importing := func(pattern string) string {
		return strings.Replace(testbed.KubeadmCorefile, "errors", "errors\nimport "+pattern, 1)
	}
	for name, tt := range map[string]struct {
		corefile, warning string
		mounted, serves   bool
	}{
		"imports":  {importing("/etc/acl/*.conf"), "Corefile:3: import /etc/acl/*.conf matches no available file", true, false},
		"k3s":      {importing("/etc/coredns/custom/*.override"), "", true, true},
		"Corefile": {testbed.KubeadmCorefile, "/etc/coredns/Corefile is not mounted", false, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, tt.corefile)
			if !tt.mounted {
				n.corefile = ""
			}
			ready := n.startCache().get("/readyz")
			if !strings.Contains(ready, tt.warning) || tt.warning == "" && strings.Contains(ready, "Corefile") {
				t.Errorf("/readyz: %s", ready)
			}
			if tt.serves {
				n.awaitIntercepted(n.pod, clusterIP4)
			} else if n.intercepted(n.pod, clusterIP4) {
				t.Error("queries are intercepted")
			}
		})
	}
}

// These plugins do not make answers depend on the client. Most need a service that the test lacks,
// or are not in the standard build, so only dnsguard's copy of the Corefile has them.
func TestHarmlessPlugins(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.corefile = strings.Replace(n.corefile, "errors", "errors\nkubeapi\nk8s_event\nmulticluster clusterset.local\nnomad\nhttps\nhttps3\nquic\ngrpc_server", 1)
	n.startCache()
	n.awaitIntercepted(n.pod, clusterIP4)
}

// CoreDNS has names that dnsguard's copy of the Corefile lacks. Those below a cut are denied until
// search.cuts is turned off, which is a documented limit.
func TestUnmountedNameBelowCut(t *testing.T) {
	t.Parallel()
	const cut, addr = "corp.cluster.local.", "192.0.2.7"
	below, others := "db."+cut, []string{"registry.cluster.local.", serviceName("old")}
	n := newCoreDNSNode(t, withPlugin(fmt.Sprintf("hosts {\n%s %s %s\nfallthrough\n}", addr, below, strings.Join(others, " "))))
	n.corefile = testbed.KubeadmCorefile
	d := n.start("a", intercepting(n)...)
	n.awaitCut(cut)
	for _, name := range others {
		if got, _ := n.resolveA(clusterIP4, name); got != addr {
			t.Errorf("%s = %s, although it is not below a cut", name, got)
		}
	}
	d.cacheNXDomain(below)

	d.stop()
	n.startCache("search: {cuts: false}")
	n.resolveA(clusterIP4, "missing."+cut)
	if got, _ := n.resolveA(clusterIP4, below); got != addr {
		t.Errorf("%s = %s without cuts, want %s", below, got, addr)
	}
}
