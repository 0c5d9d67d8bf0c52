package iptables

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

func TestRules(t *testing.T) {
	for name, tc := range map[string]struct {
		Config
		held []Holder
	}{
		"both-families": {Config: testConfig()},
		"priority":      {Config: Config{ClusterIPs: []netip.Addr{vip4, vip6}, Priority: 0x53350000}},
		"other_zone":    {Config: Config{Addresses: []netip.Addr{link4, link6}, ClusterIPs: []netip.Addr{vip4}, Zone: 9}},
		"left-over":     {testConfig(), []Holder{{Addr: link4}, {Addr: vip4}}},
		"alone":         {testConfig(), []Holder{{Addr: link4}}},
		"served":        {testConfig(), []Holder{{Addr: link4, Served: true}, {Addr: vip4, Served: true}}},
	} {
		t.Run(name, func(t *testing.T) {
			table := tc.table(tc.held, true, name == "alone")
			golden(t, name+".nft", table.String())
			// What the kernel is sent is what is printed: nft shows the same for both.
			printed, sent := testenv.NewNamespace(t, "printed"), testenv.NewNamespace(t, "sent")
			shell(t, printed, "nft -f - <<'END'\n"+table.String()+"END\n")
			var b batch
			b.replace(table)
			if err := sent.Do(b.commit); err != nil {
				t.Fatal(err)
			}
			want, got := shell(t, printed, "nft list ruleset"), shell(t, sent, "nft list ruleset")
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("printed and sent rules differ (-printed +sent):\n%s", diff)
			}
			// nft shows expressions that it does not know as comments.
			if odd := regexp.MustCompile(`#.*`).FindString(got); odd != "" {
				t.Errorf("nft does not understand %q", odd)
			}
		})
	}
}

// TestPaths asks all four addresses over UDP and TCP, from a pod and from the
// node, on nodes of every kind; also when the process has gone.
func TestPaths(t *testing.T) {
	all := []netip.Addr{link4, link6, vip4, vip6}
	for name, tc := range map[string]struct {
		prepare   string
		left      bool // an interface has the addresses, and nobody serves them
		untracked bool
	}{
		"kube-proxy alone":          {},
		"a route to 169.254.0.0/16": {prepare: "ip route add 169.254.0.0/16 dev eth0 metric 1002"},
		"strict reverse path": {prepare: `for f in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 1 >$f; done
			nft 'add table inet rp; add chain inet rp pre { type filter hook prerouting priority -290; }
			add rule inet rp pre iifname != "lo" fib saddr . mark . iif oif missing drop'`},
		"pods behind a bridge": {prepare: `
			ip link add cni0 type bridge
			ip link set veth4 master cni0
			ip link set cni0 up
			ip addr flush dev veth4
			ip addr add 10.244.0.1/32 dev cni0
			ip route replace 10.244.0.4/32 dev cni0
			ip -6 addr add fd00:10:244::1/128 dev cni0 nodad
			ip -6 route replace fd00:10:244::4/128 dev cni0
			echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables
			echo 1 >/proc/sys/net/bridge/bridge-nf-call-ip6tables`},
		"NodeLocal killed": {prepare: nodeLocal("iptables-nft", all...), left: true},
		"NodeLocal killed, iptables-legacy, interface up": {
			prepare: nodeLocal("iptables-legacy", all...) + "ip link set nodelocaldns up", left: true,
		},
		"NodeLocal killed, interface removed": {prepare: nodeLocal("iptables-nft", all...) + "ip link del nodelocaldns", untracked: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			shell(t, s.Node.Namespace, tc.prepare)
			dead := []netip.Addr{link4, link6}
			if tc.left || tc.untracked {
				dead = all
			}
			if n := len(s.ask(t, moment, dead...)); n != 4*len(dead) {
				t.Errorf("without us %d of %d are answered", 4*len(dead)-n, 4*len(dead))
			}
			await, stop := s.keep(t, testConfig())
			status := await(func(Status) bool { return true })
			if status.Err != nil || len(status.Holders) != len(all) && tc.left {
				t.Errorf("status: %+v", status)
			}
			for _, h := range status.Holders {
				if h.Interface != "nodelocaldns" || h.Served {
					t.Errorf("left over: %+v", h)
				}
			}
			if failures := s.ask(t, patience, all...); failures != nil {
				t.Errorf("failed: %q", failures)
			}
			samePort(t, s.pod.Namespace, link4, vip4)
			samePort(t, s.Node.Namespace, link6, vip6)
			stop()
			if failures := s.ask(t, patience, all...); failures != nil {
				t.Errorf("failed when the process had gone: %q", failures)
			}
		})
	}
}

