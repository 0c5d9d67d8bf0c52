//go:build linux

package datapath

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"
)

// A frame escapes if another agent's program ends the ingress chain in front of dnsguard's. The
// frame then keeps its mark, and the node may forward it to a veth.

var bridgeLayouts = []layout{bridged, bridgedWithoutTCX}

// letEscape attaches a program that ends the ingress chain of the pod's veth. The returned
// function reports how many marked frames the program has seen.
func (n *node) letEscape(p *pod) (injected func() int) {
	counter, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 8, MaxEntries: 1})
	must(n.t, err)
	const markOffset = 8 // in struct __sk_buff
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: asm.Instructions{
		asm.LoadMem(asm.R2, asm.R1, markOffset, asm.Word),
		asm.JEq.Imm(asm.R2, 0, "accept"),
		asm.LoadMapValue(asm.R1, counter.FD(), 0),
		asm.Mov.Imm(asm.R2, 1),
		asm.StoreXAdd(asm.R1, asm.R2, asm.DWord),
		asm.Mov.Imm(asm.R0, 0).WithSymbol("accept"),
		asm.Return(),
	}})
	must(n.t, err)
	n.t.Cleanup(func() { must(n.t, program.Close(), counter.Close()) })
	p.attachFirst(program, tcIngress, n.links.clsact)
	return func() int {
		var count uint64
		must(n.t, counter.Lookup(uint32(0), &count))
		return int(count)
	}
}

// listen opens clientPort in the pod. The returned function reports whether a datagram has arrived.
func (p *pod) listen(f family) (arrived func() bool) {
	conn, err := p.ListenPacket(p.t.Context(), "udp", netip.AddrPortFrom(f.host(p.host), clientPort).String())
	must(p.t, err)
	p.t.Cleanup(func() { _ = conn.Close() })
	return func() bool {
		must(p.t, conn.SetReadDeadline(time.Now().Add(10*time.Millisecond)))
		_, _, err := conn.ReadFrom(make([]byte, 1))
		return err == nil
	}
}

// response returns a frame from kube-dns to the pod's clientPort.
func (p *pod) response(f family, msg []byte) frame {
	server := endpoint{mac: p.nodeMAC, addr: f.service, port: dnsPort}
	client := endpoint{mac: p.origin(f).ClientMAC, addr: f.host(p.host), port: clientPort}
	return udpFrame(nil, server, client, msg)
}

// In hairpin mode, which Flannel sets, a bridge returns a frame for the pod to the same veth.
func TestEscapedFramesAreInjectedOnce(t *testing.T) {
	onNode(t, bridgeLayouts, func(t *testing.T, n *node) {
		must(t, netlink.LinkSetHairpin(device(n.client.ifindex), true))
		// A promiscuous bridge clones each datagram. br_netfilter then builds new IPv6 fragments,
		// which keep the mark but, like the daemon's frames, have no ingress interface.
		must(t, netlink.SetPromiscOn(n.bridge))
		n.attachOnly()
		injected := n.letEscape(n.client)
		for _, f := range families {
			arrived := n.client.listen(f)
			expectOnce := func(s *socket, what string, frames ...frame) {
				before := injected()
				for _, frame := range frames {
					must(t, s.send(n.client.ifindex, frame))
				}
				eventually(t, what+" arrives", func() bool { return arrived() || injected()-before > len(frames) })
				if got := injected() - before; got != len(frames) {
					t.Fatalf("%s: %d injections, want %d", what, got, len(frames))
				}
			}
			for mark, s := range n.sockets() {
				if mark == 0 {
					continue
				}
				what := fmt.Sprintf("%s with the mark %#x", f.name, mark)
				expectOnce(*s, what, n.client.response(f, pack(t, addresses(t, 1))))
				expectOnce(*s, "fragmented "+what, n.client.response(f, pack(t, addresses(t, 250))).fragments(uint32(mark))...)
			}
		}
	})
}

// A second injection, at the veth of a DNS pod on the same node, would lose the query.
func TestEscapedQueryIsAnswered(t *testing.T) {
	onNode(t, []layout{routed, withoutTCX}, func(t *testing.T, n *node) {
		n.attachOnly()
		waits := map[*Packet]func(int) *dns.Msg{}
		for _, f := range families {
			wait := n.client.query(f)
			waits[n.hold()] = wait
		}
		n.client.attachFirst(acceptAll(t), tcIngress, n.links.clsact)
		for p, wait := range waits {
			n.Reinject(p, ReasonUpstream)
			wait(fromDNSPod)
		}
	})
}

// A copy must not pass for the response to a query that kube-dns has yet to answer.
func TestEscapedCopyIsNotCounted(t *testing.T) {
	onNode(t, bridgeLayouts, func(t *testing.T, n *node) {
		must(t, netlink.LinkSetHairpin(device(n.client.ifindex), true))
		must(t, n.service.SetEndpoints(n.addPod(4).endpoints()...)) // it has no DNS server
		n.attachOnly()
		arrived := n.client.listen(ipv4) // first, or the query could get clientPort as its source port
		n.client.query(ipv4)
		n.Reinject(n.hold(), ReasonUpstream)
		eventually(t, "the query is bypassed", func() bool { return n.Stats().Bypassed == 1 })

		injected := n.letEscape(n.client)
		must(t, n.copySocket.send(n.client.ifindex, n.client.response(ipv4, pack(t, addresses(t, 1)))))
		eventually(t, "the copy arrives", func() bool { return arrived() || injected() > 1 })
		if counted := n.Stats().BypassResponses[fromDatapath]; counted != 0 || injected() != 1 {
			t.Errorf("the copy was counted %d times and injected %d times, want 0 and 1", counted, injected())
		}
	})
}
