//go:build linux && system

package node

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
	"github.com/dnsguard/dnsguard/internal/admin/status"
)

// sendFrom sends a UDP query from any IPv4 address, without waiting for the response.
func (n *node) sendFrom(pod *testbed.Pod, source netip.Addr, name string) {
	n.t.Helper()
	query, err := new(dns.Msg).SetQuestion(name, dns.TypeA).Pack()
	must(n.t, err)
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		controlErr := c.Control(func(fd uintptr) { err = syscall.SetsockoptInt(int(fd), syscall.SOL_IP, syscall.IP_TRANSPARENT, 1) })
		return errors.Join(controlErr, err)
	}}
	must(n.t, pod.Do(func() error {
		conn, err := config.ListenPacket(n.t.Context(), "udp4", netip.AddrPortFrom(source, 0).String())
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = conn.WriteTo(query, net.UDPAddrFromAddrPort(clusterIP4))
		return err
	}))
}

// TestSpoofedNeighbour checks that queries from a neighbour's address are attributed to their sender.
func TestSpoofedNeighbour(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"routed", "gateway", "no Pod object"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			spoofer, want := n.addPod("shop/spoofer"), "spoofer"
			switch name {
			case "gateway":
				n.routeThroughGateway()
			case "no Pod object":
				spoofer = testenv.AddPod(t, n.Testbed, "new")
				want = spoofer.IP4.String()
			}
			d := n.start("a", intercepting(n)...)
			defer d.stop()
			for range 3 { // the kernel hit creates counters, which the responses to the spoofer must not change
				must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
			}

			const queries = 20
			for range queries {
				n.sendFrom(spoofer, n.pod.IP4, "refused.invalid.")
			}
			var s status.Status
			await(t, "the queries to time out", func() bool {
				s = d.status()
				return slices.ContainsFunc(s.Workloads, func(w status.Workload) bool { return w.Unanswered == queries })
			})
			for _, w := range s.Workloads {
				if w.Name == "client" && (w.Queries != 3 || w.Errors > 0 || w.Denied) || w.Unanswered > 0 && w.Name != want {
					t.Errorf("%s has %d queries, %d errors, %d unanswered, denied: %v", w.Name, w.Queries, w.Errors, w.Unanswered, w.Denied)
				}
			}
			for _, l := range s.Failures {
				if l.Pod == "default/client" {
					t.Errorf("the neighbour has a failed lookup of %s", l.Name)
				}
			}
		})
	}
}

// TestOneSharePerPod uses a dual-stack pod that can also receive at many other addresses.
func TestOneSharePerPod(t *testing.T) {
	t.Parallel()
	const share = 12
	n := newNode(t)
	hostile, greedy := n.addHostile(), n.addPod("shop/greedy")
	nextAddr := n.manyAddresses(greedy)
	sources := []netip.Addr{nextAddr(), nextAddr(), nextAddr(), greedy.IP4}
	// The first is even configured on its interface, but the Pod object does not have it.
	eth0 := &netlink.Device{LinkAttrs: *linkAttrs(t, greedy.Namespace, "eth0")}
	must(t, greedy.Do(func() error {
		return netlink.AddrAdd(eth0, &netlink.Addr{IPNet: netlink.NewIPNet(sources[0].AsSlice())})
	}))
	d := n.start("a", append(intercepting(n), hostile.upstreams(),
		fmt.Sprintf("limits: {tcpConnectionsPerClient: %d, inFlightPerClient: %[1]d, inFlight: %d}", share, 2*share))...)
	defer d.stop()
	n.awaitCached(n.pod)

	steered := 0
	for range share {
		var conns []*dns.Conn
		for _, source := range sources {
			conn, err := dialFrom(t.Context(), greedy, source, clusterIP4)
			must(t, err)
			t.Cleanup(func() { _ = conn.Close() })
			conns = append(conns, &dns.Conn{Conn: conn})
		}
		if n.IPv6 {
			conns = append(conns, clientPath{greedy.Namespace, "tcp"}.dial(t, clusterIP6))
		}
		for _, conn := range conns {
			if n.servedOn(conn) {
				steered++
			}
		}
	}
	// The connections of one round can all be established before the first is counted.
	if limit := share + len(sources); steered == 0 || steered > limit {
		t.Errorf("the pod has %d connections to the listener, want 1 to %d", steered, limit)
	}

	for i := range share {
		for j, source := range sources {
			n.sendFrom(greedy, source, fmt.Sprintf("q%d-%d.silent.%s", i, j, hostileZone))
		}
	}
	await(t, "queries to be shed", func() bool { return d.metric("dnsguard_shed_total") > 0 })
	if got := d.metric("dnsguard_shed_total", `reason="in_flight"`); got > 0 || d.metric("dnsguard_shed_total", `reason="client"`) == 0 {
		t.Errorf("the pod was not held to its share of flights; the node's limit shed %v queries", got)
	}

	log := new(logBuffer)
	logger := n.program(log, "log", "--config", d.config, "--client", cmp.Or(greedy.IP6, greedy.IP4).String())
	await(t, "a kernel hit in the pod's log", func() bool {
		n.sendFrom(greedy, sources[0], cachedName)
		return strings.Contains(log.String(), "kernel")
	})
	logger.Kill()
}
