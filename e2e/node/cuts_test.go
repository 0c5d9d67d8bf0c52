//go:build linux && system

package node

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// awaitCut queries new names below cut until one gets NXDOMAIN without reaching CoreDNS. It returns
// that name's first label.
func (n *node) awaitCut(cut string) (label string) {
	n.t.Helper()
	await(n.t, "an NXDOMAIN from the cut "+cut, func() bool {
		label = fmt.Sprint("n", rand.Uint32())
		got, _ := n.resolveA(clusterIP4, label+"."+cut)
		return got == "NXDOMAIN" && n.count(label+"."+cut, dns.TypeA) == 0
	})
	return label
}

// cacheDenial repeats a query that must get NXDOMAIN until the kernel answers it.
func (d *daemon) cacheDenial(name string) {
	d.t.Helper()
	d.awaitKernelHit(func() {
		if got, _ := d.n.resolveA(clusterIP4, name); got != "NXDOMAIN" {
			d.t.Fatalf("%s = %s, want NXDOMAIN", name, got)
		}
	})
}

// A Service is created just after its cut was cached. One of its pods' names is in the kernel, one
// only in the daemon, and one has not been queried.
func TestServiceCreatedBelowCut(t *testing.T) {
	t.Parallel()
	const addr = "10.244.9.3"
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.startIf(true)
	inKernel, inDaemon := n.awaitCut(serviceName("set")), n.awaitCut(serviceName("set"))
	d.cacheDenial(serviceName(inKernel + ".set"))

	n.update(func(c *cluster) {
		c.services["default/set"] = testbed.ServiceSpec{Hosts: map[string]string{inKernel: addr, inDaemon: addr, "new": addr}}
	})
	n.expectFresh([]serviceChange{{inKernel + ".set", "NXDOMAIN", addr}, {inDaemon + ".set", "NXDOMAIN", addr}, {"new.set", "NXDOMAIN", addr}})
}

// While dnsguard's watch is behind without an error, names that are not cached get CoreDNS's answer.
// Only the siblings of a denied name do not, until one of them is flushed.
func TestStalledWatch(t *testing.T) {
	t.Parallel()
	const addr = "10.244.9.3"
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.startIf(true)
	n.awaitCut(serviceName("denied"))

	n.API.Hold(testbed.DaemonUser)
	n.update(func(c *cluster) {
		c.services["default/new"] = testbed.ServiceSpec{ClusterIPs: []string{"10.96.8.2"}}
		c.services["default/cart"] = testbed.ServiceSpec{ClusterIPs: []string{"10.96.8.3"}}
		c.services["default/set"] = testbed.ServiceSpec{Hosts: map[string]string{"a": addr}}
		c.services["default/denied"] = testbed.ServiceSpec{Hosts: map[string]string{"a": addr, "b": addr}}
		delete(c.services, "default/echo")
	})
	check := func(name, want string) {
		t.Helper()
		if got, _ := n.resolveA(clusterIP4, serviceName(name)); got != want {
			t.Errorf("%s = %s, want %s", name, got, want)
		}
	}
	for name, want := range map[string]string{"new": "10.96.8.2", "cart": "10.96.8.3", "a.set": addr, "echo": "NXDOMAIN"} {
		await(t, "CoreDNS to update "+name, func() bool { return n.coreDNSReturns(serviceName(name), want) })
		check(name, want)
	}

	await(t, "CoreDNS to update a.denied", func() bool { return n.coreDNSReturns(serviceName("a.denied"), addr) })
	d.cacheDenial(serviceName("a.denied"))
	if code, out := n.command("flush", "--control", d.control, serviceName("a.denied")); code != exitOK {
		t.Fatalf("flush: code %d: %s", code, out)
	}
	check("a.denied", addr)
	check("b.denied", addr)
}

