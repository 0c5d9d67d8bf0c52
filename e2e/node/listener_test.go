//go:build linux && system

package node

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// linkLocalOnly is the configuration that needs no eBPF.
const linkLocalOnly = "intercept: {mode: link-local, access: {check: false}}"

// served reports whether dnsguard answers on a path. Either way the queries must succeed.
func (n *node) served(p clientPath, server netip.AddrPort) bool {
	n.t.Helper()
	p.expect(n.t, server, cachedName, "192.0.2.1")
	before := n.upstreamQueries()
	p.expect(n.t, server, cachedName, "192.0.2.1")
	return n.upstreamQueries() == before
}

// selector picks combinations of client, transport and server.
type selector func(pod, tcp bool, server netip.AddrPort) bool

func everyPath(bool, bool, netip.AddrPort) bool { return true }
func noPath(bool, bool, netip.AddrPort) bool    { return false }

// servedDiff compares the paths that dnsguard serves with those wanted. The host is never
// served before Linux 5.13.
func (n *node) servedDiff(want selector) string {
	n.t.Helper()
	got, wanted := map[string]bool{}, map[string]bool{}
	for _, server := range n.servers() {
		for _, p := range n.clientPaths() {
			key, pod := fmt.Sprint(p, " to ", server), p.ns == n.pod.Namespace
			got[key] = n.served(p, server)
			wanted[key] = want(pod, p.network == "tcp", server) && (pod || testenv.HasKernel(n.t, 5, 13))
		}
	}
	return cmp.Diff(wanted, got)
}

func (n *node) expectServed(when string, want selector) {
	n.t.Helper()
	if diff := n.servedDiff(want); diff != "" {
		n.t.Errorf("%s: served by dnsguard (-want +got):\n%s", when, diff)
	}
}

func (d *daemon) awaitWarning(text string) {
	d.t.Helper()
	await(d.t, "a warning with "+text, func() bool { return strings.Contains(d.get("/readyz"), text) })
}

func (p clientPath) dial(t *testing.T, server netip.AddrPort) *dns.Conn {
	t.Helper()
	c, err := p.ns.Dial(t.Context(), p.network, server.String())
	must(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return &dns.Conn{Conn: c}
}

// answersOn returns the number of records in the answer to an A query that allows 4,096 bytes.
func answersOn(t *testing.T, c *dns.Conn, name string) int {
	t.Helper()
	client := dns.Client{Timeout: 5 * time.Second}
	r, _, err := client.ExchangeWithConn(new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(4096, false), c)
	must(t, err)
	return len(r.Answer)
}

// servedOn is like served, for an open connection and a warm cache.
func (n *node) servedOn(c *dns.Conn) bool {
	n.t.Helper()
	before := n.upstreamQueries()
	answersOn(n.t, c, cachedName)
	return n.upstreamQueries() == before
}

// largeZone has the names n40, n150 and n900 under large.example, with that many addresses.
func largeZone(t *testing.T) *testbed.Zone {
	t.Helper()
	var text strings.Builder
	text.WriteString("@ 300 SOA ns hostmaster 1 7200 1800 86400 60\n")
	for _, size := range []int{40, 150, 900} {
		for i := range size {
			fmt.Fprintf(&text, "n%d 300 A 10.1.%d.%d\n", size, i/250, 1+i%250)
		}
	}
	z, err := testbed.ParseZone("large.example.", text.String())
	must(t, err)
	return z
}

// TestListenerCaches counts what reaches CoreDNS from TCP clients and for answers that do not fit
// into one packet.
func TestListenerCaches(t *testing.T) {
	t.Parallel()
	const repeat = 30
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		n.external.Server.SetZones(largeZone(t), testbed.ExternalZone(), testbed.RootZone())
		run := func() (counts [3]int) {
			names := [...]string{cachedName, "n40.large.example.", "n150.large.example."}
			for i, name := range names {
				counts[i] = -n.count(name, dns.TypeA)
			}
			for _, from := range []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace} {
				for range repeat {
					clientPath{from, "tcp"}.expect(t, f.clusterIP, cachedName, "192.0.2.1")
				}
				for range 3 {
					if got := n.getaddrinfo(testbed.Glibc, from, f.clusterIP, "n40.large.example"); len(strings.Fields(got)) != 40 {
						t.Errorf("glibc in %v: got %s, want 40 addresses", from, got)
					}
					if got := answersOn(t, clientPath{from, "udp"}.dial(t, f.clusterIP), names[2]); got != 150 {
						t.Errorf("UDP above the MTU in %v: got %d addresses, want 150", from, got)
					}
				}
			}
			for i, name := range names {
				counts[i] += n.count(name, dns.TypeA)
			}
			return counts
		}
		control := run()
		defer n.start("a", intercepting(n)...).stop()
		cold, warm := run(), run()
		t.Logf("queries at CoreDNS for [TCP, glibc with 40 addresses, UDP above the MTU]: control %v, cold %v, warm %v", control, cold, warm)
		if slices.Min(control[:]) < 6 || warm != [3]int{} {
			t.Error("want every query at CoreDNS in the control, and none with a warm cache")
		}
	})
}

