//go:build linux

package datapath

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// timeout bounds every wait for something that must happen. It allows for emulated kernels.
const timeout = time.Minute

// family holds the test addresses of one IP family.
type family struct {
	name    string
	service netip.Addr
	pods    netip.Prefix
}

var (
	ipv4 = family{
		name:    "IPv4",
		service: netip.MustParseAddr("10.96.0.10"),
		pods:    netip.MustParsePrefix("10.244.0.0/24"),
	}
	ipv6 = family{
		name:    "IPv6",
		service: netip.MustParseAddr("fd00:96::a"),
		pods:    netip.MustParsePrefix("fd00:244::/64"),
	}
	families   = []family{ipv4, ipv6}
	serviceIPs = []netip.Addr{ipv4.service, ipv6.service}
)

// host returns an address in the pod network. The node is host 1.
func (f family) host(n int) netip.Addr {
	addr := f.pods.Addr()
	for range n {
		addr = addr.Next()
	}
	return addr
}

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(timeout); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func receive[T any](t testing.TB, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(timeout):
		t.Fatalf("timed out waiting for a %T", v)
	}
	return v
}

// layout selects how a test node connects its pods and attaches the programs.
type layout string

const (
	routed     layout = "routed"  // as Calico does
	bridged    layout = "bridged" // as flannel does
	withoutTCX layout = "clsact"  // routed, as on a kernel without tcx

	bridgedWithoutTCX layout = "bridged-clsact"
)

func (l layout) hasBridge() bool    { return l == bridged || l == bridgedWithoutTCX }
func (l layout) forcesClsact() bool { return l == withoutTCX || l == bridgedWithoutTCX }

// node is a Datapath with real veths, a DNS pod behind DNAT, and the test as its Handler.
type node struct {
	*Datapath
	t           *testing.T
	layout      layout
	ns          *testbed.Namespace
	bridge      netlink.Link
	service     *testbed.Service
	dns, client *pod

	delivered chan *Packet
	probed    chan Key
	indirect  chan Key
	removed   chan int
	removing  atomic.Bool // LinkRemoved has been called
	blocked   atomic.Bool // HandlePacket does not return
}

func (n *node) HandlePacket(p *Packet) {
	n.delivered <- p
	for n.blocked.Load() {
		time.Sleep(time.Millisecond)
	}
}
func (n *node) ProbeReply(k Key, _ []byte) { n.probed <- k }
func (n *node) IndirectReply(k Key)        { n.indirect <- k }
func (n *node) AnswerUsed([]byte, uint16)  {}

func (n *node) LinkRemoved(ifindex int) {
	n.removing.Store(true)
	n.removed <- ifindex
}

// childEnv holds the name of the test that a child process runs.
const childEnv = "DATAPATH_TEST_CHILD"

// onNode runs test once for each layout. A Datapath serves the network namespace of its process,
// so each run is a child process with a new one.
func onNode(t *testing.T, layouts []layout, test func(t *testing.T, n *node)) {
	t.Helper()
	t.Parallel()
	for _, l := range layouts {
		t.Run(string(l), func(t *testing.T) {
			if os.Getenv(childEnv) == t.Name() {
				test(t, newNode(t, l))
				return
			}
			testenv.Require(t)
			runInChild(t)
		})
	}
}

// runInChild runs t in a child process with a new network namespace, and repeats its log.
func runInChild(t *testing.T) {
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.v", "-test.timeout=5m", "-test.run="+pattern)
	cmd.Env = append(os.Environ(), childEnv+"="+t.Name())
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET}
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, line := range regexp.MustCompile(`\w+_test\.go:.*`).FindAll(out, -1) {
		t.Log(string(line))
	}
}

