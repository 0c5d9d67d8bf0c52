package datapath_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"testing"

	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// bridge puts a link of the node behind a bridge, as flannel and kubenet do it.
func bridge(t *testing.T, l *testbed.Testbed, name string) {
	t.Helper()
	onLink(t, l.Node.Namespace, name, func(link netlink.Link) error {
		addrs, err := netlink.AddrList(link, netlink.FAMILY_ALL)
		routes, err2 := netlink.RouteList(link, netlink.FAMILY_ALL)
		attrs := netlink.NewLinkAttrs()
		attrs.Name, attrs.HardwareAddr = "cni0", net.HardwareAddr{2, 0, 0, 0, 0, 1}
		br := &netlink.Bridge{LinkAttrs: attrs}
		err = errors.Join(err, err2, netlink.LinkAdd(br), netlink.LinkSetUp(br), netlink.LinkSetMaster(link, br))
		for _, a := range addrs {
			if !a.IP.IsLinkLocalUnicast() {
				err = errors.Join(err, netlink.AddrDel(link, &a), netlink.AddrAdd(br, &netlink.Addr{IPNet: a.IPNet, Flags: a.Flags}))
			}
		}
		for _, r := range routes {
			if r.Dst != nil && r.Protocol == unix.RTPROT_BOOT {
				err = errors.Join(err, netlink.RouteReplace(&netlink.Route{Dst: r.Dst, LinkIndex: br.Index, Scope: r.Scope}))
			}
		}
		return err
	})
}

// A pod's first query takes the ordinary path, the second is a miss that we answer, the third a
// hit of the daemon, the fourth one of the kernel.
func TestPath(t *testing.T) {
	for _, c := range []struct{ clsact, bridge bool }{{}, {clsact: true}, {bridge: true}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			l := testenv.New(t)
			testenv.AddDNS(t, l, "dns")
			pod := testenv.AddPod(t, l, "client")
			if c.bridge {
				bridge(t, l, "veth3")
			}
			o := orders{Servers: servers(l), Clsact: c.clsact}
			if c.bridge { // what the node sends by the bridge is answered there, and no pod is proven by it
				o.Ends = []netip.Addr{pod.IP4}
			}
			d := start(t, l, o)
			for i, server := range servers(l) {
				before, err := d.state()
				if err != nil {
					t.Fatal(err)
				}
				for i, name := range []string{"echo.default.svc.cluster.local.", "no.such.name.example.com."} {
					for range 4 {
						m := ask(t, pod, server, name, dns.TypeA)
						if want := []int{dns.RcodeSuccess, dns.RcodeNameError}[i]; m.Rcode != want || len(m.Answer) == i {
							t.Errorf("answer: %v", m)
						}
					}
				}
				s, err := d.state()
				if err != nil {
					t.Fatal(err)
				}
				t.Logf("%+v", s)
				if len(s.Clients) != i+1 {
					t.Errorf("clients %+v, want one for each server", s.Clients)
				}
				if n := s.Passed[datapath.Unproven] - before.Passed[datapath.Unproven]; n != 1 {
					t.Errorf("%d queries were left alone as unproven, want the first", n)
				}
				if p, n := s.Positive-before.Positive, s.NXDomain-before.NXDomain; p < 1 || n < 2 {
					t.Errorf("the kernel gave %d answers with data and %d NXDOMAIN, want 1 and 2", p, n)
				}
			}
		})
	}
}