// disableChecksumOffload makes an interface compute checksums, so that the receiver verifies them.
func disableChecksumOffload(t *testing.T, ns *testbed.Namespace, name string) {
	t.Helper()
	must(t, ns.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		request := struct { // struct ifreq with a struct ethtool_value
			name  [unix.IFNAMSIZ]byte
			value *[2]uint32
			_     [16]byte
		}{value: &[2]uint32{unix.ETHTOOL_STXCSUM, 0}}
		copy(request.name[:], name)
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&request))); errno != 0 {
			return errno
		}
		return nil
	}))
}

// TestListenerTCP covers what TCP steering needs from the kernel. It also runs on older ones.
func TestListenerTCP(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	for _, pod := range n.dns {
		pod.Server.SetZones(largeZone(t), testbed.ClusterZone(), testbed.ExternalZone())
	}
	must(t, n.Node.Sysctl("net.ipv4.conf.all.rp_filter", "1"))
	// Like a policy engine, this keeps pods from reaching the node's own sockets.
	nft(t, n.Node.Namespace, `table inet netpol { chain input {
		type filter hook input priority 0; iifname "veth*" meta l4proto { tcp, udp } ct state != established drop
	}; }`)
	d := n.start("a", intercepting(n)...)
	podTCP := clientPath{n.pod.Namespace, "tcp"}
	for _, server := range n.servers() { // each SYN waits for an access probe
		if got := answersOn(t, podTCP.dial(t, server), "n900.large.example."); got != 900 {
			t.Errorf("%v: got %d addresses, want 900", server, got)
		}
	}
	n.expectServed("after the start", everyPath)
	must(t, n.Node.Do(func() error {
		flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, unix.AF_UNSPEC)
		for _, f := range flows {
			fromPod := f.Forward.SrcIP.Equal(n.pod.IP4.AsSlice()) || f.Forward.SrcIP.Equal(n.pod.IP6.AsSlice())
			if f.Forward.Protocol == unix.IPPROTO_TCP && (fromPod || f.Forward.DstPort != 53) {
				t.Errorf("unexpected conntrack entry: %v", f)
			}
		}
		return err
	}))

	disableChecksumOffload(t, n.pod.Namespace, "eth0")
	disableChecksumOffload(t, n.Node.Namespace, "dnsguard0")
	n.expectServed("without checksum offload", everyPath)
	must(t, n.Node.Sysctl("net.ipv4.tcp_syncookies", "2"))
	n.expectServed("with SYN cookies", everyPath)

	d.kill()
	for _, server := range n.servers() { // at once, although old kernels keep the programs attached
		if n.served(podTCP, server) {
			t.Errorf("%v: the query did not reach kube-dns after kill -9", server)
		}
	}
	d = n.start("b", intercepting(n)...)
	n.expectServed("after a restart", everyPath)
	d.stop()
	if diff := cmp.Diff([]string{"table inet dnsguard-fallback"}, n.leftovers()); diff != "" {
		t.Errorf("left after a shutdown (-want +got):\n%s", diff)
	}
}

