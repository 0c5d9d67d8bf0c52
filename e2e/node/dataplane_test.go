//go:build linux && system

package node

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestDataplaneCaches follows a pod from its first query through a hang of one CoreDNS pod, and then
// of both.
func TestDataplaneCaches(t *testing.T) {
	t.Parallel()
	forEachDataplane(t, func(t *testing.T, l dataplaneLayout, guarded bool) {
		const queries = 200
		n, _ := newDataplaneNode(t, l)
		d := n.startIf(guarded, besideDataplane)
		failures := func(what string, load func(netip.AddrPort, int, int) testbed.Load, timeout time.Duration) (worst int) {
			var streams []*stream
			for _, f := range n.families() {
				s := &stream{name: what, ns: n.pod.Namespace, load: load(f.clusterIP, queries/2, queries)}
				s.load.Timeout = timeout
				if s.load.Unique {
					s.load.Names = []string{fmt.Sprint(len(streams), ".", s.load.Names[0])}
				}
				streams = append(streams, s)
			}
			drive(t, streams)()
			for _, s := range streams {
				worst = max(worst, s.result.Failed())
			}
			return worst
		}

		// How many queries are bypassed during the first probe would otherwise depend on the machine's load.
		for _, f := range n.families() {
			must(t, n.query(n.pod.Namespace, "udp", f.clusterIP, cachedName))
		}
		await(t, "the leases", func() bool { return !guarded || d.clients("allowed") == len(n.families()) })
		failed := failures("one name", func(server netip.AddrPort, rate, queries int) testbed.Load {
			return cachedLoad(server, rate, queries-1)
		}, 5*time.Second)
		forwarded := float64(n.upstreamQueries()) / float64(len(n.families()))
		t.Logf("%g of %d queries per family reached kube-dns", forwarded, queries)
		if failed > 0 || guarded && forwarded > 3 || !guarded && forwarded != queries {
			t.Errorf("of %d queries for one name, %d failed and %g reached kube-dns", queries, failed, forwarded)
		}
		for _, f := range n.families() {
			n.resolveAll("with healthy CoreDNS", f, []*testbed.Namespace{n.pod.Namespace})
		}
		_, ttl := n.resolveA(clusterIP4, "soon.example.com.")
		expiry := time.Now().Add(time.Duration(ttl+1) * time.Second)

		must(t, n.dns[0].Hang())
		if lost := failures("one hangs", uncachedLoad, time.Second); guarded && lost > 1 || !guarded && lost < queries/4 {
			t.Errorf("one CoreDNS pod hangs: %d of %d queries were lost", lost, queries)
		}

		must(t, n.dns[1].Hang())
		time.Sleep(time.Until(expiry))
		expired := func(server netip.AddrPort, rate, queries int) testbed.Load {
			load := cachedLoad(server, rate, queries)
			load.Names = []string{"soon.example.com."}
			return load
		}
		want, options := map[bool]string{true: "10.96.7.6", false: "EAI_AGAIN"}[guarded], []string{"timeout:3", "attempts:1"}
		var lookup sync.WaitGroup
		lookup.Go(func() {
			if got := n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, "db.pay", options...); got != want {
				t.Errorf("all CoreDNS pods hang: db.pay = %s, want %s", got, want)
			}
		})
		if lost := failures("all hang", expired, 3*time.Second); guarded && lost > 0 || !guarded && lost < queries {
			t.Errorf("all CoreDNS pods hang: %d of %d queries were lost", lost, queries)
		}
		lookup.Wait()
		if guarded && d.topWorkload().Stale < queries {
			t.Errorf("only %d answers were stale", d.topWorkload().Stale)
		}
	})
}

