//go:build linux

package datapath

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// tc returns a veth's ingress or clsact qdisc, followed by its ingress filters in order.
func (p *pod) tc() (names []string) {
	qdiscs, _ := netlink.QdiscList(device(p.ifindex))
	for _, q := range qdiscs {
		if q.Attrs().Parent == netlink.HANDLE_CLSACT {
			names = append(names, q.Type())
		}
	}
	filters, _ := netlink.FilterList(device(p.ifindex), netlink.HANDLE_MIN_INGRESS)
	for _, f := range filters {
		names = append(names, f.(*netlink.BpfFilter).Name)
	}
	return names
}

func (p *pod) awaitTC(want ...string) {
	p.t.Helper()
	eventually(p.t, fmt.Sprintf("the veth has %q", want), func() bool { return slices.Equal(p.tc(), want) })
}

func (p *pod) addIngressQdisc() error {
	return netlink.QdiscAdd(&netlink.Ingress{QdiscAttrs: *clsact(p.ifindex).Attrs()})
}

// The veth is replaced between two reconciliations, by one with the same name, MAC and index.
func TestReusedIfindex(t *testing.T) {
	onNode(t, []layout{routed, withoutTCX}, func(t *testing.T, n *node) {
		d := n.newDatapath(Config{})
		defer d.Close()
		d.links.grace = 0
		must(t, d.Update(Settings{Servers: serviceIPs}))
		var removed []int
		reconcile := func() {
			must(t, d.links.reconcile(d.settings, nil, func(i int) { removed = append(removed, i) }))
		}
		reconcile()
		must(t, d.SetLease(n.client.key(ipv4), time.Hour), d.SetLease(n.dns.key(ipv4), time.Hour), netlink.LinkDel(device(n.client.ifindex)))
		for port, p := range []*pod{n.client, n.dns} { // a reply to the first would admit the successor
			must(t, d.probes.put(programProbeKey{Port: uint32(port)}, programProbe{Client: p.key(ipv4).kernel()}))
		}
		successor := n.addPod(n.client.host)
		reconcile()

		if want := []int{n.client.ifindex}; !slices.Equal(removed, want) {
			t.Errorf("removed veths %v, want %v", removed, want)
		}
		leases, err := readMap[programClient, programLease](d.objects.Leases)
		if _, ok := leases[n.dns.key(ipv4).kernel()]; err != nil || !ok || len(leases) != 1 {
			t.Errorf("leases %v, %v; want only the other pod's", leases, err)
		}
		probes, err := readMap[programProbeKey, programProbe](d.objects.Probes)
		if _, ok := probes[programProbeKey{Port: 1}]; err != nil || !ok || len(probes) != 1 {
			t.Errorf("probes %v, %v; want only the other pod's", probes, err)
		}
		successor.awaitDNS()
		if d.Counters()[successor.key(ipv4)].Bypassed == 0 {
			t.Error("the programs do not see the new veth's queries")
		}
	})
}

func TestPodsComeAndGo(t *testing.T) {
	onNode(t, []layout{bridged}, func(t *testing.T, n *node) {
		n.start()
		p := n.addPod(4)
		n.awaitState(p, LinkAttached)
		must(t, netlink.LinkDel(device(p.ifindex)))
		if got := receive(t, n.removed); got != p.ifindex {
			t.Errorf("LinkRemoved(%d), want %d", got, p.ifindex)
		}
		if n.update(Settings{}); len(n.Links()) > 0 {
			t.Errorf("attached without servers: %v", n.Links())
		}
	})
}

// Callers never wait for the reconciler, reconciliations are rate-limited, and an idle node is not
// reconciled.
func TestFullNode(t *testing.T) {
	onNode(t, []layout{routed}, func(t *testing.T, n *node) {
		const pods = 250
		n.removed = make(chan int)
		for i := range pods - 1 {
			addVeth(t, n.client.Namespace, 1000+i, fmt.Sprint("peer", i))
		}
		n.start()

		// From here on the reconciler is blocked in LinkRemoved.
		must(t, netlink.LinkDel(device(1000)))
		eventually(t, "the removal is noticed", n.removing.Load)
		settings := Settings{Servers: serviceIPs, BypassAll: true}
		must(t, n.Update(settings), n.Warning())
		n.client.query(ipv4)(fromDNSPod)
		if got := len(n.Links()); got != pods+1 || n.Synced() {
			t.Errorf("%d links, synced %v; want the previous snapshot", got, n.Synced())
		}
		receive(t, n.removed)
		go func() { // a veth that is deleted during a reconciliation is reported again by the next
			for range n.removed {
			}
		}()

		// A slow host only makes this take longer.
		start := time.Now()
		for _, outage := range []bool{true, false} {
			settings.Outage = outage
			must(t, n.Update(settings))
			eventually(t, "the settings are applied", n.Synced)
		}
		if took, want := time.Since(start), pods*pausePerVeth; took < want {
			t.Errorf("two reconciliations within %v, want at least %v between them", took, want)
		}

		eventually(t, "3 s pass without a reconciliation", func() bool {
			status, before := n.links.status.Load(), cpuTime(t)
			must(t, n.Update(settings))
			time.Sleep(3 * time.Second)
			t.Logf("%v of CPU in 3 s", cpuTime(t)-before)
			return n.links.status.Load() == status
		})
		if attached := slices.DeleteFunc(n.Links(), func(l Link) bool { return l.State != LinkAttached }); len(attached) != pods {
			t.Errorf("%d veths attached, want %d", len(attached), pods)
		}
	})
}

