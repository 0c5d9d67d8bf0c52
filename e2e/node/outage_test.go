//go:build linux && (system || long)

// Guarantee: pods keep resolving during a CoreDNS outage.

package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestKnownNameDuringOutage is the example in ../README.md.
func TestKnownNameDuringOutage(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		d := n.startIf(guarded)
		lookUp := func() string { return n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, "api.example.com") }
		d.prime(func() { lookUp() })

		n.crashDNS()
		want := "EAI_AGAIN"
		if guarded {
			d.awaitState("outage")
			want = "192.0.2.2"
		}

		if got := lookUp(); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

// TestSurvivesCoreDNSOutage checks that what getaddrinfo resolved before a total outage still
// resolves after all TTLs and leases have expired. That takes stale NXDOMAINs for the search list.
func TestSurvivesCoreDNSOutage(t *testing.T) {
	t.Parallel()
	hang := func(n *node) { must(n.t, n.dns[0].Hang()); must(n.t, n.dns[1].Hang()) }
	for name, tt := range map[string]struct {
		outage    func(*node)
		unmounted bool // without a Corefile every answer must come from the cache, and none from the watch
	}{
		"unresponsive":              {hang, false},
		"unresponsive, no Corefile": {hang, true},
		"no endpoints":              {func(n *node) { n.setEndpoints(); must(n.t, n.dns[0].Kill()); must(n.t, n.dns[1].Kill()) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			forEachFamily(t, func(t *testing.T, f family) {
				n := newCoreDNSNode(t, strings.NewReplacer("ttl 30", "ttl 2", "cache 30", "cache 2").Replace(testbed.KubeadmCorefile))
				if tt.unmounted {
					n.corefile = ""
				}
				idle := n.addPod("default/idle").Namespace

				d := n.start("a", withShortLease(n)...)
				clients := []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace, idle}
				d.prime(func() { n.resolveAll("before the outage", f, clients) })
				time.Sleep(idleTime)

				tt.outage(n)
				if realTime {
					n.resolveAll("at its start", f, clients[:2])
				}
				d.awaitState("outage")
				n.resolveAll("in the outage", f, clients, withoutDelay()...)

				d.stop()
				if got := n.getaddrinfo(testbed.Musl, n.pod.Namespace, f.clusterIP, "cart", "timeout:1", "attempts:1"); got != "EAI_AGAIN" {
					t.Errorf("without dnsguard: cart = %s, want EAI_AGAIN", got)
				}
			})
		})
	}
}

// TestSurvivesDeadForwarder kills the resolver behind CoreDNS while a neighbour queries new names.
// An expired name must be served stale. CoreDNS itself is healthy, so leases must still be revoked.
func TestSurvivesDeadForwarder(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNode(t, strings.Replace(testbed.KubeadmCorefile, "cache 30", "cache 1", 1))
		neighbour := n.addPod("default/neighbour")
		d := n.start("a", withShortLease(n)...)
		defer d.stop()
		n.awaitIntercepted(n.pod, f.clusterIP)
		must(t, n.external.Hang())

		var noise sync.WaitGroup
		t.Cleanup(noise.Wait)
		noise.Go(func() { _, _ = uncachedLoad(f.clusterIP, 10, 1200).Run(t.Context(), neighbour.Namespace) }) // until the test ends

		await(t, "a stale answer", func() bool {
			m := n.tryQuery(n.pod, "udp", f.clusterIP, cachedName, dns.TypeA, pollTimeout)
			return m != nil && extendedError(m) == int(dns.ExtendedErrorCodeStaleAnswer)
		})
		// CoreDNS times out at first, and returns SERVFAIL from 6 s on.
		if realTime && drive(t, streamsOver(n.clientPaths(), cachedLoad(f.clusterIP, 5, 40)))() > 0 {
			t.Error("queries for the cached name failed")
		}
		d.checkRevocation(f)
	})
}