func newNode(t *testing.T, l layout) *node {
	ns, err := testbed.NamespaceOf("node", os.Getpid())
	must(t, err)
	n := &node{
		t:         t,
		layout:    l,
		ns:        ns,
		delivered: make(chan *Packet, 100),
		probed:    make(chan Key, 100),
		indirect:  make(chan Key, 100),
		removed:   make(chan int, 1000),
	}
	must(t,
		netlink.LinkSetUp(device(loopback)),
		ns.Sysctl("net.ipv4.ip_forward", "1"),
		ns.Sysctl("net.ipv6.conf.all.forwarding", "1"),
		ns.Sysctl("net.ipv6.conf.default.accept_dad", "0"),
		ns.Sysctl("net.ipv4.conf.all.rp_filter", "0"),
		ns.Sysctl("net.ipv4.conf.default.rp_filter", "0"),
	)

	n.dns = n.addPod(2) // always routed: DNAT between bridged pods would need br_netfilter
	if l.hasBridge() {
		n.bridge = &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{
			Name:         "cni0",
			Flags:        net.FlagUp,
			HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 1},
		}}
		must(t, netlink.LinkAdd(n.bridge))
	}
	n.client = n.addPod(3)

	n.dns.serveDNS(n.dns.endpoints()...)
	n.service, err = testbed.NewProxy(ns).AddService("kube-dns", port53(ipv4.service), port53(ipv6.service))
	must(t, err)
	must(t, n.service.SetEndpoints(n.dns.endpoints()...))
	n.client.awaitDNS()
	return n
}

func port53(a netip.Addr) netip.AddrPort { return netip.AddrPortFrom(a, dnsPort) }

// newDatapath returns a Datapath that attaches its programs as the layout requires.
func (n *node) newDatapath(cfg Config) *Datapath {
	d, err := New(cfg)
	must(n.t, err)
	if n.layout.forcesClsact() {
		d.links.clsact = true
	}
	return d
}

// start starts a Datapath that does not fail open merely because the machine is busy.
func (n *node) start() { n.startWith(0) }

func (n *node) startWith(grace time.Duration) {
	d := n.newDatapath(Config{HeartbeatTimeout: time.Hour})
	d.links.grace = grace
	n.Datapath = d
	served := make(chan error, 1)
	go func() { served <- d.Serve(n) }()
	n.t.Cleanup(func() {
		n.blocked.Store(false)
		must(n.t, d.Close(), receive(n.t, served))
	})
	n.update(Settings{Servers: serviceIPs})
	d.Beat()
}

// attachOnly attaches a Datapath without serving it, so that its filters never move back in front
// of another agent's. Use [node.hold] to get its packets.
func (n *node) attachOnly() {
	d := n.newDatapath(Config{HeartbeatTimeout: time.Hour})
	n.t.Cleanup(func() { must(n.t, d.Close()) })
	must(n.t, d.Update(Settings{Servers: serviceIPs}), d.links.reconcile(d.settings, nil, func(int) {}))
	d.Beat()
	n.Datapath = d
}

// hold waits for the next intercepted packet after [node.attachOnly].
func (n *node) hold() *Packet {
	var r record
	eventually(n.t, "a packet is intercepted", func() (ok bool) {
		r, ok = n.nextRecord()
		return ok
	})
	return r.packet()
}

func (n *node) update(s Settings) {
	must(n.t, n.Update(s))
	eventually(n.t, "the settings are applied", n.Synced)
}

func (n *node) awaitState(p *pod, want LinkState) {
	n.t.Helper()
	eventually(n.t, fmt.Sprintf("veth %d has state %d", p.ifindex, want), func() bool {
		return slices.ContainsFunc(n.Links(), func(l Link) bool { return l.Index == p.ifindex && l.State == want })
	})
}

type pod struct {
	*testbed.Namespace
	t             *testing.T
	host, ifindex int
	eth0          netlink.Link
	nodeMAC       [6]byte
}

func hostNet(a netip.Addr) *net.IPNet {
	return &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}
}

// connect gives an interface an address and a route to a neighbour.
func connect(iface netlink.Link, local, neighbour netip.Addr) error {
	route := &netlink.Route{LinkIndex: iface.Attrs().Index, Dst: hostNet(neighbour), Scope: netlink.SCOPE_LINK}
	return errors.Join(
		netlink.LinkSetUp(iface),
		netlink.AddrReplace(iface, &netlink.Addr{IPNet: hostNet(local), Flags: unix.IFA_F_NODAD}),
		netlink.RouteReplace(route),
	)
}