// TestDataplanePolicies has pods under each kind of policy ask for a name that another pod has cached.
func TestDataplanePolicies(t *testing.T) {
	t.Parallel()
	forEachDataplane(t, func(t *testing.T, l dataplaneLayout, guarded bool) {
		n, dataplane := newDataplaneNode(t, l)
		denied, shutOut := n.addPod("default/denied"), n.addPod("default/shut-out")
		must(t, errors.Join(dataplane.SetPolicy(denied, testbed.Policy{Deny: true}), dataplane.ShutOut(n.dns[0].Pod, shutOut), dataplane.ShutOut(n.dns[1].Pod, shutOut)))
		// The probes' name is in the cluster domain. A proxy that forwards it is the harder case.
		rules := map[string]testbed.DNSRule{
			"transparent":    {Allow: "cluster.local"},
			"new-id":         {Allow: "cluster.local", NewID: true},
			"as-node":        {Allow: "cluster.local", AsNode: true, NewID: true},
			"refuses-probes": {Allow: "web."},
			"denies-probes":  {Allow: "web.", Rcode: dns.RcodeNameError},
		}
		proxied := map[string]*testbed.Pod{}
		for name, rule := range rules {
			proxied[name] = n.addPod("default/" + name)
			must(t, dataplane.SetPolicy(proxied[name], testbed.Policy{DNS: &rule}))
		}
		web := n.addWebService()
		d := n.startIf(guarded, besideDataplane)
		await(t, "the Service web", func() bool { return n.coreDNSReturns(serviceName("web"), web.Addr().String()) })
		if guarded {
			n.awaitServedFromCache(n.pod)
		}
		must(t, n.query(n.pod.Namespace, "udp", clusterIP4, serviceName("web")))

		var pods sync.WaitGroup
		for name, pod := range proxied {
			pods.Go(func() {
				refusal := map[bool]string{false: "REFUSED", true: "NXDOMAIN"}[rules[name].Rcode != 0]
				if diff := cmp.Diff(map[string]int{refusal: 10 * len(n.families())}, n.rcodes(pod, cachedName)); diff != "" {
					t.Errorf("%s asks for a forbidden name (-want +got):\n%s", name, diff)
				}
				if connects(pod, web, time.Second) {
					t.Errorf("%s connects to web without having resolved it", name)
				}
				if got := n.getaddrinfo(testbed.Glibc, pod.Namespace, clusterIP4, "web"); got != web.Addr().String() {
					t.Errorf("%s: web = %s", name, got)
				}
				if !connects(pod, web, eventually) {
					t.Errorf("%s cannot connect to web after resolving it", name)
				}
			})
		}
		var streams []*stream
		for _, pod := range []*testbed.Pod{denied, shutOut} {
			for _, f := range n.families() {
				streams = append(streams, &stream{name: pod.Name, ns: pod.Namespace, load: cachedLoad(f.clusterIP, 20, 30)})
				streams[len(streams)-1].load.Timeout = time.Second
			}
		}
		if failed := drive(t, streams)(); failed != 30*len(streams) {
			t.Errorf("pods without access got %d answers", 30*len(streams)-failed)
		}
		pods.Wait()
		if guarded {
			families := len(n.families())
			if indirect, allowed := d.clients("indirect"), d.clients("allowed"); indirect != len(rules)*families || allowed != families {
				t.Errorf("%d clients are indirect and %d allowed, want %d and %d", indirect, allowed, len(rules)*families, families)
			}
		}
	})
}

// addWebService adds a headless Service "web" with one pod, and returns the pod's TCP port.
func (n *node) addWebService() netip.AddrPort {
	n.t.Helper()
	pod := n.addPod("default/web")
	addr := netip.AddrPortFrom(pod.IP4, 80)
	var listener net.Listener
	must(n.t, pod.Do(func() (err error) { listener, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(addr)); return err }))
	n.t.Cleanup(func() { listener.Close() })
	n.update(func(c *cluster) {
		c.services["default/web"] = testbed.ServiceSpec{Hosts: map[string]string{"a": pod.IP4.String()}}
	})
	return addr
}

func connects(from *testbed.Pod, to netip.AddrPort, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := from.Dial(ctx, "tcp", to.String())
	return err == nil && conn.Close() == nil
}