// TestListenerLinkLocal runs the mode that replaces NodeLocal DNSCache without eBPF.
func TestListenerLinkLocal(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	disableChecksumOffload(t, n.pod.Namespace, "eth0")
	// A policy written for NodeLocal DNSCache allows only port 53 of its addresses.
	nft(t, n.Node.Namespace, `table inet netpol { chain input {
		type filter hook input priority 0
		ip daddr 169.254.20.10 th dport 53 accept
		ip6 daddr fd53:dd:20::10 th dport 53 accept
		iifname "veth*" meta l4proto { tcp, udp } ct state != established drop
	}; }`)
	var d *daemon
	confinement{Exe: n.exe, Drop: []uintptr{unix.CAP_BPF, unix.CAP_PERFMON, unix.CAP_SYS_ADMIN, unix.CAP_NET_BIND_SERVICE}}.on(t, n, func() {
		d = n.start("a", append(intercepting(n), linkLocalOnly)...)
	})
	n.expectServed("running", func(_, _ bool, server netip.AddrPort) bool { return server == linkLocal4 || server == linkLocal6 })

	// RFC 7766, section 6.2.1.1: a slow query does not delay the next one.
	for _, pod := range n.dns {
		must(t, pod.Server.SetFaults(testbed.Faults{Delay: 300 * time.Millisecond}))
	}
	c := clientPath{n.pod.Namespace, "tcp"}.dial(t, linkLocal4)
	must(t, c.SetDeadline(time.Now().Add(eventually)))
	names := []string{"api.example.com.", cachedName}
	for _, name := range names {
		must(t, c.WriteMsg(new(dns.Msg).SetQuestion(name, dns.TypeA)))
	}
	for _, want := range slices.Backward(names) {
		r, err := c.ReadMsg()
		must(t, err)
		if got := r.Question[0].Name; got != want {
			t.Errorf("pipelined: got the answer for %s, want %s", got, want)
		}
	}
	for _, pod := range n.dns {
		must(t, pod.Server.SetFaults(testbed.Faults{}))
	}

	d.kill()
	if !testenv.HasKernel(t, 5, 13) {
		time.Sleep(heartbeatTimeout * 11 / 10) // the table remains, until its heartbeat expires
	}
	n.expectServed("killed", noPath)
}

// TestListenerCapacity checks that connections beyond a client's share go to kube-dns instead of
// being refused, and that each keeps its path.
func TestListenerCapacity(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newNode(t)
		neighbour := clientPath{n.addPod("shop/web").Namespace, "tcp"}
		defer n.start("a", append(intercepting(n), "limits: {tcpConnectionsPerClient: 12}")...).stop()
		for _, p := range []clientPath{{n.pod.Namespace, "tcp"}, {n.Node.Namespace, "tcp"}} {
			n.served(p, f.clusterIP)
			var steered, bypassed []*dns.Conn
			for range 30 {
				if c := p.dial(t, f.clusterIP); n.servedOn(c) {
					steered = append(steered, c)
				} else {
					bypassed = append(bypassed, c)
				}
			}
			t.Logf("%v: %d connections to the listener, %d to kube-dns", p, len(steered), len(bypassed))
			if len(steered) == 0 || len(steered) > 12 || !n.served(neighbour, f.clusterIP) {
				t.Fatal("want 1 to 12 connections to the listener, and the neighbour served")
			}
			for _, c := range steered {
				if !n.servedOn(c) {
					t.Errorf("%v: a connection moved to kube-dns", p)
				}
				must(t, c.Close())
			}
			await(t, "steering to resume", func() bool { return n.served(p, f.clusterIP) })
			if n.servedOn(bypassed[0]) {
				t.Errorf("%v: a connection moved to the listener", p)
			}
		}
	})
}