// During an outage the listener serves stale answers, and SERVFAIL for names that are
// not cached.
func TestListenerServesStaleInOutage(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*node) error{
		"no endpoints": func(n *node) error {
			n.update(func(c *cluster) { c.removeEndpoint(n.dns[0]); c.removeEndpoint(n.dns[1]) })
			return errors.Join(n.DNS.SetEndpoints(), n.dns[0].Crash(), n.dns[1].Crash())
		},
		"all dead": func(n *node) error { return errors.Join(n.dns[0].Kill(), n.dns[1].Kill()) },
		"all unresponsive": func(n *node) error {
			return errors.Join(n.dns[0].Server.SetFaults(testbed.Faults{Unresponsive: true}), n.dns[1].Server.SetFaults(testbed.Faults{Unresponsive: true}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			d := n.start("a", `cache: {zones: {".": {positive: 1s}}}`)
			defer d.stop()
			const short = "soon.example.com."
			if m := n.reply("udp", listen4, short, dns.TypeA); len(m.Answer) == 0 {
				t.Fatal("no answer before the outage")
			}
			if err := fail(n); err != nil {
				t.Fatal(err)
			}
			<-time.After(1200 * time.Millisecond) // let the entry expire
			if m := n.reply("udp", listen4, short, dns.TypeA); m.Rcode != dns.RcodeSuccess || len(m.Answer) == 0 || extendedError(m) != int(dns.ExtendedErrorCodeStaleAnswer) {
				t.Errorf("not a stale answer: %v", m)
			}
			if m := n.reply("udp", listen4, "unknown.example.com.", dns.TypeA); m.Rcode != dns.RcodeServerFailure || extendedError(m) < 0 {
				t.Errorf("not SERVFAIL with a reason: %v", m)
			}
			if d.metric("dnsguard_cache_hits_total", `kind="stale"`) == 0 {
				t.Error("stale answers are not counted")
			}
			if body := d.get("/readyz"); !strings.HasPrefix(body, "ok") {
				t.Errorf("/readyz: %s", body) // a restart would not help
			}
		})
	}
}

// With serve_stale, CoreDNS answers with TTL 0 whenever a name is queried less often than it
// expires.
func TestOutageAfterServeStale(t *testing.T) {
	t.Parallel()
	const ttl = time.Second
	n := newCoreDNSNode(t, strings.Replace(testbed.KubeadmCorefile, "cache 30 {", "cache 1 {\nserve_stale", 1))
	n.setEndpoints(n.dns[0]) // so that every query meets the same cache
	d := n.startCache()
	names := map[string]string{"api.example.com": "192.0.2.2", "v4only.example.com": "192.0.2.3", "www.example.com": "192.0.2.1 2001:db8::1"}
	lookUp := func(when string, libc testbed.Libc) {
		for name, want := range names {
			if got := n.getaddrinfo(libc, n.pod.Namespace, clusterIP4, name); got != want {
				t.Errorf("%s: %s: %s = %s, want %s", when, libc, name, got, want)
			}
		}
	}
	d.prime(func() { lookUp("at first", testbed.Glibc) })
	time.Sleep(2 * ttl)
	lookUp("after the TTL", testbed.Glibc)

	n.crashDNS()
	d.awaitState("outage")
	lookUp("in the outage", testbed.Glibc)
	lookUp("in the outage", testbed.Musl)
}

// CoreDNS answers the AAAA query for an IPv4-only ExternalName without an SOA record. musl needs
// that response during an outage too.
func TestStaleExternalName(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.update(func(c *cluster) { c.services["default/ext"] = testbed.ServiceSpec{ExternalName: "v4only.example.com"} })
	await(t, "CoreDNS to load the Service", func() bool { return n.coreDNSReturns(serviceName("ext"), "192.0.2.3") })
	d := n.startCache()
	check := func(when string) {
		if got := n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, "ext"); got != "192.0.2.3" {
			t.Errorf("%s the outage: %s", when, got)
		}
	}
	d.prime(func() { check("before") })
	n.hangAllDNS()
	check("during")
}