// TestDataplaneNewDNSPolicy adds a rule to a running pod.
func TestDataplaneNewDNSPolicy(t *testing.T) {
	t.Parallel()
	n := newRemoteDNSNode(t)
	dataplane := testenv.StartDataplane(t, n.Testbed, ciliumWith(testbed.InTC, testbed.Native).DataplaneConfig)
	open, restricted := n.addPod("dns-check/open"), n.addPod("dns-check/restricted")
	d := n.startIf(true, besideDataplane)
	n.awaitServedFromCache(open)
	// Past its first lease, which is short on any node.
	for start := time.Now(); time.Since(start) < ciliumLease; time.Sleep(100 * time.Millisecond) {
		n.awaitServedFromCache(restricted)
	}

	must(t, dataplane.SetPolicy(restricted, testbed.Policy{DNS: &testbed.DNSRule{Allow: "cluster.local"}}))
	for changed := time.Now(); time.Since(changed) < ciliumLease; time.Sleep(100 * time.Millisecond) {
		n.servedFromCache(restricted)
	}
	if diff := cmp.Diff(map[string]int{"REFUSED": 10 * len(n.families())}, n.rcodes(restricted, cachedName)); diff != "" {
		t.Errorf("one lease after the rule was added (-want +got):\n%s", diff)
	}
	n.awaitServedFromCache(open)
	d.awaitDiagnosis(exitOK, "Queries from dns-check/restricted bypass the cache: their replies come from a DNS proxy")
	_, explanation := n.command("explain", "--config", d.config, "--pod", "dns-check/restricted", cachedName)
	if !strings.Contains(explanation, "access: through a DNS proxy") {
		t.Errorf("explain does not mention the proxy:\n%s", explanation)
	}
}

// TestDataplaneFailOpen is TestNodeFailOpen on the model.
func TestDataplaneFailOpen(t *testing.T) {
	t.Parallel()
	const rate = 20
	for name, tt := range map[string]struct {
		fail     func(*daemon) // returns once the kernel must have failed open
		graceful bool
	}{
		"SIGTERM": {(*daemon).stop, true},
		"SIGKILL": {(*daemon).kill, false},
		"SIGSTOP": {func(d *daemon) { d.signal(syscall.SIGSTOP); time.Sleep(heartbeatTimeout * 5 / 4) }, false},
	} {
		for _, l := range []dataplaneLayout{ciliumWith(testbed.AtSocket, testbed.VXLAN), ciliumWith(testbed.InTC, testbed.Native)} {
			t.Run(fmt.Sprint(name, ",", l), func(t *testing.T) {
				t.Parallel()
				n, _ := newDataplaneNode(t, l)
				theirs := n.attachedPrograms()
				d := n.start("a", append(intercepting(n), besideDataplane)...)
				n.awaitServedFromCache(n.pod)
				var streams []*stream
				for _, f := range n.families() {
					hits := cachedLoad(f.clusterIP, rate, 4*rate)
					hits.Sockets = 4
					streams = append(streams, streamsOver(n.clientPaths()[:1], hits)...)
					streams = append(streams, streamsOver(n.clientPaths(), uncachedLoad(f.clusterIP, rate, 4*rate))...)
				}
				start := time.Now()
				wait := drive(t, streams)
				time.Sleep(500 * time.Millisecond)
				tt.fail(d)
				failedOpen := time.Since(start)
				if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, clusterIP4, "cart", "attempts:1"); got != "10.96.7.5" {
					t.Errorf("cart = %s", got)
				}
				if name == "SIGSTOP" {
					d.signal(syscall.SIGCONT)
				} else {
					d = n.start("b", append(intercepting(n), besideDataplane)...)
				}
				wait()
				for _, s := range streams {
					if late := s.result.FailedAfter(failedOpen); late > 0 || tt.graceful && s.result.Failed() > 0 {
						t.Errorf("%s: %d queries failed, %d of them after fail-open", s.name, s.result.Failed(), late)
					}
				}
				n.awaitServedFromCache(n.pod)
				d.stop()
				if n.attachedPrograms() != theirs {
					t.Errorf("%d programs are attached after the exit, want the dataplane's %d", n.attachedPrograms(), theirs)
				}
			})
		}
	}
}