// addVeth adds a veth with the given index, whose peer is in ns.
func addVeth(t *testing.T, ns *testbed.Namespace, ifindex int, peer string) netlink.Link {
	var file *os.File
	must(t, ns.Do(func() (err error) {
		file, err = os.Open("/proc/thread-self/ns/net")
		return err
	}))
	defer file.Close()
	veth := netlink.NewVeth(netlink.NewLinkAttrs())
	veth.Name = fmt.Sprint("veth", ifindex)
	veth.Index = ifindex
	veth.HardwareAddr = net.HardwareAddr{2, 0, 0, 1, byte(ifindex >> 8), byte(ifindex)}
	veth.PeerName = peer
	veth.PeerNamespace = netlink.NsFd(file.Fd())
	must(t, netlink.LinkAdd(veth))
	return veth
}

func (n *node) addPod(host int) *pod {
	ns, err := testbed.NewNamespace(fmt.Sprint("pod", host))
	must(n.t, err)
	n.t.Cleanup(func() { _ = ns.Close() })
	p := &pod{Namespace: ns, t: n.t, host: host, ifindex: 100 + host}
	gateway := addVeth(n.t, ns, p.ifindex, "eth0")
	if n.bridge != nil {
		must(n.t, netlink.LinkSetMaster(gateway, n.bridge), netlink.LinkSetUp(gateway))
		gateway = n.bridge
	}
	p.nodeMAC = [6]byte(gateway.Attrs().HardwareAddr)
	must(n.t, p.Do(func() (err error) {
		p.eth0, err = netlink.LinkByName("eth0")
		return err
	}))
	for _, f := range families {
		must(n.t, connect(gateway, f.host(1), f.host(host)), p.Do(func() error {
			return errors.Join(connect(p.eth0, f.host(host), f.host(1)),
				netlink.RouteAdd(&netlink.Route{LinkIndex: p.eth0.Attrs().Index, Gw: f.host(1).AsSlice()}))
		}))
		must(n.t, n.ns.AwaitAddresses(f.host(1)), p.AwaitAddresses(f.host(host)))
	}
	return p
}

func (p *pod) key(f family) Key {
	return Key{Ifindex: p.ifindex, Client: f.host(p.host), Server: f.service}
}

func (p *pod) origin(f family) Origin {
	return Origin{Key: p.key(f), ClientMAC: [6]byte(p.eth0.Attrs().HardwareAddr), NodeMAC: p.nodeMAC}
}

func (p *pod) endpoints() []netip.AddrPort {
	return []netip.AddrPort{port53(ipv4.host(p.host)), port53(ipv6.host(p.host))}
}

// serveDNS starts a server that answers NXDOMAIN for testName. The tests' own answers are NOERROR.
func (p *pod) serveDNS(addrs ...netip.AddrPort) {
	s, err := testbed.NewDNSServer(p.t.Context(), p.Namespace, []*testbed.Zone{testbed.RootZone()}, addrs...)
	must(p.t, err)
	p.t.Cleanup(func() { _ = s.Close() })
}

// awaitDNS waits until the pod's network works. Call it before start.
func (p *pod) awaitDNS() {
	for _, f := range families {
		eventually(p.t, "the pod reaches its DNS server", func() bool {
			ctx, cancel := context.WithTimeout(p.t.Context(), 200*time.Millisecond)
			defer cancel()
			_, err := testbed.Query(ctx, p.Namespace, "udp", port53(f.service), testName, dns.TypeA)
			return err == nil
		})
	}
}

// query sends a query for testName. The returned function waits for the response.
func (p *pod) query(f family) func(wantRcode int) *dns.Msg { return p.queryAt(f.service) }

func (p *pod) queryAt(server netip.Addr) func(wantRcode int) *dns.Msg {
	conn, err := p.Dial(p.t.Context(), "udp", port53(server).String())
	must(p.t, err)
	c := &dns.Conn{Conn: conn, UDPSize: dns.MaxMsgSize}
	must(p.t, c.SetDeadline(time.Now().Add(timeout)), c.WriteMsg(newQuery()))
	return func(wantRcode int) *dns.Msg {
		p.t.Helper()
		defer c.Close()
		m, err := c.ReadMsg()
		if err != nil || m.Rcode != wantRcode {
			p.t.Fatalf("%v: got %v, %v; want rcode %d", server, m, err, wantRcode)
		}
		return m
	}
}

// The rcodes that show who answered a query for testName.
const (
	fromDatapath = dns.RcodeSuccess
	fromDNSPod   = dns.RcodeNameError
)
