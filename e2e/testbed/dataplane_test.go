//go:build linux

package testbed_test

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// modelNode is a testbed with a dataplane. The client is older than the dataplane, and the DNS
// pods are newer.
type modelNode struct {
	*testbed.Testbed
	*testbed.Dataplane
	t             *testing.T
	client        *testbed.Pod
	local, remote *testbed.DNSPod
}

func newModelNode(t *testing.T, c testbed.DataplaneConfig) *modelNode {
	t.Helper()
	n := &modelNode{Testbed: testenv.New(t), t: t}
	n.client = testenv.AddPod(t, n.Testbed, "client")
	c.Interface = "model.host"
	n.Dataplane = testenv.StartDataplane(t, n.Testbed, c)
	n.local = testenv.AddDNS(t, n.Testbed, "local")[0]
	var err error
	n.remote, err = n.AddRemoteDNS(t.Context(), "remote", testbed.ClusterZone(), testbed.ExternalZone())
	testenv.Must(t, err)
	return n
}

// eachDataplane runs parallel subtests that cover every translation and transport.
func eachDataplane(t *testing.T, test func(*testing.T, *modelNode, testbed.DataplaneConfig)) {
	t.Helper()
	testenv.CheckLeaks(t)
	for _, c := range []testbed.DataplaneConfig{
		{Translation: testbed.AtSocket, Transport: testbed.VXLAN},
		{Translation: testbed.InTC, Transport: testbed.Native},
		{Translation: testbed.InTC, Transport: testbed.SideLink, Legacy: true},
	} {
		t.Run(fmt.Sprint(c.Translation, "-", c.Transport), func(t *testing.T) {
			t.Parallel()
			test(t, newModelNode(t, c), c)
		})
	}
}

func (n *modelNode) families() []bool {
	if n.IPv6 {
		return []bool{true, false}
	}
	return []bool{true}
}

func (n *modelNode) clusterIPs() (addrs []netip.AddrPort) {
	for _, is4 := range n.families() {
		addrs = append(addrs, n.DNS.Addr(is4))
	}
	return addrs
}

func (n *modelNode) use(d *testbed.DNSPod) {
	n.t.Helper()
	testenv.Must(n.t, n.DNS.SetEndpoints(d.Endpoints()...))
}

// answered queries the servers over UDP and TCP.
func (n *modelNode) answered(from *testbed.Namespace, servers ...netip.AddrPort) {
	n.t.Helper()
	for _, server := range servers {
		mustQuery(n.t, from, "udp", server, echo)
		mustQuery(n.t, from, "tcp", server, echo)
	}
}

// dropped is the opposite of answered.
func (n *modelNode) dropped(from *testbed.Namespace, servers ...netip.AddrPort) {
	n.t.Helper()
	var wg sync.WaitGroup
	for _, server := range servers {
		for _, network := range []string{"udp", "tcp"} {
			wg.Go(func() {
				_, err := queryA(n.t, from, network, server, echo, shortTimeout)
				if !errors.Is(err, testbed.ErrTimeout) {
					n.t.Errorf("%s from %v to %v: %v, want a timeout", network, from, server, err)
				}
			})
		}
	}
	wg.Wait()
}

// packets returns the counters of an interface on the node.
func (n *modelNode) packets(name string) (received, sent uint64) {
	n.t.Helper()
	testenv.Must(n.t, n.Node.Do(func() error {
		l, err := netlink.LinkByName(name)
		if err == nil {
			received = l.Attrs().Statistics.RxPackets
			sent = l.Attrs().Statistics.TxPackets
		}
		return err
	}))
	return received, sent
}