// TestDataplaneUnseenReplies checks that a pod whose replies dnsguard cannot see is neither delayed
// nor reported as failing.
func TestDataplaneUnseenReplies(t *testing.T) {
	t.Parallel()
	const indirect = "their replies come from a DNS proxy, or by a path that dnsguard does not watch"
	sideLink := ciliumWith(testbed.AtSocket, testbed.SideLink).DataplaneConfig
	legacy, unknown := sideLink, testbed.DataplaneConfig{Interface: "unknown0", Translation: testbed.InTC}
	legacy.Legacy = true
	for name, tt := range map[string]struct {
		dataplane testbed.DataplaneConfig
		setup     func(*node)
		want      string
	}{
		"unwatched interface":  {sideLink, func(*node) {}, indirect},
		"through the veth":     {legacy, func(*node) {}, indirect},
		"undetected dataplane": {unknown, func(*node) {}, indirect},
		"pod sends no ICMP": {sideLink, func(n *node) {
			nft(n.t, n.pod.Namespace, "table inet quiet { chain in { type filter hook input priority 0; udp dport 10000-29999 drop; }; }")
		}, "no reply to their access probes was seen"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newRemoteDNSNode(t)
			testenv.StartDataplane(t, n.Testbed, tt.dataplane)
			tt.setup(n)
			d := n.startIf(true, besideDataplane, "listen: []")
			n.expectUncached(n.pod)
			time.Sleep(9 * time.Second) // after which a query counts as lost
			d.awaitDiagnosis(exitOK, "Queries from default/client bypass the cache: "+tt.want)
			if code, out := n.command("explain", "--config", d.config, "--pod", "default/client", cachedName); code != exitOK {
				t.Errorf("explain blames the pod:\n%s", out)
			}
			if lost, held := d.topWorkload().Unanswered, d.metric("dnsguard_intercept_bypassed_total", "early"); lost > 0 || held > 0 {
				t.Errorf("%d queries are reported as lost, and %v were held for 300 ms", lost, held)
			}
		})
	}
}

// TestDataplaneAppearsAndRestarts starts with an ordinary node, whose pod has a lease of 30 s.
func TestDataplaneAppearsAndRestarts(t *testing.T) {
	t.Parallel()
	for _, l := range []dataplaneLayout{ciliumWith(testbed.AtSocket, testbed.VXLAN), ciliumWith(testbed.InTC, testbed.Native)} {
		t.Run(l.String(), func(t *testing.T) {
			t.Parallel()
			n := newRemoteDNSNode(t)
			restricted := n.addPod("default/restricted")
			d := n.startIf(true, besideDataplane)
			for start := time.Now(); time.Since(start) < ciliumLease; time.Sleep(100 * time.Millisecond) {
				n.awaitCached(restricted)
			}

			dataplane := testenv.StartDataplane(t, n.Testbed, l.DataplaneConfig)
			must(t, dataplane.SetPolicy(restricted, testbed.Policy{DNS: &testbed.DNSRule{Allow: "cluster.local"}}))
			await(t, "the listener to be removed", func() bool { return !slices.Contains(n.leftovers(), "interface dnsguard0") })
			check := func(when string, cached bool) {
				t.Helper()
				if cached {
					n.awaitServedFromCache(n.pod)
					n.awaitServedFromCache(n.addPod("default/" + strings.ReplaceAll(when, " ", "-")))
				} else {
					n.expectUncached(n.pod)
				}
				if diff := cmp.Diff(map[string]int{"REFUSED": 10 * len(n.families())}, n.rcodes(restricted, cachedName)); diff != "" {
					t.Errorf("%s, a forbidden name (-want +got):\n%s", when, diff)
				}
				before := n.upstreamQueries()
				if err := n.query(n.pod.Namespace, "tcp", clusterIP4, cachedName); err != nil || n.upstreamQueries() != before+1 {
					t.Errorf("%s, a TCP query did not go to kube-dns: %v", when, err)
				}
			}
			check("after its start", true)
			must(t, dataplane.Restart(false))
			check("after a restart", true)
			must(t, dataplane.Restart(true))
			check("with its programs first", false)
			if line := d.logged("exiting"); line != "" {
				t.Error(line)
			}
		})
	}
}