// TestListenerSwitchedOff checks that open connections do not keep clients on a bypassed cache.
func TestListenerSwitchedOff(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	var open []*dns.Conn
	for _, from := range []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace} {
		open = append(open, clientPath{from, "tcp"}.dial(t, clusterIP4))
	}
	n.update(func(c *cluster) { c.annotations = `dnsguard.io/intercept: "false"` })
	d.awaitWarning("intercept-off: ")
	n.expectServed("switched off", noPath)
	for _, c := range open {
		var err error
		await(t, "the connection to end", func() bool {
			_, _, err = new(dns.Client).ExchangeWithConn(new(dns.Msg).SetQuestion(cachedName, dns.TypeA), c)
			return err != nil
		})
		if !errors.Is(err, io.EOF) {
			t.Errorf("open connection from %v: got %v, want EOF", c.LocalAddr(), err)
		}
	}
}

// TestListenerDrain stops the daemon while queries wait for a stub server. CoreDNS does not know
// the zone, so only dnsguard can answer them.
func TestListenerDrain(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	stub, err := n.AddDNS(t.Context(), "stub", wildcardZone(t, "corp.example.", 30, "192.0.2.9"))
	must(t, err)
	d := n.start("a", append(intercepting(n), fmt.Sprintf("upstreams: [{zones: [corp.example], servers: [%v]}]", stub.IP4))...)
	must(t, stub.Server.SetFaults(testbed.Faults{Delay: 1500 * time.Millisecond}))
	var queries sync.WaitGroup
	var names []string
	for _, server := range n.servers() {
		for _, p := range n.clientPaths()[1:] {
			name := fmt.Sprintf("q%d.corp.example.", len(names))
			names = append(names, name)
			queries.Go(func() { p.expect(t, server, name, "192.0.2.9") })
		}
	}
	await(t, "all queries to be forwarded", func() bool {
		counts := stub.Server.Counts()
		return !slices.ContainsFunc(names, func(name string) bool { return counts[testbed.Question{Name: name, Type: dns.TypeA}] == 0 })
	})
	d.stop()
	queries.Wait()
}

