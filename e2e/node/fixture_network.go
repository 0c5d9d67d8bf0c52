//go:build linux

package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// nft runs nft in a namespace, with a script or with arguments.
func nft(t *testing.T, ns *testbed.Namespace, script string, args ...string) string {
	t.Helper()
	if script != "" {
		args = []string{"-f", "-"}
	}
	out, err := ns.Run(t.Context(), script, "nft", args...)
	testenv.Must(t, err)
	return out
}

// run runs a program on the node and returns what it prints.
func (n *node) run(name string, args ...string) string {
	n.t.Helper()
	out, err := n.Node.Run(n.t.Context(), "", name, args...)
	testenv.Must(n.t, err)
	return out
}

// runIP runs ip(8) on the node.
func (n *node) runIP(format string, args ...any) {
	n.t.Helper()
	n.run("ip", strings.Fields(fmt.Sprintf(format, args...))...)
}

// flowsFrom returns the node's UDP/53 conntrack entries for one client.
func (n *node) flowsFrom(addr netip.Addr) []testbed.Flow {
	n.t.Helper()
	all, err := n.Node.Flows()
	if err != nil {
		n.t.Fatal(err)
	}
	var out []testbed.Flow
	for _, f := range all {
		if f.Client.Addr() == addr {
			out = append(out, f)
		}
	}
	return out
}

// leftovers returns dnsguard's interface and nftables tables on the node.
func (n *node) leftovers() (out []string) {
	n.t.Helper()
	if strings.Contains(n.run("ip", "link"), "dnsguard0") {
		out = append(out, "interface dnsguard0")
	}
	for line := range strings.Lines(nft(n.t, n.Node.Namespace, "", "list", "tables")) {
		if strings.Contains(line, "dnsguard") {
			out = append(out, strings.TrimSpace(line))
		}
	}
	return out
}

func (n *node) attachedPrograms() int {
	n.t.Helper()
	count, err := n.Node.AttachedPrograms()
	must(n.t, err)
	return count
}

// denyEgress drops what the node forwards from addr, as a policy engine would, until allow is
// called.
func (n *node) denyEgress(addr netip.Addr) (allow func()) {
	n.t.Helper()
	family := "ip"
	if addr.Is6() {
		family = "ip6"
	}
	nft(n.t, n.Node.Namespace, fmt.Sprintf(`table inet egress { chain forward {
		type filter hook forward priority 0; %s saddr %v drop
	}; }`, family, addr))
	return func() { nft(n.t, n.Node.Namespace, "delete table inet egress") }
}

// admitOnlyPods makes the DNS pods drop queries from the node, until restore is called.
func (n *node) admitOnlyPods() (restore func()) {
	n.t.Helper()
	for _, pod := range n.dns {
		nft(n.t, pod.Namespace, `table inet pods_only { chain input {
			type filter hook input priority 0
			ip saddr 10.244.0.2-10.244.0.254 accept
			ip6 saddr fd00:10:244::2-fd00:10:244::fe accept
			meta l4proto { tcp, udp } th dport 53 drop
		}; }`)
	}
	return func() {
		for _, pod := range n.dns {
			nft(n.t, pod.Namespace, "delete table inet pods_only")
		}
	}
}

func linkAttrs(t *testing.T, ns *testbed.Namespace, name string) *netlink.LinkAttrs {
	t.Helper()
	var l netlink.Link
	must(t, ns.Do(func() (err error) {
		l, err = netlink.LinkByName(name)
		return err
	}))
	return l.Attrs()
}

// routeThroughGateway replaces the node's routes to its pods with one through a gateway, which
// delivers to their veths.
func (n *node) routeThroughGateway() {
	n.t.Helper()
	// The sending end comes up last. Otherwise the kernel activates its queue asynchronously.
	n.runIP("link add join1 up type veth peer join0")
	n.runIP("link set join0 up")

	gateways := map[string]string{"ip": "100.64.0.1", "ip6": "fe80::1"}
	var rules strings.Builder
	for _, p := range n.cluster.pods {
		for family, addr := range map[string]netip.Addr{"ip": p.pod.IP4, "ip6": p.pod.IP6} {
			if !addr.IsValid() {
				continue
			}
			gateway := gateways[family]
			n.runIP("neighbour replace %s lladdr 0a:58:00:00:00:01 dev join0", gateway)
			n.runIP("route replace %v via %s dev join0 onlink", addr, gateway)
			mac := linkAttrs(n.t, p.pod.Namespace, "eth0").HardwareAddr
			fmt.Fprintf(&rules, "%s daddr %v ether daddr set %v fwd to %s\n", family, addr, mac, p.pod.HostLink())
		}
	}
	nft(n.t, n.Node.Namespace, fmt.Sprintf(`table netdev gateway { chain in {
		type filter hook ingress device join1 priority 0
		%s
	}; }`, &rules))
}