// CoreDNS returns NOERROR without addresses if it cannot resolve an ExternalName's target.
func TestExternalNameWithFailingResolver(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		const services, addr = 12, "192.0.2.7"
		n := newCoreDNSNode(t, testbed.KubeadmCorefile, func(c *cluster) {
			for i := range services {
				c.services[fmt.Sprint("default/ext", i)] = testbed.ServiceSpec{ExternalName: "db.test"}
			}
		})
		n.publish("db A " + addr)
		await(t, "CoreDNS to load the Services", func() bool { return n.coreDNSReturns(serviceName("ext11"), addr) })
		d := n.startIf(guarded)
		d.prime(func() {
			if failed := n.lookUpAll("ext%d", services, addr); failed > 0 {
				t.Fatalf("%d lookups failed before the fault", failed)
			}
		})

		must(t, n.external.Server.SetFaults(testbed.Faults{Rcode: dns.RcodeServerFailure}))
		time.Sleep(shortTTL + time.Second)
		want := map[bool]int{false: services, true: 0}[guarded]
		if failed := n.lookUpAll("ext%d", services, addr); failed != want {
			t.Errorf("%d of %d lookups failed, want %d", failed, services, want)
		}

		n.publish("")
		must(t, n.external.Server.SetFaults(testbed.Faults{}))
		t.Logf("the deleted target disappeared after %v", n.lag(serviceName("ext0"), "NOERROR"))
	})
}

// If that NODATA is all that dnsguard has seen of the name, it must not be served in a later
// outage.
func TestExternalNameNeverResolved(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile, func(c *cluster) {
		c.services["default/ext"] = testbed.ServiceSpec{ExternalName: "db.test"}
	})
	must(t, n.external.Server.SetFaults(testbed.Faults{Rcode: dns.RcodeServerFailure}))
	await(t, "CoreDNS to load the Service", func() bool { return n.coreDNSReturns(serviceName("ext"), "NOERROR") })
	d := n.startCache()
	lookup := func() string { return n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, serviceName("ext")) }
	d.prime(func() {
		if got := lookup(); got == "EAI_AGAIN" {
			t.Fatalf("got %s before the outage, want a negative answer", got)
		}
	})

	must(t, n.dns[0].Crash())
	must(t, n.dns[1].Crash())
	d.awaitState("outage")
	await(t, "a temporary failure, as without dnsguard", func() bool { return lookup() == "EAI_AGAIN" })
}

// The template plugin returns NOERROR and a bare CNAME record if it cannot resolve the target.
func TestAliasWithFailingResolver(t *testing.T) {
	t.Parallel()
	const template = `template IN ANY corp {
		answer "{{ .Name }} 1 IN CNAME db.test."
	}
	errors`
	withControl(t, func(t *testing.T, guarded bool) {
		const aliases, addr = 2, "192.0.2.7"
		n := newCoreDNSNode(t, strings.NewReplacer("errors", template, "cache 30", "cache 1").Replace(testbed.KubeadmCorefile))
		n.publish("db A " + addr)
		d := n.startIf(guarded)
		d.prime(func() {
			if failed := n.lookUpAll("db%d.corp", aliases, addr); failed > 0 {
				t.Fatalf("%d lookups failed before the fault", failed)
			}
		})

		must(t, n.external.Server.SetFaults(testbed.Faults{Rcode: dns.RcodeServerFailure}))
		time.Sleep(2 * time.Second) // for CoreDNS's cache, and then dnsguard's
		want := map[bool]int{false: aliases, true: 0}[guarded]
		if failed := n.lookUpAll("db%d.corp", aliases, addr); failed != want {
			t.Errorf("%d of %d lookups failed, want %d", failed, aliases, want)
		}
	})
}

func TestPortChangeDuringOutage(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	n.corefile = "" // or the watch would supply the answer, whether or not it was still cached
	d := n.startCache()
	lookup := func(name string) string { return n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, name) }
	var before string
	d.prime(func() {
		before = lookup("echo")
		lookup("cart")
	})
	must(t, n.dns[0].Crash())
	must(t, n.dns[1].Crash())
	d.awaitState("outage")
	n.update(func(c *cluster) {
		c.services["default/echo"] = testbed.ServiceSpec{ClusterIPs: c.services["default/echo"].ClusterIPs, Port: 8080}
		delete(c.services, "default/cart")
	})
	await(t, "the deleted Service to disappear", func() bool { return lookup("cart") != "10.96.7.5" })
	if got := lookup("echo"); got != before || strings.HasPrefix(got, "EAI") {
		t.Errorf("got %s, before the change %s", got, before)
	}
}