func TestDataplaneForwarding(t *testing.T) {
	eachDataplane(t, func(t *testing.T, n *modelNode, c testbed.DataplaneConfig) {
		for _, d := range []*testbed.DNSPod{n.local, n.remote} {
			n.use(d)
			n.answered(n.client.Namespace, n.clusterIPs()...)
			n.answered(n.Node.Namespace, n.clusterIPs()...)
		}
		for _, is4 := range n.families() {
			if _, err := testbed.Query(t.Context(), n.client.Namespace, "tcp", n.DNS.Addr(is4), "text.example.com", dns.TypeTXT); err != nil {
				t.Errorf("a response of several segments: %v", err)
			}
			for from, to := range map[*testbed.Pod]*testbed.Pod{n.client: n.remote.Pod, n.remote.Pod: n.client} {
				closed := netip.AddrPortFrom(endpoint(to, is4).Addr(), 54)
				if _, err := queryA(t, from.Namespace, "udp", closed, echo, longTimeout); !errors.Is(err, testbed.ErrRefused) {
					t.Errorf("from %v to %v: %v, want an ICMP error", from, closed, err)
				}
			}
		}

		// Neighbour discovery adds a few packets to the counters.
		const queries = 40
		path := map[testbed.Transport]string{testbed.Native: "eth0", testbed.VXLAN: testbed.TunnelInterface, testbed.SideLink: testbed.SideInterface}[c.Transport]
		entered, _ := n.packets(path)
		_, delivered := n.packets(n.client.HostLink())
		for range queries {
			mustQuery(t, n.client.Namespace, "udp", n.DNS.Addr(true), echo)
		}
		if now, _ := n.packets(path); now-entered < queries {
			t.Errorf("%d of %d replies entered by %s", now-entered, queries, path)
		}
		if _, now := n.packets(n.client.HostLink()); (now-delivered >= queries) != c.Legacy {
			t.Errorf("%d of %d replies passed the veth's egress, with Legacy = %v", now-delivered, queries, c.Legacy)
		}

		// A pod that cannot route the ClusterIP depends on translation at the socket.
		testenv.Must(t, n.client.Do(func() error {
			ip := n.DNS.Addr(true).Addr().AsSlice()
			return netlink.RouteAdd(&netlink.Route{Dst: &net.IPNet{IP: ip, Mask: net.CIDRMask(32, 32)}, Type: unix.RTN_UNREACHABLE})
		}))
		if _, err := queryA(t, n.client.Namespace, "udp", n.DNS.Addr(true), echo, longTimeout); (err == nil) != (c.Translation == testbed.AtSocket) {
			t.Errorf("without a route to the ClusterIP: %v", err)
		}
	})
}

func TestDataplanePolicies(t *testing.T) {
	eachDataplane(t, func(t *testing.T, n *modelNode, _ testbed.DataplaneConfig) {
		servers := append(n.local.Endpoints(), n.remote.Endpoints()...)
		testenv.Must(t, n.SetPolicy(n.local.Pod, testbed.Policy{Deny: true}))
		n.answered(n.client.Namespace, n.clusterIPs()...) // replies are exempt
		n.answered(n.Node.Namespace, n.clusterIPs()...)
		testenv.Must(t, n.SetPolicy(n.client, testbed.Policy{Deny: true}))
		n.dropped(n.client.Namespace, append(n.clusterIPs(), servers...)...)

		testenv.Must(t, n.SetPolicy(n.client, testbed.Policy{}))
		n.answered(n.client.Namespace, servers...)
		testenv.Must(t, errors.Join(n.ShutOut(n.local.Pod, n.client), n.ShutOut(n.remote.Pod, n.client)))
		n.dropped(n.client.Namespace, servers...)
		successor, err := n.ReplacePod(n.client, "successor") // has another identity
		testenv.Must(t, err)
		n.answered(successor.Namespace, servers...)
	})
}

func TestDataplaneDNSProxy(t *testing.T) {
	eachDataplane(t, func(t *testing.T, n *modelNode, _ testbed.DataplaneConfig) {
		for _, d := range []*testbed.DNSPod{n.local, n.remote} {
			testenv.Must(t, d.Crash()) // the test answers in its place
			n.use(d)
			for _, rule := range []testbed.DNSRule{{Allow: "echo"}, {Allow: "echo", AsNode: true, NewID: true, Rcode: dns.RcodeNameError}} {
				testenv.Must(t, n.SetPolicy(n.client, testbed.Policy{DNS: &rule}))
				for _, is4 := range n.families() {
					n.checkProxy(d, rule, is4)
				}
			}
		}
	})
}