// TestListenerFailureCost measures the losses in docs/design/0014-listener.md. Each
// stream sends a query every 5 ms, and the daemon does not come back.
func TestListenerFailureCost(t *testing.T) {
	testenv.RequireSpeed(t)
	const rate = 200
	for signal, limit := range map[syscall.Signal]int{syscall.SIGTERM: 0, syscall.SIGKILL: rate / 2, syscall.SIGSTOP: rate * 3 / 2} {
		t.Run(unix.SignalName(signal), func(t *testing.T) {
			n := newNode(t)
			d := n.start("a", intercepting(n)...)
			load := cachedLoad(clusterIP4, rate, rate*5/2)
			load.Timeout = time.Second
			streams := streamsOver(n.clientPaths()[1:], load)
			wait := drive(t, streams)
			time.Sleep(300 * time.Millisecond)
			d.signal(signal)
			wait()
			for _, s := range streams {
				if s.result.Failed() > limit {
					t.Errorf("%s: %d queries failed, want at most %d", s.name, s.result.Failed(), limit)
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
			paths, servers := []clientPath{{n.pod.Namespace, "tcp"}}, n.servers()
			if testenv.HasKernel(t, 5, 13) {
				paths = append(paths, clientPath{n.Node.Namespace, "tcp"})
			}
			if settings != nil {
				servers = []netip.AddrPort{linkLocal4, linkLocal6}
			}
			test(t, n.start("a", append(intercepting(n), settings...)...), paths, servers)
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
				conns = append(conns, p.dial(t, server))
				answersOn(t, conns[len(conns)-1], cachedName)
			}
		}
		must(t, d.proc.Suspend())
		var clients sync.WaitGroup
		defer clients.Wait()
		for i, c := range conns {
			clients.Go(func() {
				client := dns.Client{Timeout: heartbeatTimeout + 3*time.Second}
				if _, _, err := client.ExchangeWithConn(new(dns.Msg).SetQuestion(cachedName, dns.TypeA), c); !errors.Is(err, syscall.ECONNRESET) {
					t.Errorf("%v to %v: got %v, want a reset", c.LocalAddr(), c.RemoteAddr(), err)
				}
				// The listener's socket outlives the reset, and must not keep the port from being reused.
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

// TestListenerConnectionsInHang checks that TCP clients leave a daemon that never resumes: one
// that keeps sending on its connection, and glibc, which connects before the heartbeat has expired.
func TestListenerConnectionsInHang(t *testing.T) {
	t.Parallel()
	withTCPClients(t, func(t *testing.T, d *daemon, paths []clientPath, servers []netip.AddrPort) {
		libcProgram(t, testbed.Glibc)
		var streams []*stream
		for _, server := range servers {
			load := cachedLoad(server, 20, 80)
			load.Sockets, load.Timeout = 1, 2*time.Second
			streams = append(streams, streamsOver(paths, load)...)
		}
		start, wait := time.Now(), drive(t, streams)
		await(t, "the connections", func() bool { return int(d.metric("dnsguard_tcp_connections")) >= len(streams) })
		must(t, d.proc.Suspend())
		expired := time.Since(start) + heartbeatTimeout*5/4
		defer time.AfterFunc(eventually, d.kill).Stop() // or glibc would wait forever

		var lookups sync.WaitGroup
		for _, p := range paths {
			lookups.Go(func() {
				if got := d.n.getaddrinfo(testbed.Glibc, p.ns, linkLocal4, "api.example.com.", "use-vc"); got != "192.0.2.2" || time.Since(start) > eventually {
					t.Errorf("glibc in %v: got %s after %v", p.ns, got, time.Since(start))
				}
			})
		}
		lookups.Wait()
		wait()
		for _, s := range streams {
			if late := s.result.FailedAfter(expired); late > 0 || s.result.Refused != 1 {
				t.Errorf("%s: %d resets, and %d queries failed after the heartbeat had expired; want 1 and 0", s.name, s.result.Refused, late)
			}
		}
	})
}

// TestListenerBesideNodeLocal kills the daemon, which leaves dnsguard0 behind, while NodeLocal
// DNSCache is running, removed and returning.
func TestListenerBesideNodeLocal(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	install := func() (remove func()) {
		n.run("ip", "link", "add", "nodelocaldns", "type", "bridge")
		for _, server := range n.servers() {
			n.run("ip", "address", "add", server.Addr().String(), "dev", "nodelocaldns", "nodad")
		}
		nft(t, n.Node.Namespace, `table inet nodelocal {
			chain pre { type filter hook prerouting priority raw; th dport 53 fib daddr type local notrack; }
			chain out { type filter hook output priority raw; th dport 53 fib daddr type local notrack; th sport 53 notrack; }
		}`)
		zones := []*testbed.Zone{wildcardZone(t, "nodelocal.example.", 0, "192.0.2.9"), testbed.ClusterZone()}
		server, err := testbed.NewDNSServer(t.Context(), n.Node.Namespace, zones, n.servers()...)
		must(t, err)
		return func() {
			must(t, server.Close())
			n.run("ip", "link", "del", "nodelocaldns")
			nft(t, n.Node.Namespace, "delete table inet nodelocal")
		}
	}
	expectNodeLocal := func() {
		t.Helper()
		for _, server := range n.servers() {
			for _, p := range n.clientPaths() {
				p.expect(t, server, "a.nodelocal.example.", "192.0.2.9")
			}
		}
	}
	d := n.start("a", intercepting(n)...)
	remove := install() // it can bind while dnsguard runs
	d.awaitWarning("such as NodeLocal DNSCache")
	d.kill()
	expectNodeLocal()
	remove()
	n.expectServed("NodeLocal removed", noPath)

	n.start("b", intercepting(n)...).kill()
	defer install()()
	expectNodeLocal()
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
		"alias range in use": {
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
			t.Log(d.get("/readyz"))
			n.expectServed("obstructed", tt.served)
			if undo != nil {
				undo()
				await(t, "the warning to clear", func() bool { return !strings.Contains(d.get("/readyz"), "bypass the cache") })
				await(t, "every path to be served", func() bool { return n.servedDiff(everyPath) == "" })
			}
		})
	}
}

// TestListenerRestoresInterface damages dnsguard0 as an operator or a network manager might.
func TestListenerRestoresInterface(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	defer n.start("a", intercepting(n)...).stop()
	for _, damage := range []string{
		"link del dnsguard0", "link set dnsguard0 down", "link set dnsguard1 down",
		"route flush dev dnsguard0", "route flush table local dev dnsguard0", "-6 route flush table all dev dnsguard0",
	} {
		var streams []*stream
		for _, server := range []netip.AddrPort{clusterIP4, linkLocal6} {
			load := cachedLoad(server, 20, 30)
			load.Timeout = 900 * time.Millisecond // before a SYN is retransmitted
			streams = append(streams, streamsOver(n.clientPaths(), load)...)
		}
		n.run("ip", strings.Fields(damage)...)
		drive(t, streams)()
		for _, s := range streams {
			if late := s.result.FailedAfter(time.Second); late > 0 {
				t.Errorf("ip %s: %s: %d queries failed after the first second", damage, s.name, late)
			}
		}
		n.expectServed("after ip "+damage, everyPath)
	}
}

// TestListenerBoundToDevice checks host sockets that cannot be routed to the listener.
func TestListenerBoundToDevice(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		n := newNode(t)
		// Such a socket reaches only endpoints behind its interface.
		pod, err := n.AddRemotePod("dns-remote")
		must(t, err)
		remote := &testbed.DNSPod{Pod: pod}
		server, err := testbed.NewDNSServer(t.Context(), pod.Namespace, []*testbed.Zone{testbed.ClusterZone(), testbed.ExternalZone()}, testbed.Endpoints(remote)...)
		must(t, err)
		defer server.Close()
		n.setEndpoints(remote)
		servers := []netip.AddrPort{clusterIP4, clusterIP6}
		if guarded {
			defer n.start("a", intercepting(n)...).stop()
			servers = n.servers()
		}
		bound := &net.Dialer{Timeout: 5 * time.Second, Control: func(_, _ string, c syscall.RawConn) (err error) {
			controlErr := c.Control(func(fd uintptr) { err = unix.BindToDevice(int(fd), "eth0") })
			return errors.Join(controlErr, err)
		}}
		for _, server := range servers {
			for _, network := range []string{"udp", "tcp"} {
				if err := n.Node.Do(func() error {
					client := dns.Client{Net: network, Dialer: bound}
					_, _, err := client.Exchange(new(dns.Msg).SetQuestion(cachedName, dns.TypeA), server.String())
					return err
				}); err != nil {
					t.Errorf("%s to %v: %v", network, server, err)
				}
			}
		}
	})
}

// TestListenerAliasesUnreachable checks that a pod cannot use the route to the alias range to send
// segments to other pods or to the listener.
func TestListenerAliasesUnreachable(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	defer n.start("a", intercepting(n)...).stop()
	nft(t, n.Node.Namespace, `table inet witness {
		chain before { type filter hook forward priority -400; oifname "dnsguard0" counter; }
		chain after { type filter hook forward priority 400; oifname "dnsguard0" counter; }
	}`)
	for _, to := range []string{"169.254.208.1:9553", "[fd53:dd:20:1::2]:40000"} {
		_ = n.pod.Do(func() error {
			_, err := (&net.Dialer{Timeout: 300 * time.Millisecond}).DialContext(t.Context(), "tcp", to)
			return err
		})
	}
	for chain, wantNone := range map[string]bool{"before": false, "after": true} {
		if out := n.run("nft", "list", "chain", "inet", "witness", chain); strings.Contains(out, "packets 0 ") != wantNone {
			t.Errorf("want the packets dropped between the two chains:\n%s", out)
		}
	}
}

// TestListenerBurst opens more connections than the limits allow before the daemon has accepted
// the first. All of them are steered, so none may be refused.
func TestListenerBurst(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", append(intercepting(n), "intercept: {mode: cluster-ip, heartbeatTimeout: 5s}")...)
	defer d.stop()
	paths := []clientPath{{n.pod.Namespace, "tcp"}, {n.Node.Namespace, "tcp"}}
	n.served(paths[0], clusterIP4)
	d.signal(syscall.SIGSTOP)
	var conns []*dns.Conn
	for _, p := range paths {
		for range 200 {
			conns = append(conns, p.dial(t, clusterIP4))
		}
	}
	d.signal(syscall.SIGCONT)
	var failed atomic.Int64
	var queries sync.WaitGroup
	for _, c := range conns {
		queries.Go(func() {
			defer c.Close()
			client := dns.Client{Timeout: eventually}
			if _, _, err := client.ExchangeWithConn(new(dns.Msg).SetQuestion(cachedName, dns.TypeA), c); err != nil {
				failed.Add(1)
			}
		})
	}
	queries.Wait()
	if failed.Load() > 0 {
		t.Errorf("%d of %d queries failed", failed.Load(), len(conns))
	}
}

// expectNoReply checks that a query of the pod is not answered, from any source address.
func (n *node) expectNoReply(to string) {
	n.t.Helper()
	conn, err := n.pod.ListenPacket(n.t.Context(), "udp", "[::]:0")
	must(n.t, err)
	defer conn.Close()
	query, err := new(dns.Msg).SetQuestion(cachedName, dns.TypeA).Pack()
	must(n.t, err)
	_, err = conn.WriteTo(query, net.UDPAddrFromAddrPort(netip.MustParseAddrPort(to)))
	must(n.t, errors.Join(err, conn.SetDeadline(time.Now().Add(500*time.Millisecond))))
	if _, from, err := conn.ReadFrom(query); err == nil {
		n.t.Errorf("a query to %s was answered from %v", to, from)
	}
}

// TestListenerIsNoEndpoint checks that a tenant cannot skip the access check with a Service whose
// endpoint is the listener. The API server accepts its IPv6 address in an EndpointSlice.
func TestListenerIsNoEndpoint(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	defer n.start("a", intercepting(n)...).stop()
	nft(t, n.Node.Namespace, `table inet tenant { chain services {
		type nat hook prerouting priority -110
		ip daddr 10.96.9.9 dnat ip to 169.254.20.53
		ip6 daddr fd00:10:96::9:9 dnat ip6 to fd53:dd:20::53
	}; }`)
	for _, to := range []string{"10.96.9.9:53", "10.96.9.9:9553", "[fd00:10:96::9:9]:53", "[fd00:10:96::9:9]:9553"} {
		n.expectNoReply(to)
	}
}

// TestListenerWithoutTable checks that the listener serves no client while the rules that guard it
// cannot be installed, here because another process owns a table of that name.
func TestListenerWithoutTable(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	owner := exec.CommandContext(t.Context(), "nft", "-i")
	commands, err := owner.StdinPipe()
	must(t, errors.Join(err, n.Node.Do(owner.Start)))
	t.Cleanup(func() { _ = owner.Wait() })
	_, err = io.WriteString(commands, "add table inet dnsguard { flags owner; }\n")
	must(t, err)
	await(t, "the table", func() bool { return len(n.leftovers()) > 0 })

	d := n.start("a", intercepting(n)...)
	defer d.stop()
	d.awaitWarning("install nftables table dnsguard")
	n.expectServed("without the table", func(pod, tcp bool, _ netip.AddrPort) bool { return pod && !tcp })
	n.expectNoReply("169.254.20.53:9553")
	n.expectNoReply("[fd53:dd:20::53]:9553")
}