func cpuTime(t *testing.T) time.Duration {
	var ts unix.Timespec
	must(t, unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &ts))
	return time.Duration(ts.Nano())
}

func TestLeftoverFilters(t *testing.T) {
	onNode(t, []layout{withoutTCX}, func(t *testing.T, n *node) {
		killed := n.newDatapath(Config{})
		must(t, killed.Update(Settings{Servers: serviceIPs}))
		leave := func() {
			must(t, killed.links.attachPrograms(&veth{Link: Link{Index: n.client.ifindex}}))
			n.client.awaitTC("clsact", filterName)
			n.client.query(ipv4)(fromDNSPod)
		}
		leave()
		must(t, Cleanup())
		n.client.awaitTC()

		leave()
		n.start()
		n.awaitState(n.client, LinkAttached)
		n.client.awaitTC("clsact", filterName)
		must(t, n.Close())
		n.client.awaitTC()
		n.dns.awaitTC()
	})
}

func TestOtherAgentsFilters(t *testing.T) {
	onNode(t, []layout{withoutTCX}, func(t *testing.T, n *node) {
		n.start()
		must(t, netlink.QdiscDel(clsact(n.client.ifindex)))
		n.client.awaitTC("clsact", filterName)

		n.client.attachFirst(acceptAll(t), tcIngress, true)
		n.client.awaitTC("clsact", filterName, "other")
		must(t, n.Close())
		n.client.awaitTC("clsact", "other")
	})
}

// A bandwidth limit needs an ingress qdisc, which cannot coexist with clsact.
func TestBandwidthLimits(t *testing.T) {
	onNode(t, []layout{withoutTCX}, func(t *testing.T, n *node) {
		must(t, n.dns.addIngressQdisc())
		n.startWith(time.Hour)
		n.awaitState(n.dns, LinkFailed)

		created := n.addPod(4)
		n.awaitState(created, LinkWaiting)
		must(t, created.addIngressQdisc())

		n.awaitState(n.client, LinkAttached)
		n.update(Settings{Servers: serviceIPs, BandwidthLimited: []netip.Addr{ipv4.host(n.client.host)}})
		n.awaitState(n.client, LinkBandwidthLimited)
		must(t, n.client.addIngressQdisc(), n.Close())
		for _, p := range []*pod{n.dns, created, n.client} {
			p.awaitTC("ingress")
		}
	})
}

// Without tcx, the wait for the CNI plugins ends when a Pod object has the address.
func TestAttachWhenReported(t *testing.T) {
	onNode(t, []layout{withoutTCX}, func(t *testing.T, n *node) {
		const routedPod, behindGateway, recreated, limited = 4, 5, 6, 7
		n.startWith(time.Hour)
		n.update(Settings{Servers: serviceIPs, Pods: addrSet(ipv4.host(recreated))})
		want := map[*pod]LinkState{
			n.addPod(routedPod):     LinkAttached,
			n.addPod(behindGateway): LinkAttached,
			n.addPod(recreated):     LinkWaiting, // its Pod object describes the previous sandbox
			n.addPod(limited):       LinkBandwidthLimited,
		}
		must(t, netlink.RouteReplace(&netlink.Route{Dst: hostNet(ipv4.host(behindGateway)), Gw: ipv4.host(n.dns.host).AsSlice()}))
		reported := addrSet()
		for p := range want {
			n.awaitState(p, LinkWaiting)
			reported[ipv4.host(p.host)] = true
		}
		n.update(Settings{Servers: serviceIPs, Pods: reported, BandwidthLimited: []netip.Addr{ipv4.host(limited)}})
		for p, state := range want {
			if n.awaitState(p, state); state != LinkAttached {
				must(t, p.addIngressQdisc())
			}
		}
	})
}

