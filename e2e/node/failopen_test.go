//go:build linux && system

// Guarantee: dnsguard fails open on a crash, hang, CPU shortage or upgrade.

package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// daemonFault is a way in which the daemon stops serving. Package robustness counts what each
// costs.
type daemonFault struct {
	name     string
	settings []string
	inject   func(*daemon) // returns once the kernel has failed open
	repair   func(d *daemon, settings []string) *daemon
}

func daemonFaults() []daemonFault {
	restart := func(d *daemon, settings []string) *daemon { return d.n.start("b", settings...) }
	resume := func(d *daemon, _ []string) *daemon {
		d.signal(syscall.SIGCONT)
		d.awaitReady()
		awaitWithin(d.t, time.Minute, "the pause to end", func() bool {
			return !strings.Contains(d.get("/readyz"), "daemon-slow")
		})
		return d
	}
	return []daemonFault{
		// With the fixture's long heartbeat, these two fail if the kernel waits for it to expire.
		{name: "upgrade", inject: (*daemon).stop, repair: restart},
		{name: "crash", inject: (*daemon).kill, repair: restart},
		{name: "hang", settings: []string{shortHeartbeat}, inject: (*daemon).hang, repair: resume},
	}
}

// hang suspends the daemon, and waits until a pod and the host have each resolved a new name. They
// use TCP, over which glibc connects before the heartbeat has expired and then waits without a
// timeout.
func (d *daemon) hang() {
	n := d.n
	d.t.Helper()
	must(d.t, d.proc.Suspend())
	var lookups sync.WaitGroup
	for _, from := range []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace} {
		lookups.Go(func() {
			got := n.getaddrinfo(testbed.Glibc, from, clusterIP4, "tcp.uncached.example.com.", "use-vc")
			if got != uncachedAddr {
				d.t.Errorf("glibc over TCP in %v: got %s, want %s", from, got, uncachedAddr)
			}
		})
	}
	lookups.Wait()
	// Misses fail open earlier, as soon as the ring has a backlog.
	await(d.t, "kernel hits to end", func() bool {
		before := n.upstreamQueries()
		return n.answers(n.pod.Namespace, "udp", clusterIP4, cachedName) && n.upstreamQueries() > before
	})
}

// TestFailsOpen checks that all clients reach kube-dns while the daemon is gone or hung, and that
// it serves them again afterwards.
func TestFailsOpen(t *testing.T) {
	t.Parallel()
	for _, fault := range daemonFaults() {
		t.Run(fault.name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, testbed.KubeadmCorefile)
			settings := append(intercepting(n), fault.settings...)
			d := n.start("a", settings...)
			n.awaitServed("before the fault", everyPath)
			socket := clientPath{n.pod.Namespace, "udp"}.dial(t, clusterIP4) // as a sidecar keeps one
			answersOn(t, socket, cachedName)

			fault.inject(d)
			n.awaitServed("during the fault", noPath)
			answersOn(t, socket, "api.example.com.")
			for _, f := range n.families() {
				n.resolveAll("during the fault", f, []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace})
			}

			defer fault.repair(d, settings).stop()
			n.awaitServed("after the fault", everyPath)
		})
	}
}

// TestTimeNamespace checks that leases and the heartbeat expire on time if the daemon's monotonic
// clock differs from the one that eBPF programs read.
func TestTimeNamespace(t *testing.T) {
	t.Parallel()
	testenv.Require(t)
	// Earlier, only a child enters the namespace, and the test's signals would go to its parent. See
	// commit 2b5f9dad32ed ("fs/exec: switch timens when a task gets a new mm").
	testenv.RequireKernel(t, 6, 2)
	for name, offset := range map[string]string{"ahead": "3600", "behind": "-60"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.launcher = []string{"unshare", "--time", "--monotonic=" + offset}
			if _, err := n.Node.Run(t.Context(), "", n.launcher[0], append(n.launcher[1:], "true")...); err != nil {
				hostenv.Missing(t, fmt.Errorf("time namespaces: %w", err))
			}
			d := n.start("a", withShortLease(n, shortHeartbeat)...)
			hit := func() { must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName)) }

			d.awaitKernelHit(hit)
			allow := n.denyEgress(n.pod.IP4)
			await(t, "the denied pod's answers to end", func() bool {
				return !n.answers(n.pod.Namespace, "udp", clusterIP4, cachedName)
			})
			allow()

			d.awaitKernelHit(hit)
			d.hang()
		})
	}
}

