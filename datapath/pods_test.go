//go:build linux

package datapath

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

func parseAddrs(list string) (addrs []netip.Addr) {
	for s := range strings.FieldsSeq(list) {
		addrs = append(addrs, netip.MustParseAddr(s))
	}
	return addrs
}

func addrSet(addrs ...netip.Addr) map[netip.Addr]bool {
	set := map[netip.Addr]bool{}
	for _, addr := range addrs {
		set[addr] = true
	}
	return set
}

func TestPodIdentity(t *testing.T) {
	const a, a6, b, c = "10.0.0.1", "fd00::1", "10.0.0.2", "10.0.0.3"
	type query struct {
		veth         int
		source, want string
	}
	type step struct { // a reconciliation, and the queries that follow it
		configured map[int]string
		routes     map[string]int
		reported   string
		queries    []query
	}
	for name, steps := range map[string][]step{
		"dual stack": {{configured: map[int]string{1: a + " " + a6}, queries: []query{{1, a6, a6}, {1, a, a6}}}},
		"spoofing":   {{configured: map[int]string{1: a, 2: b}, queries: []query{{1, b, a}, {1, c, a}, {2, b, b}}}},
		"a new pod keeps its identity": {
			{configured: map[int]string{1: ""}, queries: []query{{1, a6, a6}, {1, a, a6}}},
			{configured: map[int]string{1: ""}, queries: []query{{1, a, a6}}},
			{configured: map[int]string{1: a + " " + a6}, reported: a + " " + a6, queries: []query{{1, a, a6}}},
		},
		"a new pod spoofs": {
			{configured: map[int]string{1: "", 2: b}, queries: []query{{1, b, "::%1"}, {1, c, "::%1"}}},
			{configured: map[int]string{1: a, 2: b}, queries: []query{{1, b, a}}},
		},
		"spoofing a future pod": {
			{configured: map[int]string{1: ""}, queries: []query{{1, b, b}}},
			{configured: map[int]string{1: "", 2: b}, queries: []query{{1, b, "::%1"}, {2, b, b}}},
		},
		"a virtual IP":                 {{configured: map[int]string{1: c + " " + a}, reported: a, queries: []query{{1, c, a}}}},
		"adding a neighbour's address": {{configured: map[int]string{1: b + " " + a, 2: b}, reported: a + " " + b, queries: []query{{1, b, a}, {2, b, b}}}},
		"changing to a neighbour's address": {
			{configured: map[int]string{1: a, 2: b}, reported: a + " " + b},
			{configured: map[int]string{1: b, 2: b}, reported: a + " " + b, queries: []query{{1, b, a}, {2, b, b}}},
		},
		"routes take precedence": {{configured: map[int]string{1: b, 2: ""}, routes: map[string]int{a: 1, b: 2}, reported: a + " " + b, queries: []query{{1, b, a}, {2, c, b}}}},
		"a reused address": {
			{configured: map[int]string{1: a}, reported: a, queries: []query{{1, a, a}}},
			{configured: map[int]string{2: a}, reported: a, queries: []query{{1, a, "::%1"}, {2, a, a}}},
		},
		"a leaked sandbox": {
			{configured: map[int]string{1: a}},
			{configured: map[int]string{1: a, 2: a}, routes: map[string]int{a: 2}, reported: a, queries: []query{{2, a, a}}},
		},
		"an unknown veth": {{queries: []query{{1, a, a}, {1, b, b}}}},
	} {
		t.Run(name, func(t *testing.T) {
			var table podTable
			all := map[int]*veth{1: {}, 2: {}}
			for i, s := range steps {
				veths := map[int]*veth{}
				for ifindex := range s.configured {
					veths[ifindex] = all[ifindex]
				}
				assignAddrs(veths, addrSet(parseAddrs(s.reported)...),
					func(addr netip.Addr) int { return s.routes[addr.String()] },
					func(ifindex int) []netip.Addr { return parseAddrs(s.configured[ifindex]) })
				table.update(veths)
				for _, q := range s.queries {
					if got := table.identify(q.veth, netip.MustParseAddr(q.source)).String(); got != q.want {
						t.Errorf("step %d: %s on veth %d is pod %s, want %s", i, q.source, q.veth, got, q.want)
					}
				}
			}
		})
	}
}

// TestPodAddresses checks what is read from the kernel.
func TestPodAddresses(t *testing.T) {
	onNode(t, []layout{routed, bridged}, func(t *testing.T, n *node) {
		// gVisor removes a pod's addresses from the kernel, which leaves the node's routes.
		reported := addrSet(ipv4.host(n.dns.host), ipv6.host(n.dns.host))
		for addr := range reported {
			must(t, n.dns.Do(func() error { return netlink.AddrDel(n.dns.eth0, &netlink.Addr{IPNet: hostNet(addr)}) }))
		}
		elsewhere := ipv4.host(9)
		must(t, n.client.Do(func() error { return netlink.AddrAdd(device(loopback), &netlink.Addr{IPNet: hostNet(elsewhere)}) }))
		n.start()
		n.update(Settings{Servers: serviceIPs, Pods: reported})
		for _, p := range []*pod{n.dns, n.client, n.addPod(4)} {
			for _, f := range families {
				eventually(t, "the address is located behind its veth", func() bool { return n.links.pods.owner(f.host(p.host)) == p.ifindex })
			}
		}
		if n.IsPod(elsewhere) {
			t.Error("an address on a pod's loopback interface counts as its own")
		}
	})
}

func TestDirectRoute(t *testing.T) {
	onNode(t, []layout{routed}, func(t *testing.T, n *node) {
		for _, f := range families {
			pod, own, remote, dropped := f.host(n.client.host), f.host(1), f.host(8), f.host(9)
			must(t, netlink.RouteAdd(&netlink.Route{LinkIndex: n.client.ifindex, Dst: hostNet(remote), Gw: pod.AsSlice()}),
				netlink.RouteAdd(&netlink.Route{Dst: hostNet(dropped), Type: unix.RTN_BLACKHOLE}))
			for addr, want := range map[netip.Addr]int{pod: n.client.ifindex, own: 0, remote: 0, dropped: 0} {
				if got := directRoute(new(netlink.Handle), addr); got != want {
					t.Errorf("directRoute(%v) = %d, want %d", addr, got, want)
				}
			}
		}
	})
}

func TestPrimaryPorts(t *testing.T) {
	pod, secondary := parseAddrs("10.0.0.1"), parseAddrs("192.0.2.1")
	l := links{reported: addrSet(pod...), veths: map[int]*veth{1: {addrs: pod}, 2: {addrs: secondary}, 3: {}}}
	if got := l.primaryPorts(map[uint32]uint8{1: 1, 2: 1, 3: 1, 4: 1}); len(got) != 1 || got[1] == 0 {
		t.Errorf("got %v, want only port 1", got)
	}
}