func TestTopology(t *testing.T) {
	iface := func(kind string, index, master, netns int) netlink.Link {
		return &netlink.GenericLink{LinkType: kind, LinkAttrs: netlink.LinkAttrs{Index: index, MasterIndex: master, NetNsID: netns, Flags: net.FlagUp}}
	}
	got := newTopology([]netlink.Link{
		iface("veth", 2, 0, 0),  // the uplink
		iface("veth", 3, 0, -1), // both ends on the node
		iface("veth", 4, 0, 1),
		iface("bridge", 5, 0, -1), iface("veth", 6, 5, 2),
		iface("openvswitch", 7, 0, -1), iface("openvswitch", 8, 0, -1), iface("veth", 9, 8, 3),
		iface("bridge", 10, 0, -1), // without pods
		iface("netkit", 11, 0, 4),
		iface("wireguard", 12, 0, -1), iface("tuntap", 13, 0, -1),
		&netlink.Vxlan{LinkAttrs: netlink.LinkAttrs{Index: 14, Flags: net.FlagUp, EncapType: "ether"}},
		&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 15, Flags: net.FlagUp | net.FlagLoopback}},
		&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 16}}, // down
	}, 2)
	want := &topology{
		pods:     map[int]podVeth{4: {netns: 1}, 6: {master: 5, netns: 2}, 9: {master: 8, netns: 3}, 11: {netns: 4, netkit: true}},
		entries:  map[int]entryInterface{2: {}, 12: {}, 14: {ethernet: true}},
		macs:     map[programMac]uint8{},
		ovsPorts: map[uint32]uint8{9: 1},
	}
	if diff := cmp.Diff(want, got, cmp.AllowUnexported(topology{}, podVeth{}, entryInterface{})); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestNetkitIsNotIntercepted(t *testing.T) {
	testenv.Require(t)
	addNetkit := func(peer *testbed.Namespace) error {
		var file *os.File
		must(t, peer.Do(func() (err error) { file, err = os.Open("/proc/thread-self/ns/net"); return err }))
		defer file.Close()
		netkit := &netlink.Netkit{LinkAttrs: netlink.NewLinkAttrs()}
		netkit.Name, netkit.Index = "lxc0", 200
		netkit.SetPeerAttrs(&netlink.LinkAttrs{Name: "eth0", Namespace: netlink.NsFd(file.Fd())})
		return netlink.LinkAdd(netkit)
	}
	trial := testenv.NewNamespace(t, "peer")
	if err := testenv.NewNamespace(t, "trial").Do(func() error { return addNetkit(trial) }); errors.Is(err, unix.EOPNOTSUPP) {
		t.Skipf("this kernel has no netkit; scripts/kernels.sh runs the test on others: %v", err)
	}
	onNode(t, []layout{routed}, func(t *testing.T, n *node) {
		must(t, addNetkit(testenv.NewNamespace(t, "pod")))
		n.start()
		n.awaitState(&pod{ifindex: 200}, LinkNetkit)
		n.expectAttached(4) // two for each veth
		if !slices.ContainsFunc(n.Links(), func(l Link) bool { return strings.Contains(fmt.Sprint(l.Err), "lxc0 is a netkit device") }) {
			t.Errorf("no link has the reason: %v", n.Links())
		}
	})
}

// A network plugin's tcx program may end the chain. Behind it, the egress program would not see
// injected frames, and every reinjected query would be lost.
func TestOtherAgentsEgressProgram(t *testing.T) {
	onNode(t, []layout{routed}, func(t *testing.T, n *node) {
		other, err := link.AttachTCX(link.TCXOptions{Program: acceptAll(t), Interface: n.client.ifindex, Attach: ebpf.AttachTCXEgress})
		if errors.Is(err, ebpf.ErrNotSupported) {
			return // TestOtherAgentsFilters covers these kernels
		}
		must(t, err)
		defer other.Close()
		n.start()
		for _, f := range families {
			wait := n.client.query(f)
			n.Reinject(receive(t, n.delivered), ReasonDenied)
			wait(fromDNSPod)
			must(t, n.Probe(n.client.origin(f), pack(t, newQuery())))
			receive(t, n.probed)
		}
	})
}

// acceptAll returns a program that ends the chain with TC_ACT_OK.
func acceptAll(t *testing.T) *ebpf.Program {
	p, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 0), asm.Return()}})
	must(t, err)
	t.Cleanup(func() { _ = p.Close() })
	return p
}

// attachFirst attaches a program in front of those on the pod's veth. As a clsact filter, it has
// the name "other".
func (p *pod) attachFirst(program *ebpf.Program, dir direction, clsact bool) {
	if !clsact {
		other, err := new(links).attachProgram(program, p.ifindex, dir)
		must(p.t, err)
		p.t.Cleanup(func() { _ = other.Close() })
		return
	}
	attrs := netlink.FilterAttrs{LinkIndex: p.ifindex, Parent: netlink.HANDLE_MIN_EGRESS, Handle: 1, Protocol: unix.ETH_P_ALL, Priority: 1}
	if dir == tcIngress {
		attrs.Parent = netlink.HANDLE_MIN_INGRESS
	}
	must(p.t, netlink.FilterAdd(&netlink.BpfFilter{FilterAttrs: attrs, Fd: program.FD(), Name: "other", DirectAction: true}))
}