// samePort asks two servers in turn from one source port: each answer comes from
// the address that was asked.
func samePort(t *testing.T, ns *testbed.Namespace, servers ...netip.Addr) {
	t.Helper()
	c, err := ns.ListenPacket(t.Context(), "udp", "[::]:0")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(patience)); err != nil {
		t.Fatal(err)
	}
	for i := range byte(4) {
		server := netip.AddrPortFrom(servers[i%2], 53)
		message := make([]byte, 512)
		message[1] = i
		if _, err := c.WriteTo(message[:12], net.UDPAddrFromAddrPort(server)); err != nil {
			t.Fatal(err)
		}
		_, from, err := c.ReadFrom(message)
		if err != nil || from.String() != server.String() || message[1] != i {
			t.Errorf("query %d to %v was answered by %v: %v", i, server, from, err)
		}
	}
}

// TestNodeLocalLives leaves the addresses to a NodeLocal DNSCache as long as it
// listens there.
func TestNodeLocalLives(t *testing.T) {
	s := newScene(t)
	shell(t, s.Node.Namespace, nodeLocal("iptables-nft", link4, vip4))
	var server *testbed.DNSServer
	start := func() {
		t.Helper()
		var err error
		server, err = testbed.NewDNSServer(t.Context(), s.Node.Namespace, []*testbed.Zone{testbed.ExternalZone()}, netip.AddrPortFrom(link4, 53), netip.AddrPortFrom(vip4, 53))
		if err != nil {
			t.Fatal(err)
		}
	}
	start()
	for _, a := range []netip.Addr{link4, vip4} { // who asks there, as dnsguard does itself, serves nobody
		client, err := s.Node.Dial(t.Context(), "udp", netip.AddrPortFrom(a, 53).String())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
	}
	await, _ := s.keep(t, testConfig())
	lives := func(want bool) func(Status) bool {
		return func(s Status) bool {
			return len(s.Holders) == 2 && !slices.ContainsFunc(s.Holders, func(h Holder) bool { return h.Served != want })
		}
	}
	for range 2 {
		await(lives(true))
		before := s.coreDNS()
		if failures := s.ask(t, patience, link4, vip4); failures != nil {
			t.Errorf("failed beside NodeLocal: %q", failures)
		}
		if n := s.coreDNS() - before; n > 0 {
			t.Errorf("%d queries did not go to NodeLocal", n)
		}
		if err := server.Close(); err != nil {
			t.Fatal(err)
		}
		await(lives(false))
		if failures := s.ask(t, patience, link4, vip4); failures != nil {
			t.Errorf("failed when NodeLocal had been killed: %q", failures)
		}
		start()
	}
	if err := server.Close(); err != nil {
		t.Fatal(err)
	}
}

// TestWithoutProcess: a NodeLocal DNSCache that comes when dnsguard has gone gets all queries. When it
// is told to end it takes its interface and its rules away, and the addresses have their path at once.
func TestWithoutProcess(t *testing.T) {
	s := newScene(t)
	_, stop := s.keep(t, testConfig())
	stop()
	shell(t, s.Node.Namespace, nodeLocal("iptables-nft", link4, vip4))
	server, err := testbed.NewDNSServer(t.Context(), s.Node.Namespace, []*testbed.Zone{testbed.ExternalZone()}, netip.AddrPortFrom(link4, 53), netip.AddrPortFrom(vip4, 53))
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	if failures := s.ask(t, patience, link4, vip4); failures != nil {
		t.Errorf("NodeLocal lives: %q", failures)
	}
	if n := s.coreDNS(); n > 0 {
		t.Errorf("%d queries did not go to NodeLocal", n)
	}
	shell(t, s.Node.Namespace, "iptables-nft -t raw -F; ip link del nodelocaldns")
	if failures := s.ask(t, patience, link4, vip4); failures != nil {
		t.Errorf("NodeLocal has gone: %q", failures)
	}
}

// TestNoFib: a kernel without the fib expression has no rule for an address that is served.
func TestNoFib(t *testing.T) {
	rules := testConfig().table([]Holder{{Addr: link4, Served: true}, {Addr: vip4}}, false, true).String()
	for a, want := range map[netip.Addr]bool{link4: false, link6: true, vip4: true, vip6: true} {
		if has := strings.Contains(rules, "daddr "+a.String()+" ct"); has != want {
			t.Errorf("a rule for %v: %v, want %v", a, has, want)
		}
	}
	if strings.Contains(rules, "fib") {
		t.Error(rules)
	}
}