// A hosts entry is added below a cached cut. kubelet updates the two mounts in either order.
func TestCorefileChangesBelowCut(t *testing.T) {
	t.Parallel()
	const cut, addr = "corp.cluster.local.", "192.0.2.7"
	// If dnsguard reloads first, it caches CoreDNS's last NXDOMAIN for this TTL.
	ttl := strings.NewReplacer("ttl 30", "ttl 2")
	for _, first := range []string{"CoreDNS", "dnsguard"} {
		t.Run(first+" first", func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, ttl.Replace(testbed.KubeadmCorefile), func(c *cluster) {
				c.services["default/set"] = testbed.ServiceSpec{Hosts: map[string]string{"a": "10.244.9.3"}}
			})
			d := n.startIf(true)
			checkKnown := func(when string) { // the watch can supply neither answer
				for name, want := range map[string]string{"a.set": "10.244.9.3", "api.example.com": "192.0.2.2"} {
					if got := n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, name); got != want {
						t.Errorf("%s: %s = %s, want %s", when, name, got, want)
					}
				}
			}
			names := []string{n.awaitCut(cut) + "." + cut, n.awaitCut(cut) + "." + cut, "new." + cut}
			checkKnown("before the change")
			d.cacheDenial(names[0])

			corefile := ttl.Replace(withPlugin(fmt.Sprintf("hosts {\n%s %s\nfallthrough\n}", addr, strings.Join(names, " "))))
			if first == "CoreDNS" {
				n.reloadCoreDNS(corefile)
				d.remountCorefile(corefile)
			} else {
				d.remountCorefile(corefile)
				d.cacheDenial(names[0])
				n.reloadCoreDNS(corefile)
			}
			for _, name := range names {
				if lag := n.lag(name, addr); lag > maxLag {
					t.Errorf("%s was denied for %v after both had reloaded, want at most %v", name, lag, maxLag)
				}
			}

			for _, pod := range n.dns {
				must(t, pod.Crash())
			}
			checkKnown("in an outage after the change")
		})
	}
}

// replaceCorefile atomically replaces the Corefile that is mounted in a process.
func replaceCorefile(t *testing.T, p *testbed.Process, corefile string) {
	t.Helper()
	file := p.ScratchPath("etc/coredns/Corefile")
	must(t, os.WriteFile(file+".new", []byte(corefile), 0o600))
	must(t, os.Rename(file+".new", file))
}

// reloadCoreDNS gives the CoreDNS pods another Corefile and waits until they use it. It works once.
func (n *node) reloadCoreDNS(corefile string) {
	n.t.Helper()
	for _, pod := range n.dns {
		replaceCorefile(n.t, pod.CoreDNS.Process, corefile)
		must(n.t, pod.CoreDNS.Signal(syscall.SIGUSR1))
	}
	for _, pod := range n.dns {
		await(n.t, pod.Name+" to reload", func() bool { return strings.Contains(pod.CoreDNS.Log.String(), "Reloading complete") })
	}
}

// remountCorefile gives the daemon another Corefile and waits until it uses it. It works once.
func (d *daemon) remountCorefile(corefile string) {
	d.t.Helper()
	replaceCorefile(d.t, d.proc, corefile)
	d.awaitLog("applied a change", "Corefile")
}

// CoreDNS has names that dnsguard's copy of the Corefile lacks. Those below a cut are denied until
// search.cuts is turned off, which is a documented exception.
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
	d.cacheDenial(below)

	d.stop()
	n.startIf(true, "search: {cuts: false}")
	n.resolveA(clusterIP4, "missing."+cut)
	if got, _ := n.resolveA(clusterIP4, below); got != addr {
		t.Errorf("%s = %s without cuts, want %s", below, got, addr)
	}
}

func TestExplainShowsCuts(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.startIf(true)
	n.awaitCut(serviceName("org"))
	code, out := n.command("explain", "api.example.com", "--namespace", "default", "--control", d.control)
	if t.Log(out); code != exitOK || !strings.Contains(out, "192.0.2.2") {
		t.Fatalf("code %d, want the name to resolve", code)
	}
	// A cut is a suffix of its step's name, so it must appear as a word of its own.
	words := strings.FieldsFunc(out, func(r rune) bool { return strings.ContainsRune(" \n(),;:", r) })
	for _, cut := range []string{serviceName("com"), "example.com.svc.cluster.local.", "com.cluster.local."} {
		if !slices.Contains(words, cut) {
			t.Errorf("the cut %s is not shown", cut)
		}
	}
}

func TestStatusNamesLineThatExceptsEverything(t *testing.T) {
	t.Parallel()
	for zone, want := range map[string]bool{"cluster.local": true, "corp.cluster.local": false} {
		t.Run(zone, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.corefile = withPlugin("template ANY AAAA " + zone + " {\nrcode NOERROR\n}")
			_, out := n.command("status", "--control", n.startIf(true).control)
			if strings.Contains(out, "Corefile:3") != want {
				t.Errorf("want the line to be named: %v\n%s", want, out)
			}
		})
	}
}