// checkProxy sends a forbidden query and two concurrent allowed ones from one socket.
func (n *modelNode) checkProxy(d *testbed.DNSPod, rule testbed.DNSRule, is4 bool) {
	t := n.t
	t.Helper()
	server, err := d.ListenPacket(t.Context(), "udp", endpoint(d.Pod, is4).String())
	testenv.Must(t, err)
	defer server.Close()
	conn, err := n.client.Dial(t.Context(), "udp", n.DNS.Addr(is4).String())
	testenv.Must(t, err)
	defer conn.Close()
	deadline := time.Now().Add(longTimeout)
	testenv.Must(t, errors.Join(server.SetDeadline(deadline), conn.SetDeadline(deadline)))
	client := &dns.Conn{Conn: conn}
	for id, name := range []string{"forbidden.", "a.echo.", "b.echo."} {
		query := new(dns.Msg).SetQuestion(name, dns.TypeA)
		query.Id = uint16(id)
		testenv.Must(t, client.WriteMsg(query))
	}

	var replies []func()
	keptIDs := true
	for id := range uint16(2) {
		buf := make([]byte, dns.MinMsgSize)
		size, from, err := server.ReadFrom(buf)
		testenv.Must(t, err)
		if asPod := addrPort(from) == addrPort(conn.LocalAddr()); asPod == rule.AsNode {
			t.Errorf("%+v: the query of %v came from %v", rule, conn.LocalAddr(), from)
		}
		keptIDs = keptIDs && buf[0] == 0 && uint16(buf[1]) == id+1
		buf[2] |= 0x80 // QR
		replies = append(replies, func() { server.WriteTo(buf[:size], from) })
	}
	if keptIDs == rule.NewID {
		t.Errorf("%+v: kept the IDs: %v", rule, keptIDs)
	}
	for _, send := range replies {
		send()
	}

	refusal := dns.RcodeRefused
	if rule.Rcode != 0 {
		refusal = rule.Rcode
	}
	for id, rcode := range []int{refusal, dns.RcodeSuccess, dns.RcodeSuccess} {
		if reply, err := client.ReadMsg(); err != nil || int(reply.Id) != id || reply.Rcode != rcode {
			t.Fatalf("%+v: want ID %d and rcode %d, got %v, %v", rule, id, rcode, reply, err)
		}
	}
}

func TestDataplaneFQDNs(t *testing.T) {
	testenv.CheckLeaks(t)
	n := newModelNode(t, testbed.DataplaneConfig{Translation: testbed.InTC})
	records := "@ 30 SOA ns hostmaster 1 1 1 1 1\n"
	types := map[bool]uint16{true: dns.TypeA, false: dns.TypeAAAA}
	var web []netip.AddrPort
	for _, is4 := range n.families() {
		addr := endpoint(n.remote.Pod, is4).Addr()
		records += fmt.Sprintln("web 30", dns.Type(types[is4]), addr)
		web = append(web, netip.AddrPortFrom(addr, 8080))
	}
	zone, err := testbed.ParseZone("test.", records)
	testenv.Must(t, err)
	n.local.Server.SetZones(zone, testbed.ClusterZone())
	server, err := testbed.NewDNSServer(t.Context(), n.remote.Namespace, []*testbed.Zone{testbed.ClusterZone()}, web...)
	testenv.Must(t, err)
	defer server.Close()

	testenv.Must(t, n.SetPolicy(n.client, testbed.Policy{DNS: &testbed.DNSRule{}}))
	n.answered(n.client.Namespace, n.clusterIPs()...)
	n.dropped(n.client.Namespace, web...)
	for _, is4 := range n.families() {
		_, err := testbed.Query(t.Context(), n.client.Namespace, "udp", n.DNS.Addr(true), "web.test", types[is4])
		testenv.Must(t, err)
	}
	n.answered(n.client.Namespace, web...)
}

