//go:build linux && system

// Guarantee: no pod can change another's answers or take its resources.

package node

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
	"github.com/dnsguard/dnsguard/internal/admin/status"
)

// TestCachePoisoning has a pod answer dnsguard's upstream query from a DNS pod's address. The test
// gives it the source port and ID, and holds the real response back, so that luck plays no part.
// A right first guess must poison the cache, and any later one must not.
func TestCachePoisoning(t *testing.T) {
	t.Parallel()
	const external, cluster = "v4only.example.com.", "web.prod.svc.cluster.local."
	forEachFamily(t, func(t *testing.T, f family) {
		for title, tt := range map[string]struct {
			name         string
			wrongGuesses uint16
		}{
			"external name, first guess":  {external, 0},
			"external name, second guess": {external, 1},
			"cluster name, first guess":   {cluster, 0},
			"cluster name, second guess":  {cluster, 1},
		} {
			t.Run(title, func(t *testing.T) {
				t.Parallel()
				name := tt.name
				n := newNode(t)
				endpoint, attacker := n.dns[0], n.addPod("evil/attacker")
				n.setEndpoints(endpoint)
				must(t, n.Node.Sysctl("net.ipv4.conf.all.rp_filter", "2"))
				if f.clusterIP.Addr().Is6() { // make the forwarder use IPv6
					nft(t, endpoint.Namespace, "table ip v6only { chain input { type filter hook input priority 0; policy drop; }; }")
				}
				server, settings := f.clusterIP, intercepting(n)
				d := n.start("a", settings...)
				defer d.stop()
				await(t, "a first answer", func() bool { return n.answers(n.pod.Namespace, "udp", server, "api.example.com.") })
				n.awaitIntercepted(n.pod, server)
				spoofer := bindForeign(t, attacker, netip.AddrPortFrom(f.addr(endpoint.Pod), 53))
				nextQuery := sniffQueries(t, endpoint.Pod, f.addr(endpoint.Pod))
				capture, err := testbed.NewCapture(endpoint.Pod)
				must(t, err)

				must(t, endpoint.Server.SetFaults(testbed.Faults{Unresponsive: true}))
				var lookup sync.WaitGroup
				defer lookup.Wait()
				lookup.Go(func() { n.answers(n.pod.Namespace, "udp", server, name) })
				query, from := nextQuery(name)
				retry, retryFrom := nextQuery(name)
				if retryFrom.IP.Equal(f.addr(n.pod).AsSlice()) { // the pod's own query, reinjected early
					retry, retryFrom = nextQuery(name)
				}
				evil := net.IP{198, 51, 100, 66}
				guess := func(id uint16, to net.Addr) {
					m := new(dns.Msg).SetReply(query)
					m.Id, m.Answer = id, []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 30}, A: evil}}
					wire, err := m.Pack()
					must(t, err)
					_, err = spoofer.WriteTo(wire, to)
					must(t, err)
				}
				guess(query.Id+tt.wrongGuesses, from)
				if tt.wrongGuesses > 0 { // the query's other ports give no further guess either
					guess(query.Id, from)
					await(t, "the mismatch", func() bool { return d.metric("dnsguard_upstream_mismatched_responses_total") > 0 })
					// The mismatch is counted just before it ends the exchange over UDP.
					await(t, "the retry over TCP", func() bool {
						queries, err := capture.Queries()
						must(t, err)
						return slices.ContainsFunc(queries, func(q testbed.CapturedQuery) bool { return q.TCP && q.Name == name })
					})
					guess(retry.Id, retryFrom)
				} else {
					lookup.Wait() // or a retransmission could get the real response first
				}
				must(t, endpoint.Server.SetFaults(testbed.Faults{}))
				lookup.Wait()

				got := n.reply("udp", server, name, dns.TypeA)
				if len(got.Answer) != 1 || got.Answer[0].(*dns.A).A.Equal(evil) != (tt.wrongGuesses == 0) {
					t.Errorf("the victim got %v", got.Answer)
				}
			})
		}
	})
}