// TestDataplaneFailOpen injects the same faults beside an eBPF dataplane, whose programs must
// remain.
func TestDataplaneFailOpen(t *testing.T) {
	t.Parallel()
	layouts := []dataplaneLayout{ciliumWith(testbed.AtSocket, testbed.VXLAN), ciliumWith(testbed.InTC, testbed.Native)}
	for _, l := range layouts {
		t.Run(l.String(), func(t *testing.T) {
			t.Parallel()
			n, _ := newDataplaneNode(t, l)
			theirs := n.attachedPrograms()
			for _, fault := range daemonFaults() {
				settings := slices.Concat(intercepting(n), fault.settings, []string{besideDataplane})
				d := n.start("a", settings...)
				n.awaitServedFromCache(n.pod)

				fault.inject(d)
				for _, f := range n.families() {
					n.resolveAll(fault.name, f, []*testbed.Namespace{n.pod.Namespace})
				}

				d = fault.repair(d, settings)
				n.awaitServedFromCache(n.pod)
				d.stop()
				if got := n.attachedPrograms(); got != theirs {
					t.Errorf("%s: %d programs are attached after the exit, want the dataplane's %d", fault.name, got, theirs)
				}
			}
		})
	}
}

// withTCPClients runs test against a started daemon, with and without eBPF. It passes the TCP
// paths and the servers that the listener serves.
func withTCPClients(t *testing.T, test func(*testing.T, *daemon, []clientPath, []netip.AddrPort)) {
	t.Helper()
	for name, settings := range map[string][]string{"datapath": nil, "without eBPF": {linkLocalOnly}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			must(t, n.Node.Sysctl("net.netfilter.nf_conntrack_tcp_loose", "0")) // so that no reset comes from kube-dns
			paths := []clientPath{{n.pod.Namespace, "tcp"}}
			servers := n.servers()
			if testenv.HasKernel(t, 5, 13) {
				paths = append(paths, clientPath{n.Node.Namespace, "tcp"})
			}
			if settings != nil {
				servers = []netip.AddrPort{linkLocal4, linkLocal6}
			}
			test(t, n.start("a", slices.Concat(intercepting(n), settings, []string{shortHeartbeat})...), paths, servers)
		})
	}
}

// TestListenerReset checks that a client which waits for a hung daemon gets a reset. It also runs
// on older kernels.
func TestListenerReset(t *testing.T) {
	t.Parallel()
	withTCPClients(t, func(t *testing.T, d *daemon, paths []clientPath, servers []netip.AddrPort) {
		var conns []*dns.Conn
		for _, server := range servers {
			for _, p := range paths {
				conns = append(conns, d.n.dialListener(p.ns, server))
			}
		}
		must(t, d.proc.Suspend())
		var clients sync.WaitGroup
		defer clients.Wait()
		for i, c := range conns {
			clients.Go(func() {
				client := dns.Client{Timeout: clientTimeout}
				if _, _, err := client.ExchangeWithConn(new(dns.Msg).SetQuestion(cachedName, dns.TypeA), c); !errors.Is(err, syscall.ECONNRESET) {
					t.Errorf("%v to %v: got %v, want a reset", c.LocalAddr(), c.RemoteAddr(), err)
				}
				// The listener's socket outlives the reset, and must not keep the port from being
				// reused.
				client.Net, client.Dialer = "tcp", &net.Dialer{LocalAddr: c.LocalAddr(), Timeout: client.Timeout}
				if err := errors.Join(c.Close(), paths[i%len(paths)].ns.Do(func() error {
					_, _, err := client.Exchange(new(dns.Msg).SetQuestion(cachedName, dns.TypeA), c.RemoteAddr().String())
					return err
				})); err != nil {
					t.Errorf("reconnect: %v", err)
				}
			})
		}
	})
}

// TestHangWithoutEBPF checks that glibc, which has no timeout over TCP, leaves a hung daemon.
func TestHangWithoutEBPF(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
	d := n.start("a", append(intercepting(n), linkLocalOnly, shortHeartbeat)...)
	n.dialListener(n.pod.Namespace, linkLocal4)
	must(t, d.proc.Suspend())
	if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, linkLocal4, "cart", "use-vc"); got != "10.96.7.5" {
		t.Errorf("cart = %s", got)
	}
}