// TestDataplaneEndpoints checks which of the Service's addresses are intercepted, and when.
func TestDataplaneEndpoints(t *testing.T) {
	t.Parallel()
	n := newRemoteDNSNode(t)
	testenv.StartDataplane(t, n.Testbed, testbed.DataplaneConfig{Interface: calico, Translation: testbed.InTC, Transport: testbed.VXLAN})
	d := n.startIf(true, besideDataplane)
	n.awaitServedFromCache(n.pod)
	intercepted := func(pod *testbed.DNSPod) bool {
		before := n.upstreamQueries()
		must(t, n.query(n.pod.Namespace, "udp", pod.Endpoints()[0], cachedName))
		return n.upstreamQueries() == before
	}

	n.update(func(c *cluster) { c.setEndpoint(n.dns[1], "{ready: false, serving: false}") })
	await(t, "the endpoint to be unready", func() bool { return len(d.status().DNSPods) == 1 })
	if !intercepted(n.dns[0]) || !intercepted(n.dns[1]) {
		t.Error("a listed endpoint is not intercepted")
	}
	n.setEndpoints(n.dns[0])
	await(t, "the removed endpoint to be left alone", func() bool { return !intercepted(n.dns[1]) })

	n.disconnectAPI()
	d.awaitWarning("the watch of the DNS Service's endpoints is failing")
	n.expectUncached(n.pod)

	// With translation in tc, a pod's queries are sent even without an endpoint.
	n.crashDNS()
	await(t, "an answer in the outage", func() bool {
		return n.tryQuery(n.pod, "udp", clusterIP4, cachedName, dns.TypeA, 200*time.Millisecond) != nil
	})
}

// TestDataplaneKeyOff also covers each way of detecting a dataplane.
func TestDataplaneKeyOff(t *testing.T) {
	t.Parallel()
	for iface, name := range map[string]string{cilium: "Cilium", calico: "Calico's eBPF dataplane", "unknown0": "an eBPF dataplane"} {
		t.Run(iface, func(t *testing.T) {
			t.Parallel()
			n := newRemoteDNSNode(t)
			testenv.StartDataplane(t, n.Testbed, testbed.DataplaneConfig{Interface: iface, Translation: testbed.AtSocket, RevealPeer: iface != cilium})
			theirs := n.attachedPrograms()
			d := n.start("a", intercepting(n)...)
			n.expectUncached(n.pod)
			if ours := n.attachedPrograms() - theirs; ours != 0 {
				t.Errorf("dnsguard attached %d programs", ours)
			}
			d.awaitDiagnosis(exitOK, "dnsguard is not intercepting queries on this node: caching under "+name+" is experimental; to try it, set intercept.ebpfDataplane: true")
			d.stop()

			d = n.startIf(true, besideDataplane)
			n.awaitServedFromCache(n.pod)
			d.awaitDiagnosis(exitOK, statusFine)
		})
	}
}