// CoreDNS rejects a broken Corefile on reload and keeps running. Its pods crash when they next
// restart.
func TestBrokenCorefile(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	denied, late := n.addPod("default/denied"), n.addPod("default/late")
	n.denyEgress(denied.IP4)
	d := n.start("a", withShortLease(n)...)
	defer d.stop()
	answered := func(pod *testbed.Pod, timeout time.Duration) bool {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		_, err := testbed.Query(ctx, pod.Namespace, "udp", clusterIP4, serviceName("cart"), dns.TypeA)
		return err == nil
	}
	ipv4, clients := family{clusterIP4, linkLocal4}, []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace}
	d.prime(func() { n.resolveAll("before the change", ipv4, clients) })
	leased := time.Now()
	if answered(denied, time.Second) {
		t.Fatal("the denied pod was answered")
	}
	d.awaitDenied(denied, clusterIP4)

	must(t, d.proc.MountCorefile(strings.Replace(n.corefile, "kubernetes", "kubernets", 1)))
	d.awaitWarning("plugin kubernets")
	await(t, "interception to stop", func() bool { return !n.intercepted(n.pod, clusterIP4) })
	if n.intercepted(late, clusterIP4) {
		t.Error("queries are intercepted while kube-dns answers")
	}
	after(leased, idleTime)

	start := time.Now()
	n.crashDNS()
	await(t, "a stale answer", func() bool { return answered(n.pod, 100*time.Millisecond) })
	t.Logf("queries failed for the first %v of the outage", time.Since(start).Round(10*time.Millisecond))
	d.awaitWarning("only because kube-dns is down: Corefile:7: plugin kubernets")
	n.resolveAll("in the outage", ipv4, append(clients, late.Namespace), withoutDelay()...)
	n.expectUnserved(denied)
}

// CoreDNS keeps its configuration after a syntax error, and no new replica can start to take more
// load.
func TestCorefileSyntaxError(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.startCache()
	broken := strings.TrimSuffix(n.corefile, "}\n")

	coreDNS := n.dns[0].CoreDNS
	must(t, coreDNS.MountCorefile(broken))
	must(t, coreDNS.Signal(syscall.SIGUSR1))
	await(t, "CoreDNS to reject the Corefile", func() bool { return strings.Contains(coreDNS.Log.String(), "Syntax error") })
	d.remountCorefile(broken)
	d.awaitWarning("block is not closed, so the previous Corefile still applies")

	lookUp := func() string { return n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, "api.example.com") }
	n.awaitCut(serviceName("org"))
	d.prime(func() { lookUp() })
	n.crashDNS()
	if got := lookUp(); got != "192.0.2.2" {
		t.Errorf("a name that was first resolved after the error is %s in an outage, want 192.0.2.2", got)
	}
}

// forEachOutage runs test as parallel subtests for the two ways in which CoreDNS fails while its
// pods remain endpoints. Calling fail makes all of a node's DNS pods fail.
func forEachOutage(t *testing.T, test func(t *testing.T, fail func(*node))) {
	t.Helper()
	faults := map[string]func(*testbed.DNSPod) error{
		"hang":  (*testbed.DNSPod).Hang,
		"crash": (*testbed.DNSPod).Crash,
	}
	for name, fault := range faults {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, func(n *node) {
				for _, pod := range n.dns {
					must(n.t, fault(pod))
				}
			})
		})
	}
}