// manyAddresses assigns all of 10.245.0.0/16 to a pod, and returns a generator of those
// addresses.
func (n *node) manyAddresses(pod *testbed.Pod) func() netip.Addr {
	n.t.Helper()
	all := &net.IPNet{IP: net.IPv4(10, 245, 0, 0).To4(), Mask: net.CIDRMask(16, 32)}
	err := pod.Do(func() error {
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return err
		}
		return errors.Join(netlink.LinkSetUp(lo), netlink.RouteAdd(&netlink.Route{
			LinkIndex: lo.Attrs().Index,
			Dst:       all,
			Type:      unix.RTN_LOCAL,
			Table:     unix.RT_TABLE_LOCAL,
			Scope:     netlink.SCOPE_HOST,
		}))
	})
	must(n.t, err)

	err = n.Node.Do(func() error {
		to, err := netlink.RouteGet(pod.IP4.AsSlice())
		if err != nil {
			return err
		}
		return netlink.RouteAdd(&netlink.Route{
			LinkIndex: to[0].LinkIndex,
			Dst:       all,
			Gw:        pod.IP4.AsSlice(),
			Flags:     int(netlink.FLAG_ONLINK),
		})
	})
	must(n.t, err)

	var count atomic.Uint32
	return func() netip.Addr {
		i := count.Add(1)
		return netip.AddrFrom4([4]byte{10, 245, byte(i >> 8), byte(i)})
	}
}

// setTransparent lets a socket bind to any address. It is a net.ListenConfig's Control function.
func setTransparent(_, _ string, c syscall.RawConn) error {
	var setErr error
	err := c.Control(func(fd uintptr) { setErr = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_TRANSPARENT, 1) })
	return errors.Join(err, setErr)
}

// bindForeign binds a UDP socket in the pod to another host's address, as CAP_NET_RAW permits.
func bindForeign(t *testing.T, pod *testbed.Pod, addr netip.AddrPort) (conn net.PacketConn) {
	t.Helper()
	config := net.ListenConfig{Control: setTransparent}
	must(t, pod.Do(func() (err error) {
		conn, err = config.ListenPacket(context.Background(), "udp", addr.String())
		return err
	}))
	t.Cleanup(func() { conn.Close() })
	return conn
}

// countUDP counts the UDP packets that match in a hook of ns. The result returns their number.
func countUDP(t *testing.T, ns *testbed.Namespace, hook, match string) func() uint64 {
	return countPackets(t, ns, "count_"+hook, hook, "meta l4proto udp "+match)
}

// countPackets is like countUDP for any protocol. Each counter in a namespace needs a table of its
// own.
func countPackets(t *testing.T, ns *testbed.Namespace, table, hook, match string) func() uint64 {
	nft(t, ns, fmt.Sprintf(`table inet %s { chain c {
		type filter hook %s priority -400; %s counter
	}; }`, table, hook, match))
	packets := regexp.MustCompile(`packets (\d+)`)
	return func() uint64 {
		listing := nft(t, ns, "", "list", "table", "inet", table)
		n, err := strconv.ParseUint(packets.FindStringSubmatch(listing)[1], 10, 64)
		must(t, err)
		return n
	}
}

// connectionsAt returns the number of established TCP connections to port 53 of a pod.
func connectionsAt(t *testing.T, pod *testbed.Pod) int {
	t.Helper()
	out, err := pod.Run(t.Context(), "", "ss", "-Htn", "state", "established", "sport", "=", ":53")
	must(t, err)
	return strings.Count(out, "\n")
}

// interfaceDamage has the arguments of ip(8) commands that break the listener's interface.
var interfaceDamage = []string{
	"link del dnsguard0",
	"link set dnsguard0 down",
	"link set dnsguard1 down",
	"route flush dev dnsguard0",
	"route flush table local dev dnsguard0",
	"-6 route flush table all dev dnsguard0",
}
