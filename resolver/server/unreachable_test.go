//go:build linux

package server

import (
	"net"
	"sync"
	"testing"
	"unsafe"

	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
	"github.com/dnsguard/dnsguard/resolver"
)

// addVeth creates a veth pair with the address 10.9.0.1/24 and no neighbours.
func addVeth() error {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = "here"
	if err := netlink.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: "there"}); err != nil {
		return err
	}
	for _, name := range []string{"here", "there"} {
		link, err := netlink.LinkByName(name)
		if err != nil {
			return err
		}
		if name == "here" {
			addr := &netlink.Addr{IPNet: &net.IPNet{IP: net.IPv4(10, 9, 0, 1), Mask: net.CIDRMask(24, 32)}}
			if err := netlink.AddrAdd(link, addr); err != nil {
				return err
			}
		}
		if err := netlink.LinkSetUp(link); err != nil {
			return err
		}
	}
	return nil
}

// Responses to unreachable neighbours fill the send buffer, but block neither a reader
// nor a flight.
func TestUnreachableClients(t *testing.T) {
	ns := testenv.NewNamespace(t, "resolver")
	if err := ns.Do(addVeth); err != nil {
		t.Fatal(err)
	}
	// By default the kernel gives up on a neighbour after 3 s, which frees the buffer.
	testenv.Must(t, ns.Sysctl("net.ipv4.neigh.here.retrans_time_ms", "60000"))
	pc, err := ns.ListenPacket(t.Context(), "udp4", "10.9.0.1:53")
	if err != nil {
		t.Fatal(err)
	}
	defer pc.Close()
	srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 3600)})
	u, err := newUDPReader(srv, pc.(*net.UDPConn))
	if err != nil {
		t.Fatal(err)
	}
	warm(t, srv, "example.com.")
	hit, err := query("example.com.", dns.TypeA).Pack()
	if err != nil {
		t.Fatal(err)
	}
	var refused uint64
	for batch := 0; batch < 2000 && refused == 0; batch++ {
		for i := range u.in.Headers {
			u.in.Headers[i].Len = uint32(copy(u.in.Buffer(i), hit))
			u.in.Headers[i].Namelen = unix.SizeofSockaddrInet4
			*(*unix.RawSockaddrInet4)(unsafe.Pointer(u.in.Peer(i))) = unix.RawSockaddrInet4{
				Family: unix.AF_INET, Port: 0x3930, Addr: [4]byte{10, 9, 0, byte(2 + batch%200)},
			}
		}
		u.received = len(u.in.Headers)
		u.serve()
		refused = srv.sendErrors.Load()
	}
	if refused == 0 {
		t.Fatal("the send buffer never filled")
	}
	// The buffer is full, so a blocking send would hang here.
	var flights sync.WaitGroup
	for i := range 10 {
		flights.Go(func() {
			w := u.deferCurrent().(*udpResponder)
			*(*unix.RawSockaddrInet4)(unsafe.Pointer(&w.to)) = unix.RawSockaddrInet4{Family: unix.AF_INET, Port: 0x3930, Addr: [4]byte{10, 9, 0, byte(210 + i)}}
			w.Respond(resolver.Result{Msg: hit})
		})
	}
	flights.Wait()
	if n := srv.sendErrors.Load(); n == refused {
		t.Error("no deferred response was counted as a send error")
	}
}