// TestNewServicesDuringOutage looks up Services for the first time right after CoreDNS has failed,
// before dnsguard can have noticed.
func TestNewServicesDuringOutage(t *testing.T) {
	t.Parallel()
	lookups := []struct {
		libc       testbed.Libc
		name, want string
	}{
		{testbed.Glibc, "echo", "10.96.7.1 fd00:10:96::7:1"},
		{testbed.Glibc, "db.pay", "10.96.7.6"},
		{testbed.Musl, "kubernetes", "10.96.0.1"},
		{testbed.Musl, "cart.default.svc.cluster.local", "10.96.7.5"},
	}
	forEachOutage(t, func(t *testing.T, fail func(*node)) {
		withControl(t, func(t *testing.T, guarded bool) {
			n := newCoreDNSNode(t, testbed.KubeadmCorefile)
			if n.startIf(guarded); guarded {
				n.awaitCut(serviceName("org")) // the pod has a lease, and the watch has synced
			}
			for _, l := range lookups {
				libcProgram(t, l.libc) // compiling it later would give dnsguard time to notice
			}
			fail(n)
			var wg sync.WaitGroup
			for _, l := range lookups {
				wg.Go(func() {
					want, timeout := l.want, "timeout:20"
					if !guarded {
						want, timeout = "EAI_AGAIN", "timeout:1"
					}
					if got := n.getaddrinfo(l.libc, n.pod.Namespace, clusterIP4, l.name, timeout, "attempts:1"); got != want {
						t.Errorf("%s: %s = %s, want %s", l.libc, l.name, got, want)
					}
				})
			}
			wg.Wait()
		})
	})
}

// TestAnswersFromWatch checks that the watch's answers are marked as stale and not stored, and
// which names and pods get none.
func TestAnswersFromWatch(t *testing.T) {
	t.Parallel()
	const timeout = 3 * time.Second // well beyond the stale timer
	forEachOutage(t, func(t *testing.T, fail func(*node)) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile, func(c *cluster) {
			c.services["default/set"] = testbed.ServiceSpec{Hosts: map[string]string{"a": "10.244.9.3"}}
			c.services["default/ext"] = testbed.ServiceSpec{ExternalName: "api.example.com"}
		})
		denied := n.addPod("default/denied")
		n.denyEgress(denied.IP4)
		d := n.startCache()
		d.awaitDenied(denied, clusterIP4)
		n.awaitCut(serviceName("org"))
		fail(n)

		var wg sync.WaitGroup
		for _, tt := range []struct {
			name           string
			qtype          uint16
			rcode, answers int
		}{
			{"cart", dns.TypeA, dns.RcodeSuccess, 1},
			{"cart", dns.TypeAAAA, dns.RcodeSuccess, 0},
			{"missing", dns.TypeA, dns.RcodeNameError, 0},
		} {
			wg.Go(func() {
				for range 3 { // a stored answer would come back as a fresh one
					m := n.tryQuery(n.pod, "udp", clusterIP4, serviceName(tt.name), tt.qtype, answerTime)
					if m == nil || m.Rcode != tt.rcode || len(m.Answer) != tt.answers || !isFromWatch(m) {
						t.Errorf("%+v: want that with TTL 5 and the extended error Stale, got\n%v", tt, m)
					}
				}
			})
		}
		for _, name := range []string{"set", "a.set", "ext"} {
			wg.Go(func() {
				if m := n.tryQuery(n.pod, "udp", clusterIP4, serviceName(name), dns.TypeA, timeout); !isFailure(m) {
					t.Errorf("%s does not follow from its Service, but got\n%v", name, m)
				}
			})
		}
		for _, network := range []string{"udp", "tcp"} {
			wg.Go(func() {
				if m := n.tryQuery(denied, network, clusterIP4, serviceName("echo"), dns.TypeA, timeout); m != nil {
					t.Errorf("over %s the denied pod got\n%v", network, m)
				}
			})
		}
		wg.Wait()
	})
}

// isFromWatch reports whether m has one record with TTL 5, and is marked as stale.
func isFromWatch(m *dns.Msg) bool {
	records := slices.Concat(m.Answer, m.Ns)
	stale := extendedError(m) == int(dns.ExtendedErrorCodeStaleAnswer)
	return len(records) == 1 && records[0].Header().Ttl == 5 && stale
}