func TestDataplaneRestart(t *testing.T) {
	testenv.CheckLeaks(t)
	n := newModelNode(t, testbed.DataplaneConfig{Translation: testbed.InTC})
	testenv.Must(t, n.SetPolicy(n.client, testbed.Policy{DNS: &testbed.DNSRule{Allow: "echo"}}))
	testenv.Must(t, n.remote.Unplug())
	testenv.Must(t, testenv.AddPod(t, n.Testbed, "deleted").Unplug())
	victim := testenv.AddPod(t, n.Testbed, "victim")
	n.dropFirst(victim)

	var queries sync.WaitGroup
	done := make(chan struct{})
	defer queries.Wait()
	defer close(done)
	queries.Go(func() {
		for {
			if _, err := queryA(t, n.client.Namespace, "udp", n.DNS.Addr(true), echo, longTimeout); err != nil {
				t.Error(err)
			}
			select {
			case <-done:
				return
			case <-time.After(time.Millisecond):
			}
		}
	})
	testenv.Must(t, n.Restart(false))
	n.dropped(victim.Namespace, n.DNS.Addr(true))
	testenv.Must(t, n.Restart(true))
	n.answered(victim.Namespace, n.DNS.Addr(true))
	if m, err := queryA(t, n.client.Namespace, "udp", n.DNS.Addr(true), "forbidden", longTimeout); err != nil || m.Rcode != dns.RcodeRefused || m.RecursionAvailable {
		t.Errorf("want the proxy's refusal, got %v, %v", m, err)
	}
}

// dropFirst attaches a program that drops a pod's packets, ahead of the dataplane's.
func (n *modelNode) dropFirst(p *testbed.Pod) {
	t := n.t
	t.Helper()
	drop, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: asm.Instructions{
		asm.Mov.Imm(asm.R0, int32(netlink.TC_ACT_SHOT)), asm.Return(),
	}})
	testenv.Must(t, err)
	defer drop.Close()
	testenv.Must(t, n.Node.Do(func() error {
		veth, err := net.InterfaceByName(p.HostLink())
		if err != nil {
			return err
		}
		l, err := link.AttachTCX(link.TCXOptions{
			Program:   drop,
			Interface: veth.Index,
			Attach:    ebpf.AttachTCXIngress,
			Anchor:    link.Head(),
		})
		if errors.Is(err, ebpf.ErrNotSupported) {
			return netlink.FilterAdd(&netlink.BpfFilter{
				Fd:           drop.FD(),
				DirectAction: true,
				FilterAttrs: netlink.FilterAttrs{
					LinkIndex: veth.Index,
					Parent:    netlink.HANDLE_MIN_INGRESS,
					Protocol:  unix.ETH_P_ALL,
					Priority:  1,
					Handle:    100,
				},
			})
		}
		if err == nil {
			t.Cleanup(func() { l.Close() })
		}
		return err
	}))
}

func TestDataplaneSockets(t *testing.T) {
	testenv.CheckLeaks(t)
	cgroupOf := func(pid int) string {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
		testenv.Must(t, err)
		return regexp.MustCompile(`(?m)^0::.*`).FindString(string(text))
	}
	original := cgroupOf(os.Getpid())
	plain := testenv.New(t)
	testenv.AddDNS(t, plain, "dns")
	l := testenv.New(t)
	child, _ := mustStartRole(t, l.Node.Namespace, "wait", nil)
	testenv.StartDataplane(t, l, testbed.DataplaneConfig{Interface: "model.host", Translation: testbed.AtSocket})
	if own, its := cgroupOf(os.Getpid()), cgroupOf(child.Pid()); own == original || its != own {
		t.Errorf("the test has moved from %q to %q, and an older child is in %q", original, own, its)
	}

	client := testenv.AddPod(t, l, "client")
	if _, err := queryA(t, client.Namespace, "udp", l.DNS.Addr(true), echo, longTimeout); !errors.Is(err, syscall.EPERM) {
		t.Errorf("without endpoints: %v, want EPERM", err)
	}
	mustQuery(t, plain.Node.Namespace, "udp", plain.DNS.Addr(true), echo)
	if flows, err := plain.Node.Flows(); err != nil || len(flows) != 1 {
		t.Errorf("kube-proxy in another testbed: %v, %v", flows, err)
	}

	testenv.AddDNS(t, l, "dns")
	eachFamily(t, l, func(t *testing.T, is4 bool) {
		conn, err := client.Dial(t.Context(), "udp", l.DNS.Addr(is4).String())
		testenv.Must(t, err)
		defer conn.Close()
		if peer := addrPort(conn.RemoteAddr()); peer != l.DNS.Addr(is4) {
			t.Errorf("getpeername returned %v", peer)
		}
		// A dual-stack socket that is not connected.
		socket, err := client.ListenPacket(t.Context(), "udp", "0.0.0.0:0")
		testenv.Must(t, err)
		defer socket.Close()
		query, _ := new(dns.Msg).SetQuestion(echo+".", dns.TypeA).Pack()
		_, err = socket.WriteTo(query, conn.RemoteAddr())
		testenv.Must(t, errors.Join(err, socket.SetDeadline(time.Now().Add(longTimeout))))
		if _, from, err := socket.ReadFrom(make([]byte, dns.MinMsgSize)); err != nil || from.String() != conn.RemoteAddr().String() {
			t.Errorf("recvmsg returned %v, %v", from, err)
		}
	})

	testenv.Must(t, l.Close())
	if now := cgroupOf(os.Getpid()); now != original {
		t.Errorf("the test has stayed in %q", now)
	}
}