// TestNoPath: where something else than netfilter translates the ClusterIP for the
// node, the link-local address has no path, which is said.
func TestNoPath(t *testing.T) {
	s := newScene(t)
	shell(t, s.Node.Namespace, fmt.Sprintf(`nft -f - <<'END'
		delete table ip kube-proxy
		table ip cilium {
			chain out { type route hook output priority -301; ip daddr 10.96.0.10 ip daddr set %v; }
			chain in { type filter hook input priority 120; ip saddr %v ip saddr set 10.96.0.10; }
		}`, s.dns[0].IP4, s.dns[0].IP4))
	await, _ := s.keep(t, Config{Addresses: []netip.Addr{link4}, ClusterIPs: []netip.Addr{vip4}})
	status := await(func(s Status) bool { return s.Err != nil })
	if text := status.Err.Error(); !strings.HasPrefix(text, "169.254.20.10 leads nowhere, though 10.96.0.10 answers") {
		t.Error(text)
	}
}

func TestRepair(t *testing.T) {
	node := testenv.NewNamespace(t, "node")
	check := func(k *keeper) (s Status) {
		t.Helper()
		if err := node.Do(func() error { s = k.check(); return nil }); err != nil {
			t.Fatal(err)
		}
		return s
	}
	list := func() string { return shell(t, node, "nft list table inet dnsguard-fallback") }
	first, second := &keeper{Config: testConfig()}, &keeper{Config: testConfig()}
	check(first)
	want := list()
	for _, k := range []*keeper{second, first, second} { // an upgrade
		if s := check(k); s.Err != nil || list() != want {
			t.Errorf("two processes that want the same: %+v", s)
		}
	}
	for _, damage := range []string{
		"nft flush ruleset",
		"nft flush table inet dnsguard-fallback",
		"nft insert rule inet dnsguard-fallback query accept",
		"nft flush chain inet dnsguard-fallback answer",
	} {
		shell(t, node, damage)
		if s := check(first); s.Err != nil {
			t.Errorf("%s: %+v", damage, s)
		}
		if diff := cmp.Diff(want, list()); diff != "" {
			t.Errorf("%s (-before +after):\n%s", damage, diff)
		}
	}

	// The next process knows one ClusterIP at first, and then that it is the only one.
	one := testConfig()
	one.ClusterIPs, one.Provisional = []netip.Addr{vip4}, true
	check(&keeper{Config: one})
	if diff := cmp.Diff(want, list()); diff != "" {
		t.Errorf("provisional (-before +after):\n%s", diff)
	}
	one.Provisional = false
	if s := check(&keeper{Config: one}); s.Err == nil || !strings.Contains(s.Err.Error(), link6.String()) {
		t.Errorf("%v has no ClusterIP, and the status is %+v", link6, s)
	}
	if got := list(); strings.Contains(got, vip6.String()) {
		t.Errorf("a ClusterIP that has gone is there: %s", got)
	}
	for range 2 {
		if err := node.Do(Remove); err != nil {
			t.Error(err)
		}
	}
	if tables := shell(t, node, "nft list tables"); tables != "" {
		t.Errorf("left: %s", tables)
	}
}

func TestValidate(t *testing.T) {
	for name, tc := range map[string]struct {
		Config
		want string
	}{
		"good":            {testConfig(), ""},
		"no nameserver":   {Config{Addresses: []netip.Addr{netip.MustParseAddr("fe80::1")}}, "listen: fe80::1"},
		"loopback":        {Config{Addresses: []netip.Addr{netip.MustParseAddr("127.0.0.1")}}, "listen: 127.0.0.1"},
		"two of a family": {Config{Addresses: []netip.Addr{link4, vip4}}, "listen: 169.254.20.10 and 10.96.0.10"},
		"two Services":    {Config{ClusterIPs: []netip.Addr{link4, vip4}}, "kubernetes.dnsService"},
		"last zone":       {Config{Zone: 65535}, "intercept.zone"},
	} {
		t.Run(name, func(t *testing.T) {
			if err := tc.Validate(); (err == nil) != (tc.want == "") || err != nil && !strings.HasPrefix(err.Error(), tc.want) {
				t.Errorf("%v, want %q", err, tc.want)
			}
		})
	}
}