// sniffQueries returns a function that waits for the pod to receive a UDP query for a name.
func sniffQueries(t *testing.T, pod *testbed.Pod, addr netip.Addr) func(name string) (*dns.Msg, *net.UDPAddr) {
	t.Helper()
	var conn *net.IPConn
	must(t, pod.Do(func() (err error) {
		conn, err = net.ListenIP("ip:udp", &net.IPAddr{IP: addr.AsSlice()})
		return err
	}))
	t.Cleanup(func() { conn.Close() })
	return func(name string) (*dns.Msg, *net.UDPAddr) {
		must(t, conn.SetReadDeadline(time.Now().Add(eventually)))
		for buf := make([]byte, 1500); ; {
			size, from, err := conn.ReadFromIP(buf)
			must(t, err)
			const udpHeader = 8
			m := new(dns.Msg)
			if m.Unpack(buf[udpHeader:size]) == nil && len(m.Question) == 1 && m.Question[0].Name == name {
				return m, &net.UDPAddr{IP: from.IP, Port: int(binary.BigEndian.Uint16(buf))}
			}
		}
	}
}

// TestOneSharePerPod uses a dual-stack pod that can also receive at many other addresses.
func TestOneSharePerPod(t *testing.T) {
	t.Parallel()
	const share = 12
	n := newCoreDNSNode(t, testbed.KubeadmCorefile)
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

	n.resolveAll("beside the greedy pod", family{clusterIP4, linkLocal4}, []*testbed.Namespace{n.pod.Namespace})

	log := new(logBuffer)
	logger := n.program(log, "log", "--config", d.config, "--client", cmp.Or(greedy.IP6, greedy.IP4).String())
	await(t, "a kernel hit in the pod's log", func() bool {
		n.sendFrom(greedy, sources[0], cachedName)
		return strings.Contains(log.String(), "kernel")
	})
	logger.Kill()
}

// TestSpoofedNeighbour checks that queries from a neighbour's address are attributed to their
// sender.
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

// TestListenerSNATRangeUnreachable checks that a pod cannot use the route to the SNAT range to send
// segments to other pods or to the listener.
func TestListenerSNATRangeUnreachable(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.startCache()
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

// TestHTTPAccess checks which endpoints of the HTTP port a pod and the node's loopback can use.
func TestHTTPAccess(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	defer n.start("a", httpPort).stop()
	n.awaitReadyPod("") // the port is bound in the background
	status := func(from *testbed.Namespace, to netip.Addr, route string) int {
		method, path, _ := strings.Cut(route, " ")
		req, err := http.NewRequestWithContext(t.Context(), method, "http://"+to.String()+":9453"+path, http.NoBody)
		must(t, err)
		req.Host, req.Header["X-Forwarded-For"] = "localhost", []string{"127.0.0.1"} // neither may be trusted
		resp, err := (&http.Transport{DialContext: from.Dial, DisableKeepAlives: true}).RoundTrip(req)
		must(t, err)
		must(t, resp.Body.Close())
		return resp.StatusCode
	}
	for _, tt := range []struct {
		pod, loopback int
		routes        []string
	}{
		{http.StatusOK, http.StatusOK, []string{"GET /healthz", "GET /readyz", "GET /metrics"}},
		{http.StatusForbidden, http.StatusOK, []string{
			"GET /statusz", "GET /debug/pprof/", "GET /debug/pprof/heap", "GET /debug/pprof/cmdline",
			"GET /debug/pprof/symbol", "GET /debug/pprof/profile?seconds=1", "GET /debug/pprof/trace?seconds=0.01",
		}},
		{http.StatusNotFound, http.StatusNotFound, []string{
			"GET /explain", "GET /flows", "GET /log", "GET /top", "GET /pods/default/client", "POST /flush", "POST /shutdown",
		}},
	} {
		for _, route := range tt.routes {
			if got := status(n.pod.Namespace, n.Node.IP4, route); got != tt.pod {
				t.Errorf("%s from a pod: status %d, want %d", route, got, tt.pod)
			}
			if got := status(n.Node.Namespace, loopback53.Addr(), route); got != tt.loopback {
				t.Errorf("%s from loopback: status %d, want %d", route, got, tt.loopback)
			}
		}
	}
}