// A cgroup that the test creates gets the socket programs, whether it is older or newer than they
// are.
func TestRegisterCgroup(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	parent, err := testbed.CurrentCgroup()
	if err != nil {
		hostenv.Missing(t, err)
	}
	register := func() *os.File {
		dir, err := os.MkdirTemp(parent, "dnsguard-test-") //nolint:usetesting // creates a cgroup
		testenv.Must(t, err)
		t.Cleanup(func() { testenv.Must(t, os.Remove(dir)) })
		unregister, err := testbed.RegisterCgroup(dir)
		t.Cleanup(func() { testenv.Must(t, unregister()) })
		testenv.Must(t, err)
		f, err := os.Open(dir)
		testenv.Must(t, err)
		t.Cleanup(func() { f.Close() })
		return f
	}
	older := register()
	testenv.StartDataplane(t, l, testbed.DataplaneConfig{Interface: "model.host"})
	groups := []*os.File{older, register()}
	expect := func(want int) {
		t.Helper()
		for _, g := range groups {
			got, err := link.QueryPrograms(link.QueryOptions{Target: int(g.Fd()), Attach: ebpf.AttachCGroupInet4Connect})
			if err != nil || len(got.Programs) != want {
				t.Errorf("%s: %+v, %v, want %d programs", g.Name(), got, err, want)
			}
		}
	}
	expect(1)
	testenv.Must(t, l.Close())
	expect(0)
}

// TestObjects checks that the committed objects are what their sources compile to.
func TestObjects(t *testing.T) {
	testenv.Long(t)
	run := func(name string, args ...string) string {
		out, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput()
		if err != nil {
			testenv.Must(t, fmt.Errorf("%s: %w\n%s", name, err, out))
		}
		return string(out)
	}
	read := func(file string) []byte {
		data, err := os.ReadFile(file)
		testenv.Must(t, err)
		return data
	}
	if version, _, _ := strings.Cut(run("clang-14", "--version"), "\n"); !strings.HasPrefix(version, "Debian clang version 14.0.6") {
		hostenv.Missing(t, fmt.Errorf("clang-14 from Debian 12 (found %s); see CONTRIBUTING.md", version))
	}
	flags := strings.Fields(string(regexp.MustCompile(`-cflags "(.*)"`).FindSubmatch(read("generate.go"))[1]))
	for _, name := range []string{"socket", "tc"} {
		object := filepath.Join(t.TempDir(), name)
		run("clang-14", append(flags, "-target", "bpfel", "-c", "bpf/"+name+".c", "-o", object, "-fno-ident", "-fdebug-compilation-dir", ".", "-g")...)
		run("llvm-strip-14", "-g", object)
		if !bytes.Equal(read(object), read(name+"_bpfel.o")) {
			t.Errorf("%s_bpfel.o is out of date: run go generate ./e2e/testbed", name)
		}
	}
}
