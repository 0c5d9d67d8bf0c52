package datapath

import (
	"bytes"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// withOptions inserts IPv4 options or an IPv6 destination options header.
func withOptions(f frame) frame {
	if f = slices.Clone(f); !f.is4() {
		f = slices.Insert(f, f.l4(), f[ethLen+6], 0, 1, 4, 0, 0, 0, 0)
		f[ethLen+6] = unix.IPPROTO_DSTOPTS
		f.finishIPHeader()
		return f
	}
	f = slices.Insert(f, f.l4(), 0, 0, 0, 0)
	f[ethLen]++
	f.finishIPHeader()
	return f
}

func withVLAN0(f frame) frame { return slices.Insert(slices.Clone(f), 12, 0x81, 0, 0, 0) }

func withProtocol(f frame, protocol byte) frame {
	if f = slices.Clone(f); f.is4() {
		f[ethLen+9] = protocol
	} else {
		f[ethLen+6] = protocol
	}
	return f
}

// reachesNode reports whether a datagram that p sends from source arrives at a socket on the node,
// or else is counted as spoofed. disguise may be nil.
func (n *node) reachesNode(p *pod, f family, source netip.Addr, disguise func(frame) []frame) bool {
	n.t.Helper()
	conn, err := n.ns.ListenPacket(n.t.Context(), "udp", netip.AddrPortFrom(f.host(1), 0).String())
	must(n.t, err)
	defer conn.Close()
	to, o, payload := netip.MustParseAddrPort(conn.LocalAddr().String()), p.origin(f), bytes.Repeat([]byte("x"), 1300)
	frames := []frame{udpFrame(nil, endpoint{o.ClientMAC, source, dnsPort}, endpoint{o.NodeMAC, to.Addr(), to.Port()}, payload)}
	if disguise != nil {
		frames = disguise(frames[0])
	}
	allDropped := n.Stats().Dropped[DropSpoofed] + uint64(len(frames))
	p.sendRaw(frames...)
	eventually(n.t, "the datagram arrives or is dropped", func() bool {
		must(n.t, conn.SetDeadline(time.Now().Add(5*time.Millisecond)))
		_, _, err = conn.ReadFrom(payload)
		return err == nil || n.Stats().Dropped[DropSpoofed] == allDropped
	})
	return err == nil
}

// Each attack is first shown to work without the protection.
func TestSpoofing(t *testing.T) {
	attacks := map[string]func(frame) []frame{
		"plain":         nil,
		"fragments":     func(f frame) []frame { return f.fragments(uint32(f.get16(f.l4() + 2))) },
		"IP options":    func(f frame) []frame { return []frame{withOptions(f)} },
		"VLAN 0":        func(f frame) []frame { return []frame{withVLAN0(f)} },
		"VLAN 0 twice":  func(f frame) []frame { return []frame{withVLAN0(withVLAN0(f))} },
		"broadcast MAC": func(f frame) []frame { copy(f, "\xff\xff\xff\xff\xff\xff"); return []frame{f} },
	}
	onNode(t, []layout{routed, bridged}, func(t *testing.T, n *node) {
		local := n.addPod(4)
		n.start()
		remote := map[family]netip.Addr{ipv4: netip.MustParseAddr("10.244.9.9"), ipv6: netip.MustParseAddr("fd00:244:9::9")}
		for _, protected := range []bool{false, true} {
			if protected {
				n.update(Settings{Servers: serviceIPs, ServiceIPs: serviceIPs, Endpoints: append(local.endpoints(), port53(remote[ipv4]), port53(remote[ipv6]))})
			}
			for name, attack := range attacks {
				for _, f := range families {
					for _, source := range []netip.Addr{f.service, f.host(local.host), remote[f]} {
						if got := n.reachesNode(n.client, f, source, attack); got == protected {
							t.Errorf("%s from %v, protected %v: arrived = %v", name, source, protected, got)
						}
					}
				}
			}
		}
	})
}

func TestSpoofingExemptions(t *testing.T) {
	onNode(t, []layout{bridged}, func(t *testing.T, n *node) {
		local, attacker, router := n.addPod(4), n.client, n.dns
		local.awaitDNS()
		// The attacker has poisoned the neighbour table before the endpoint appears.
		for _, f := range families {
			must(t, netlink.NeighSet(&netlink.Neigh{
				LinkIndex: n.bridge.Attrs().Index, State: netlink.NUD_PERMANENT, IP: f.host(local.host).AsSlice(), HardwareAddr: attacker.eth0.Attrs().HardwareAddr,
			}))
		}
		n.start()
		s := Settings{Servers: serviceIPs, ServiceIPs: serviceIPs, Endpoints: local.endpoints()}
		n.update(s)
		must(t, n.Warning())
		for _, f := range families {
			check := func(what string, p *pod, source netip.Addr, want bool) {
				t.Helper()
				if got := n.reachesNode(p, f, source, nil); got != want {
					t.Errorf("%s, %s: arrived = %v, want %v", f.name, what, got, want)
				}
			}
			addr := f.host(local.host)
			check("the endpoint itself", local, addr, true)
			check("the endpoint replying from the ClusterIP", local, f.service, true)
			check("another pod's own DNS server", attacker, f.host(attacker.host), true)
			check("ARP spoofing", attacker, addr, false)

			must(t, attacker.Do(func() error { return connect(attacker.eth0, addr, f.host(1)) }))
			s.BypassAll = !s.BypassAll // forces a reconciliation
			n.update(s)
			check("a pod that has configured the endpoint's address", attacker, addr, false)

			check("a veth without a route to the address", router, f.service, false)
			must(t, netlink.RouteAdd(&netlink.Route{LinkIndex: router.ifindex, Dst: hostNet(f.service)}))
			check("a veth with a route to the address", router, f.service, true)
		}
	})
}

func TestSpoofingVerdicts(t *testing.T) {
	r := newRunner(t)
	for _, f := range families {
		source := netip.AddrPortFrom(f.host(9), 5353)
		remote := func(netip.Addr) ([]int, bool) { return nil, true }
		must(t, r.links.applySpoofRules(localEndpoints{}.rules(&Settings{Endpoints: []netip.AddrPort{source}}, remote, time.Now())))
		from := func(port uint16, to [6]byte) frame {
			return udpFrame(nil, endpoint{addr: source.Addr(), port: port}, endpoint{to, f.host(1), 40000}, make([]byte, 20))
		}
		r.control.Heartbeat = r.now()
		r.expect("the endpoint's port", from(5353, [6]byte{}), dropped)
		r.expect("TCP", withProtocol(from(5353, [6]byte{}), unix.IPPROTO_TCP), dropped)
		r.expect("another pod's MAC", from(5353, [6]byte{2}), dropped)
		r.expect("another port", from(5353+64, [6]byte{}), passed)
		r.control.Heartbeat = 0
		r.expect("no heartbeat", from(5353, [6]byte{}), passed)
	}
}

func TestLocalEndpoints(t *testing.T) {
	records, now := localEndpoints{}, time.Now()
	for _, step := range []struct {
		name       string
		after      time.Duration
		removeVeth int
		serving    bool
		foundAt    []int // nil: on the bridge, but in no pod
		exempt     []uint32
		protected  bool
	}{
		{name: "not found", serving: true},
		{name: "found", serving: true, foundAt: []int{7}, exempt: []uint32{7}, protected: true},
		{name: "claimed by another pod", after: time.Hour, serving: true, foundAt: []int{7, 8}, exempt: []uint32{7}, protected: true},
		{name: "sandbox recreated", removeVeth: 7, serving: true, foundAt: []int{9}, exempt: []uint32{9}, protected: true},
		{name: "terminating", after: time.Hour, exempt: []uint32{9}},
		{name: "gone", after: endpointGrace},
	} {
		var s Settings
		if step.serving {
			s.Endpoints = []netip.AddrPort{port53(ipv4.host(2))}
		}
		now = now.Add(step.after)
		records.removeVeth(step.removeVeth)
		r := records.rules(&s, func(netip.Addr) ([]int, bool) { return step.foundAt, step.foundAt != nil }, now)
		if exempt := slices.Sorted(maps.Keys(r.exempt)); !slices.Equal(exempt, step.exempt) || len(r.sources) > 0 != step.protected {
			t.Errorf("%s: exempt %v, %d sources; want %v, protected %v", step.name, exempt, len(r.sources), step.exempt, step.protected)
		}
	}
}

// claim returns a gratuitous ARP request (RFC 5227) or an overriding neighbour advertisement
// (RFC 4861) in which p claims another pod's address.
func (p *pod) claim(f family, addr netip.Addr) frame {
	o, ip := p.origin(f), addr.AsSlice()
	if addr.Is4() {
		const arpRequest = "\x08\x06\x00\x01\x08\x00\x06\x04\x00\x01"
		return slices.Concat(o.NodeMAC[:], o.ClientMAC[:], []byte(arpRequest), o.ClientMAC[:], ip, make([]byte, 6), ip)
	}
	const advertisement, override, targetMAC = 136, 0x20, 2
	header := udpFrame(nil, endpoint{o.ClientMAC, addr, 0}, endpoint{o.NodeMAC, f.host(1), 0}, nil)[:ethLen+ip6Len]
	header[ethLen+6], header[ethLen+7] = unix.IPPROTO_ICMPV6, 255
	icmp := slices.Concat(frame{advertisement, 0, 0, 0, override, 0, 0, 0}, ip, frame{targetMAC, 1}, o.ClientMAC[:])
	icmp.put16(2, 0xffff^checksum(icmp, checksum(header.addresses(), unix.IPPROTO_ICMPV6+len(icmp))))
	packet := slices.Concat(header, icmp)
	packet.finishIPHeader()
	return packet
}

// A pod that has poisoned the node's neighbour table reads the queries to a DNS pod on its bridge,
// so it has nothing to guess. Its responses must still not arrive.
func TestARPSpoofing(t *testing.T) {
	onNode(t, []layout{bridged}, func(t *testing.T, n *node) {
		local, attacker := n.addPod(4), n.client
		local.awaitDNS()
		n.start()
		for _, protected := range []bool{false, true} {
			if protected {
				n.update(Settings{Servers: serviceIPs, ServiceIPs: serviceIPs, Endpoints: local.endpoints()})
			}
			for _, f := range families {
				addr := f.host(local.host)
				eventually(t, "the neighbour table is poisoned", func() bool {
					attacker.sendRaw(attacker.claim(f, addr))
					entries, _ := netlink.NeighList(n.bridge.Attrs().Index, netlink.FAMILY_ALL)
					return slices.ContainsFunc(entries, func(e netlink.Neigh) bool {
						return e.IP.Equal(addr.AsSlice()) && bytes.Equal(e.HardwareAddr, attacker.eth0.Attrs().HardwareAddr)
					})
				})
				if got := n.reachesNode(attacker, f, addr, nil); got == protected {
					t.Errorf("%s, protected %v: arrived = %v", f.name, protected, got)
				}
			}
		}
	})
}
