//go:build linux

package datapath

import (
	"bytes"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// TestLeaseLifecycle follows a client from its first query to a denial.
func TestLeaseLifecycle(t *testing.T) {
	ignoreLatency := cmpopts.IgnoreFields(Counters{}, "BypassLatency", "Loss")
	onNode(t, []layout{routed, bridged, withoutTCX}, func(t *testing.T, n *node) {
		n.start()
		n.Put(wireName(t, testName), dns.TypeA, newEntry(t, addresses(t, 1), 0), 0)
		for _, f := range families {
			// Without a lease, even a cached name goes to the Handler.
			wait := n.client.query(f)
			p := receive(t, n.delivered)
			if want := n.client.origin(f); p.Origin != want {
				t.Fatalf("first packet: %+v, want %+v", p.Origin, want)
			}
			must(t, n.Probe(p.Origin, pack(t, newQuery())))
			if got := receive(t, n.probed); got != p.Key {
				t.Errorf("probe reply for %v, want %v", got, p.Key)
			}
			if !n.Reply(p, pack(t, addresses(t, 1))) {
				t.Error("Reply failed")
			}
			n.Reinject(p, ReasonOverload) // too late, as the counters below show
			wait(fromDatapath)

			must(t, n.SetLease(p.Key, time.Hour))
			n.client.query(f)(fromDatapath)

			must(t, n.SetLease(p.Key, 0))
			wait = n.client.query(f)
			n.Reinject(receive(t, n.delivered), ReasonUpstream)
			wait(fromDNSPod)

			must(t, n.SetBypass(p.Key, ReasonDenied, time.Hour))
			n.client.query(f)(fromDNSPod)

			want := Counters{Positive: 1, Bypassed: 2, BypassResponses: [16]uint64{fromDNSPod: 2}}
			if diff := cmp.Diff(want, n.Counters()[p.Key], ignoreLatency); diff != "" {
				t.Errorf("%s counters (-want +got):\n%s", f.name, diff)
			}
		}
		want := Stats{
			Counters:   Counters{Positive: 2, Bypassed: 4, BypassResponses: [16]uint64{fromDNSPod: 4}},
			Delivered:  4,
			BypassedBy: [NumReasons]uint64{ReasonUpstream: 2, ReasonDenied: 2},
		}
		if diff := cmp.Diff(want, n.Stats(), ignoreLatency); diff != "" {
			t.Errorf("stats (-want +got):\n%s", diff)
		}
		if timed := n.Stats().BypassLatency.Count(); timed != want.Bypassed {
			t.Errorf("%d queries were timed, want %d", timed, want.Bypassed)
		}
	})
}

// A pod that saw a probe's ICMP error would know enough to spoof the reply.
func TestRejectedProbeIsInvisible(t *testing.T) {
	onNode(t, []layout{routed}, func(t *testing.T, n *node) {
		n.start()
		n.update(Settings{Servers: serviceIPs, BypassAll: true})
		must(t, n.service.SetEndpoints(n.addPod(4).endpoints()...)) // its port 53 is closed
		for f, network := range map[family]string{ipv4: "ip4:1", ipv6: "ip6:58"} {
			var icmp net.PacketConn
			must(t, n.client.Do(func() (err error) {
				icmp, err = new(net.ListenConfig).ListenPacket(t.Context(), network, f.host(n.client.host).String())
				return err
			}))
			probe := pack(t, new(dns.Msg).SetQuestion("probe.", dns.TypeSOA))
			must(t, icmp.SetDeadline(time.Now().Add(timeout)), n.Probe(n.client.origin(f), probe))
			n.client.query(f) // the error for this query must arrive
			for buf := make([]byte, 1500); !bytes.Contains(buf, wireName(t, testName)); {
				_, _, err := icmp.ReadFrom(buf)
				must(t, err)
				if bytes.Contains(buf, probe) {
					t.Fatalf("%s: the pod received an ICMP error that quotes the probe", f.name)
				}
			}
		}
	})
}

func TestReplyLargerThanMTU(t *testing.T) {
	onNode(t, []layout{routed}, func(t *testing.T, n *node) {
		n.start()
		must(t, n.client.Do(func() error { return netlink.LinkSetMTU(n.client.eth0, 1280) }))
		for _, f := range families {
			for _, records := range []int{85, 250, 4000} { // the first exceeds only the pod's MTU
				wait := n.client.query(f)
				n.Reply(receive(t, n.delivered), pack(t, addresses(t, records)))
				if got := len(wait(fromDatapath).Answer); got != records {
					t.Errorf("%s: got %d records, want %d", f.name, got, records)
				}
			}
		}
	})
}

// A limit on what a pod receives is a qdisc on its veth. A response or a copy that waited there
// would be charged to a socket that all pods share.
func TestRepliesSkipBandwidthLimit(t *testing.T) {
	onNode(t, []layout{routed, withoutTCX}, func(t *testing.T, n *node) {
		root := netlink.QdiscAttrs{LinkIndex: n.client.ifindex, Parent: netlink.HANDLE_ROOT}
		n.start()
		n.Put(wireName(t, testName), dns.TypeA, newEntry(t, addresses(t, 1), 0), 0)
		must(t, netlink.QdiscAdd(&netlink.Tbf{QdiscAttrs: root, Rate: 1000, Limit: 1 << 20, Buffer: netlink.Xmittime(1000, 2000)}))

		const replies, records = 100, 75 // two minutes' worth at 1,000 bytes a second
		for range replies {
			wait := n.client.query(ipv4)
			n.Reply(receive(t, n.delivered), pack(t, addresses(t, records)))
			wait(fromDatapath)
		}
		for mark, s := range n.sockets() {
			queued, err := unix.IoctlGetInt(int((*s).file.Fd()), unix.SIOCOUTQ)
			if err != nil || queued > 2*len(frameBuffer{}) { // the last frame may still be in a backlog
				t.Errorf("the socket with the mark %#x is charged %d bytes, %v", mark, queued, err)
			}
		}
	})
}

// A program in front of ours can keep a copy from being dropped, but never costs the response.
func TestReplyBehindOtherAgentsProgram(t *testing.T) {
	onNode(t, []layout{routed, bridged, withoutTCX}, func(t *testing.T, n *node) {
		n.attachOnly()
		var waits []func(int) *dns.Msg
		var held []*Packet
		directions := []direction{tcIngress, tcEgress}
		for range directions {
			waits = append(waits, n.client.query(ipv4))
			held = append(held, n.hold())
		}
		for i, dir := range directions {
			n.client.attachFirst(acceptAll(t), dir, n.links.clsact)
			if !n.Reply(held[i], pack(t, addresses(t, 1))) {
				t.Errorf("direction %d: Reply failed", dir)
			}
			waits[i](fromDatapath)
		}
	})
}

// Containers on a Docker bridge may have a DNS server of their own at the ClusterIP.
func TestOtherNetworkUsesClusterIP(t *testing.T) {
	onNode(t, []layout{bridged}, func(t *testing.T, n *node) {
		server := n.addPod(4)
		// With br_netfilter, kube-proxy's rules would capture this traffic even without dnsguard.
		_, _ = n.ns.Sysctl("net.bridge.bridge-nf-call-iptables", "0"), n.ns.Sysctl("net.bridge.bridge-nf-call-ip6tables", "0")
		must(t, n.service.SetEndpoints())
		for _, f := range families {
			client := f.host(n.client.host)
			must(t, server.Do(func() error { return connect(server.eth0, f.service, client) }),
				n.client.Do(func() error { return connect(n.client.eth0, client, f.service) }))
			server.serveDNS(port53(f.service))
		}
		n.client.awaitDNS()
		n.start()
		n.Put(wireName(t, testName), dns.TypeA, newEntry(t, addresses(t, 1), 0), 0)
		for _, f := range families {
			must(t, n.SetLease(n.client.key(f), time.Hour))
			n.client.query(f)(fromDNSPod)
		}
		if diff := cmp.Diff(Stats{}, n.Stats()); diff != "" {
			t.Errorf("stats (-want +got):\n%s", diff)
		}
	})
}

func TestBlockedHandlerFailsOpen(t *testing.T) {
	onNode(t, []layout{routed}, func(t *testing.T, n *node) {
		n.start()
		n.blocked.Store(true)
		inHandler, inRing := n.client.query(ipv4), n.client.query(ipv6)
		eventually(t, "the delay grows", func() bool {
			return n.Stats().Delivered == 2 && len(n.delivered) == 1 && n.Delay() > 100*time.Millisecond
		})
		n.Pause()
		inHandler(fromDNSPod)
		inRing(fromDNSPod)
		n.client.query(ipv4)(fromDNSPod)
		if n.Delay() == 0 {
			t.Error("no delay while the Handler is blocked")
		}
		if n.Reply(receive(t, n.delivered), pack(t, addresses(t, 1))) {
			t.Error("a reinjected query was answered as well")
		}
		n.blocked.Store(false)
		eventually(t, "the delay ends", func() bool { return n.Delay() == 0 })
		n.Beat()
		wait := n.client.query(ipv4)
		n.Reply(receive(t, n.delivered), pack(t, addresses(t, 1)))
		wait(fromDatapath)
	})
}

func TestCloseEndsAllPackets(t *testing.T) {
	onNode(t, []layout{routed, withoutTCX}, func(t *testing.T, n *node) {
		n.start()
		n.blocked.Store(true)
		inHandler, inRing := n.client.query(ipv4), n.client.query(ipv6)
		eventually(t, "both queries are intercepted", func() bool { return n.Stats().Delivered == 2 })
		must(t, n.Close())
		inHandler(fromDNSPod)
		inRing(fromDNSPod)
		if got := n.Stats().BypassedBy[ReasonShutdown]; got != 2 {
			t.Errorf("%d queries reinjected for the shutdown, want 2", got)
		}
	})
}

func TestInFlightShare(t *testing.T) {
	var f inFlight
	fill := func(ifindex int) (added int) {
		for f.add(&Packet{Origin: Origin{Key: Key{Ifindex: ifindex, Client: ipv4.host(added % 250)}}}) {
			added++
		}
		return added
	}
	for range 2 {
		if first, second := fill(1), fill(2); first != maxInFlight/2 || second != vethShare {
			t.Errorf("two floods hold %d and %d packets, want %d and %d", first, second, maxInFlight/2, vethShare)
		}
		for _, p := range f.list() {
			f.remove(p)
			f.remove(p) // as when a reinjected packet is answered late
		}
	}
}

func TestDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &Datapath{packets: new(ring), started: time.Now(), epoch: 1}
		after := func(wait, want time.Duration, situation string) {
			t.Helper()
			time.Sleep(wait)
			if got := d.Delay(); got != want {
				t.Errorf("%s: Delay = %v, want %v", situation, got, want)
			}
		}
		after(time.Hour, 0, "idle")
		p := &Packet{received: d.now()}
		d.inFlight.add(p)
		after(10*time.Second, 0, "waiting for a slow upstream")
		after(MaxHold, MaxHold+10*time.Second, "packet held too long")
		d.Discard(p)
		after(0, 0, "packet ended")
		d.handling.Store(d.now())
		after(time.Second, time.Second, "blocked call")
	})
}