// TestListenerDrain stops the daemon while queries wait for a stub server. CoreDNS does not know
// the zone, so only dnsguard can answer them.
func TestListenerDrain(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	stub := testenv.AddPod(t, n.Testbed, "stub")
	zones, err := testbed.NewDNSServer(t.Context(), stub.Namespace, []*testbed.Zone{wildcardZone(t, "corp.example.", 30, "192.0.2.9")})
	must(t, err)
	defer zones.Close()
	held, release := context.WithCancel(t.Context())
	defer release()
	var forwarded sync.Map // the set of names
	serveDNS(t, stub.Namespace, netip.AddrPortFrom(stub.IP4, 53), dns.HandlerFunc(func(w dns.ResponseWriter, m *dns.Msg) {
		if q := m.Question[0]; q.Qtype == dns.TypeA {
			forwarded.Store(q.Name, true)
			<-held.Done()
		}
		zones.ServeDNS(w, m)
	}))
	d := n.start("a", append(intercepting(n), fmt.Sprintf("upstreams: [{zones: [corp.example], servers: [%v], protocol: udp}]", stub.IP4))...)
	n.awaitServed("at first", everyPath)

	var queries sync.WaitGroup
	var names []string
	for _, server := range n.servers() {
		for _, p := range n.clientPaths()[1:] {
			name := fmt.Sprintf("q%d.corp.example.", len(names))
			names = append(names, name)
			queries.Go(func() { p.expect(t, server, name, "192.0.2.9") })
		}
	}
	for _, name := range names {
		await(t, name+" to be forwarded", func() bool {
			_, ok := forwarded.Load(name)
			return ok
		})
	}
	d.signal(syscall.SIGTERM)
	d.awaitLog("shutting-down")
	time.Sleep(200 * time.Millisecond) // a daemon that did not drain would exit meanwhile
	release()
	d.exited()
	queries.Wait()
}

// Cache misses are still answered when the daemon cannot open a socket.
func TestAnswersWithoutFreeDescriptors(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	n.awaitIntercepted(n.pod, clusterIP4)
	var usual unix.Rlimit
	if err := unix.Prlimit(d.proc.Pid(), unix.RLIMIT_NOFILE, nil, &usual); err != nil {
		t.Fatal(err)
	}
	if err := unix.Prlimit(d.proc.Pid(), unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 3, Max: usual.Max}, nil); err != nil {
		t.Fatal(err)
	}
	for i := range 20 {
		if err := n.query(n.pod.Namespace, "udp", clusterIP4, fmt.Sprintf("%d.uncached.example.com.", i)); err != nil {
			t.Error(err)
		}
	}
	if err := unix.Prlimit(d.proc.Pid(), unix.RLIMIT_NOFILE, &usual, nil); err != nil {
		t.Fatal(err)
	}
}