// TestDataplaneLeaseCannotBeForged gives the attackers each probe of a denied pod, with its port and ID.
func TestDataplaneLeaseCannotBeForged(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.declareLocal(n.dns...)
	n.setEndpoints(n.dns[0])
	dataplane := testenv.StartDataplane(t, n.Testbed, ciliumWith(testbed.AtSocket, testbed.VXLAN).DataplaneConfig)
	remote, err := n.AddRemotePod("remote")
	must(t, err)
	remoteSocket := bindForeign(t, remote, remote.Endpoints()[0])
	neighbour := n.addPod("evil/neighbour")
	// sendFrom sends a reply with the endpoint's address.
	sendFrom := func(pod *testbed.Pod) func(reply []byte) {
		socket, mac := packetSocket(t, pod.Namespace, "eth0"), linkAttrs(t, n.Node.Namespace, pod.HostLink()).HardwareAddr
		return func(reply []byte) { socket.Write(slices.Concat(mac, reply[len(mac):])) }
	}
	fromRemote := func(reply []byte) {
		remoteSocket.WriteTo(reply[udpPayload:], &net.UDPAddr{IP: reply[ipDestination : ipDestination+4], Port: int(binary.BigEndian.Uint16(reply[udpDestination:]))})
	}
	victims := []*testbed.Pod{n.addPod("evil/a"), n.addPod("evil/b"), n.addPod("evil/c"), n.addPod("evil/d")}
	d := n.startIf(true, besideDataplane)
	n.awaitServedFromCache(n.pod)

	for i, tt := range []struct {
		forger string
		send   func(reply []byte)
		lease  bool
	}{
		{"the pod itself", sendFrom(victims[0]), false},
		{"a neighbour", sendFrom(neighbour), false},
		{"a pod of another node", fromRemote, false},
		{"the DNS pod, which shows that the forgery is exact", sendFrom(n.dns[0].Pod), true},
	} {
		pod := victims[i]
		must(t, dataplane.SetPolicy(pod, testbed.Policy{Deny: true}))
		stop := forgeReplies(packetSocket(t, n.Node.Namespace, pod.HostLink()), tt.send)
		load := cachedLoad(clusterIP4, 20, 10)
		load.Timeout = 500 * time.Millisecond
		answered := load.Queries - drive(t, []*stream{{name: tt.forger, ns: pod.Namespace, load: load}})()
		if tt.lease {
			await(t, "an answer", func() bool { return n.query(pod.Namespace, "udp", clusterIP4, cachedName) == nil })
		}
		if forged := stop(); forged == 0 || answered > 0 && !tt.lease {
			t.Errorf("%s: after %d forged replies, %d queries were answered", tt.forger, forged, answered)
		}
	}
	if got := d.clients("allowed"); got != len(n.families())+1 {
		t.Errorf("%v clients are allowed", got)
	}
}

// Offsets in a frame with IPv4 and UDP.
const (
	ipSource, ipDestination   = 26, 30
	udpSource, udpDestination = 34, 36
	udpChecksum, udpPayload   = 40, 42
)

// packetSocket sends and receives the frames of an interface.
func packetSocket(t *testing.T, ns *testbed.Namespace, iface string) *os.File {
	t.Helper()
	var fd int
	addr := &unix.SockaddrLinklayer{Protocol: binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL}), Ifindex: linkAttrs(t, ns, iface).Index}
	must(t, ns.Do(func() (err error) {
		if fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0); err != nil {
			return err
		}
		return unix.Bind(fd, addr)
	}))
	file := os.NewFile(uintptr(fd), iface)
	t.Cleanup(func() { file.Close() })
	return file
}

// forgeReplies calls send with the frame that answers each IPv4 probe on veth. stop returns their number.
func forgeReplies(veth *os.File, send func(reply []byte)) (stop func() int) {
	forged := 0
	var reader sync.WaitGroup
	reader.Go(func() {
		for buf := make([]byte, 1500); ; {
			size, err := veth.Read(buf)
			if err != nil {
				return
			}
			probe, q := buf[:size], new(dns.Msg)
			if size <= udpPayload || q.Unpack(probe[udpPayload:]) != nil || q.Response || len(q.Question) != 1 || q.Question[0].Qtype != dns.TypeSOA {
				continue
			}
			reply := slices.Concat(probe[:ipSource], probe[ipDestination:udpSource], probe[ipSource:ipDestination],
				probe[udpDestination:udpDestination+2], probe[udpSource:udpDestination], probe[udpDestination+2:udpChecksum], []byte{0, 0}, probe[udpPayload:])
			reply[udpPayload+2] |= 0x80 // QR
			send(reply)
			forged++
		}
	})
	return func() int {
		veth.Close()
		reader.Wait()
		return forged
	}
}
