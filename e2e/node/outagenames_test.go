//go:build linux && system

package node

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// forEachOutage runs test as parallel subtests for the two ways in which CoreDNS fails while its pods
// remain endpoints. Calling fail makes all of a node's DNS pods fail.
func forEachOutage(t *testing.T, test func(t *testing.T, fail func(*node))) {
	t.Helper()
	for name, fault := range map[string]func(*testbed.DNSPod) error{"hang": (*testbed.DNSPod).Hang, "crash": (*testbed.DNSPod).Crash} {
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
					want := map[bool]string{true: l.want, false: "EAI_AGAIN"}[guarded]
					if got := n.getaddrinfo(l.libc, n.pod.Namespace, clusterIP4, l.name, "timeout:3", "attempts:1"); got != want {
						t.Errorf("%s: %s = %s, want %s", l.libc, l.name, got, want)
					}
				})
			}
			wg.Wait()
		})
	})
}

// TestAnswersFromWatch checks that the watch's answers are marked as stale and not stored, and which
// names and pods get none.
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
		d := n.startIf(true)
		await(t, "dnsguard to deny the pod", func() bool {
			n.tryQuery(denied, "udp", clusterIP4, cachedName, dns.TypeA, 200*time.Millisecond)
			return d.metric("dnsguard_intercept_bypassed_total", `reason="denied"`) > 0
		})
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
	return len(records) == 1 && records[0].Header().Ttl == 5 && extendedError(m) == int(dns.ExtendedErrorCodeStaleAnswer)
}

// lookUpWithNodeDomain resolves name in one attempt, with node.example at the end of the search list.
func (n *node) lookUpWithNodeDomain(libc testbed.Libc, name, timeout string) string {
	n.t.Helper()
	resolvConf := strings.Replace(testbed.ResolvConf(clusterIP4.Addr(), "default", timeout, "attempts:1"), "\n", " node.example\n", 1)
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
		n.startIf(true)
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
			// The stub is killed before glibc's timeout, so a lookup that waits for it fails the test.
			if got := lookUp("timeout:30"); got != addr {
				t.Errorf("%s: got %s, want %s", when, got, addr)
			}
		}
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