// lookUpWithNodeDomain resolves name in one attempt, with node.example at the end of the search
// list.
func (n *node) lookUpWithNodeDomain(libc testbed.Libc, name, timeout string) string {
	n.t.Helper()
	resolvConf := testbed.ResolvConf(clusterIP4.Addr(), "default", timeout, "attempts:1")
	resolvConf = strings.Replace(resolvConf, "\n", " node.example\n", 1) // the first line is the search list
	stub, err := testbed.StartStub(n.pod.Namespace, testbed.Command{Path: libcProgram(n.t, libc)}, resolvConf)
	must(n.t, err)
	stub.Timeout = eventually
	out, err := stub.Lookup(name)
	must(n.t, err)
	must(n.t, stub.Close())
	result, _, _ := strings.Cut(out, "\n")
	return result
}

// A Service's full name has only four dots, so it is first tried in the node's domain, as on EKS.
func TestFullServiceNameDuringOutage(t *testing.T) {
	t.Parallel()
	forEachOutage(t, func(t *testing.T, fail func(*node)) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		n.startCache()
		n.awaitCut(serviceName("org"))
		fail(n)
		for libc, tt := range map[testbed.Libc]struct{ name, want string }{
			testbed.Glibc: {"db.pay.svc.cluster.local", "10.96.7.6"},
			testbed.Musl:  {"cart.default.svc.cluster.local", "10.96.7.5"},
		} {
			if got := n.lookUpWithNodeDomain(libc, tt.name, "timeout:30"); got != tt.want {
				t.Errorf("%s: %s = %s, want %s", libc, tt.name, got, tt.want)
			}
		}
	})
}

// glibc skips a search domain that returns SERVFAIL, but not one that times out or is refused. That
// step must get the same error during an outage.
func TestFailingSearchDomainDuringOutage(t *testing.T) {
	t.Parallel()
	const name, addr = "db.test", "192.0.2.7"
	forEachOutage(t, func(t *testing.T, fail func(*node)) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile+"node.example {\ntemplate ANY ANY {\nrcode SERVFAIL\n}\n}\n")
		n.publish("db A " + addr)
		d := n.start("a", intercepting(n)...)
		lookUp := func(timeout string) string {
			t.Helper()
			return n.lookUpWithNodeDomain(testbed.Glibc, name, timeout)
		}
		check := func(when string) {
			t.Helper()
			// The stub is killed before glibc's timeout, so a lookup that waits for it fails the
			// test.
			if got := lookUp("timeout:30"); got != addr {
				t.Errorf("%s: got %s, want %s", when, got, addr)
			}
		}
		n.awaitCut(serviceName("org")) // the pod has a lease
		check("before the outage")
		if n.count(name+".node.example", dns.TypeA) == 0 {
			t.Fatal("glibc did not try the node's domain")
		}
		time.Sleep(shortTTL + time.Second) // of the address and of the cached failure

		fail(n)
		check("at the start of the outage")
		check("later in the outage")
		d.stop()
		if got := lookUp("timeout:1"); got != "EAI_AGAIN" {
			t.Errorf("without dnsguard: got %s, want EAI_AGAIN", got)
		}
	})
}

// withoutDelay returns options for a lookup in a known outage. In a long test it then fails if
// dnsguard waits for CoreDNS or for the stale timer.
func withoutDelay() []string {
	if !realTime {
		return nil
	}
	return []string{"timeout:1", "attempts:1"}
}

func TestServiceDeletedWhileWatchIsDown(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.startCache()
	n.awaitCut(serviceName("org")) // the watch has synced
	n.disconnectAPI()
	d.awaitWarning("cannot watch Services")
	n.update(func(c *cluster) { delete(c.services, "default/cart") })
	await(t, "CoreDNS to deny the Service", func() bool { return n.coreDNSReturns(cartService, "NXDOMAIN") })
	lookUp := func(name string) string { return n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, name) }
	d.prime(func() { lookUp("cart") })

	n.crashDNS()
	await(t, "a stale answer", func() bool {
		m := n.tryQuery(n.pod, "udp", clusterIP4, cartService, dns.TypeA, pollTimeout)
		return m != nil && extendedError(m) >= 0
	})
	if got := lookUp("cart"); !strings.HasPrefix(got, "EAI_") {
		t.Errorf("the deleted Service resolves to %s", got)
	}
	await(t, "another Service to resolve", func() bool { return lookUp("db.pay") == "10.96.7.6" })
}