// TestFailsOpenWithoutEBPF checks that a daemon that may not load eBPF names the remedy, leaves
// pods on the kube-proxy path, and still serves the host.
func TestFailsOpenWithoutEBPF(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	var d *daemon
	confinement{Exe: n.exe, Drop: []uintptr{unix.CAP_BPF, unix.CAP_SYS_ADMIN}}.on(t, n, func() { d = n.launch("a", intercepting(n)...) })
	defer d.stop()
	await(t, "the remedy", func() bool { return strings.Contains(d.get("/readyz"), "capabilities BPF") })
	await(t, "the host to be served from the cache", func() bool {
		before := n.upstreamQueries()
		must(t, n.query(n.Node.Namespace, "udp", clusterIP4, cachedName))
		return n.upstreamQueries() == before
	})
	for _, server := range n.servers() {
		for _, p := range n.clientPaths() {
			p.expect(t, server, cachedName, "192.0.2.1")
		}
	}
	if body := d.get("/healthz"); body != "ok" {
		t.Errorf("/healthz = %q, want ok", body)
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
	n.startCache()
	n.awaitIntercepted(n.pod, clusterIP4)
}

// TestListenerRestoresInterface damages dnsguard0 as an operator or a network manager might.
func TestListenerRestoresInterface(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.startCache()

	n.awaitServed("at first", everyPath)

	for _, damage := range interfaceDamage {
		n.run("ip", strings.Fields(damage)...)

		n.awaitCached(n.pod)
		n.awaitServed("after ip "+damage, everyPath)
	}
}

// TestListenerBadInput checks that each obstacle gives a warning with its remedy, sends only the
// affected queries to kube-dns, and is noticed when it is removed.
func TestListenerBadInput(t *testing.T) {
	t.Parallel()
	firewall := func(rule string) func(*node) func() {
		return func(n *node) func() {
			nft(n.t, n.Node.Namespace, "table inet firewall { chain c { type filter hook "+rule+"; }; }")
			return func() { nft(n.t, n.Node.Namespace, "delete table inet firewall") }
		}
	}
	notPodTCP := func(pod, tcp bool, _ netip.AddrPort) bool { return !pod || !tcp }
	pods := func(pod, _ bool, _ netip.AddrPort) bool { return pod }
	for name, tt := range map[string]struct {
		obstruct func(*node) (undo func()) // undo is nil if recovery takes a restart
		late     bool                      // obstruct while the daemon runs
		settings []string
		warning  string
		served   selector
	}{
		"firewall": {
			obstruct: firewall(`input priority 0; iifname "dnsguard0" drop`),
			warning:  "ip6tables -I INPUT -i dnsguard0 -j ACCEPT", served: notPodTCP,
		},
		"firewall added later": {
			obstruct: firewall(`output priority 0; oifname "dnsguard0" drop`), late: true,
			warning: "iptables -I OUTPUT -o dnsguard0 -j ACCEPT", served: notPodTCP,
		},
		"firewall on loopback": {
			obstruct: firewall(`input priority 0; iif lo ct state untracked drop`),
			warning:  "iptables -I INPUT -i lo -j ACCEPT", served: pods,
		},
		"firewall without eBPF": {
			obstruct: func(n *node) func() {
				firewall(`input priority 0; iif != lo meta l4proto { tcp, udp } ct state != established drop`)(n)
				return nil
			},
			settings: []string{linkLocalOnly}, warning: "iptables -I INPUT -d 169.254.20.10 -j ACCEPT",
			served: func(pod, _ bool, server netip.AddrPort) bool {
				return !pod && (server == linkLocal4 || server == linkLocal6)
			},
		},
		"port in use": {
			obstruct: func(n *node) func() {
				l, err := n.Node.Listen(n.t.Context(), "tcp", "[::]:9553")
				must(n.t, err)
				return func() { must(n.t, l.Close()) }
			},
			warning: "change intercept.listener.port",
			served:  func(pod, tcp bool, _ netip.AddrPort) bool { return pod && !tcp },
		},
		"SNAT range in use": {
			obstruct: func(n *node) func() {
				n.run("ip", "route", "add", "169.254.210.0/24", "dev", "eth0", "table", "7")
				return func() { n.run("ip", "route", "flush", "table", "7") }
			},
			warning: "overlaps the route to 169.254.210.0/24; choose an unused range",
			served:  func(pod, tcp bool, server netip.AddrPort) bool { return !pod || !tcp || server.Addr().Is6() },
		},
		"no IPv6": {
			obstruct: func(n *node) func() {
				must(n.t, n.Node.Sysctl("net.ipv6.conf.default.disable_ipv6", "1"))
				return nil
			},
			warning: "disable_ipv6=0",
			served:  func(pod, tcp bool, server netip.AddrPort) bool { return pod && !tcp || server.Addr().Is4() },
		},
		"upstream on the node": {
			obstruct: func(n *node) func() { // a host resolver, which also shows that 0.0.0.0:53 is free
				s, err := testbed.NewDNSServer(n.t.Context(), n.Node.Namespace, []*testbed.Zone{testbed.RootZone()}, netip.MustParseAddrPort("0.0.0.0:53"))
				must(n.t, err)
				n.t.Cleanup(func() { _ = s.Close() })
				return nil
			},
			settings: []string{"upstreams: [{zones: [corp.example], servers: [127.0.0.53]}]"},
			warning:  "upstream 127.0.0.53 runs on this node", served: pods,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			var undo func()
			if !tt.late {
				undo = tt.obstruct(n)
			}
			d := n.start("a", append(intercepting(n), tt.settings...)...)
			defer d.stop()
			if tt.late {
				undo = tt.obstruct(n)
			}
			d.awaitWarning(tt.warning)
			if tt.late && n.IPv6 { // the rule may have been added between the two families' checks
				d.awaitWarning("ip6tables")
			}
			t.Log(d.get("/readyz"))
			n.awaitServed("obstructed", tt.served)
			if undo != nil {
				undo()
				await(t, "the warning to clear", func() bool { return !strings.Contains(d.get("/readyz"), "bypass the cache") })
				n.awaitServed("repaired", everyPath)
			}
		})
	}
}
