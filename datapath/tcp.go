//go:build linux

package datapath

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"golang.org/x/sys/unix"
)

// Device is the veth pair between the datapath and the listener.
type Device struct {
	Index, PeerIndex int
	MAC              [6]byte // of Index, where the listener receives
}

// Listener says where pods' TCP connections of one IP family are steered.
type Listener struct {
	Addr netip.AddrPort
	// SNATRange is the range of source addresses that the listener sees. It has 4,096 addresses
	// and is routed to the Device.
	SNATRange netip.Prefix
	// Accepting enables steering of new connections. Open ones do not depend on it.
	Accepting bool
}

// Reflector returns a reserved address of a SNAT range. A connection from the listener's address
// to the listener's port on the reflector arrives at the listener as a pod's would, and so tests
// that path in both directions.
func Reflector(snatRange netip.Prefix) netip.Addr {
	a := snatRange.Addr()
	for range programSnatSNAT_REFLECTOR {
		a = a.Next()
	}
	return a
}

// steering holds the state of TCP steering; see bpf/tcp.h.
type steering struct {
	mu sync.Mutex
	// A SNAT address outlives its lease, since connections still need it to close. When none is
	// free, that of the client that was least recently leased or replayed is reused.
	snatOffsets *simplelru.LRU[Key, programSnat]
	clients     map[programSnat]Key

	hookMu sync.Mutex
	device Device
	hook   hook // on device.PeerIndex
}

const usableSNATAddrs = int(programSnatSNAT_COUNT - programSnatSNAT_FIRST)

// Steer sends the TCP connections of clients with a lease to a listener. Both IP families use the
// same device. If it cannot be used, Steer stops accepting connections and returns an error.
func (d *Datapath) Steer(device Device, l Listener) error {
	s := &d.steering
	s.hookMu.Lock()
	defer s.hookMu.Unlock()
	var attachErr error
	if s.device != device {
		s.detach()
		h, err := d.links.attachProgram(d.objects.DnsguardListener, device.PeerIndex, tcIngress)
		if err != nil {
			attachErr = fmt.Errorf("attach to the listener's interface: %w", err)
		} else {
			s.device = device
			s.hook = h
		}
	}

	value := programListener{
		Address:   kernelAddr(l.Addr.Addr()),
		Port:      l.Addr.Port(),
		SnatRange: kernelAddr(l.SNATRange.Addr()),
		Ifindex:   kernelIndex(device.Index),
		Mac:       programMac{Bytes: device.MAC},
		Accepting: kernelBool(l.Accepting && attachErr == nil),
	}
	familyIndex := kernelBool(l.Addr.Addr().Is6())
	if err := d.objects.Listeners.Put(familyIndex, value); err != nil {
		return fmt.Errorf("steer TCP to %v: %w", l.Addr, err)
	}
	return attachErr
}

func (s *steering) detach() {
	if s.hook != nil {
		_ = s.hook.Close() // fails if the device is gone
	}
	s.device = Device{}
	s.hook = nil
}

func (s *steering) close() {
	s.hookMu.Lock()
	defer s.hookMu.Unlock()
	s.detach()
}

// SetBusy replaces the set of pods, as PodOf identifies them, whose new connections take the
// kube-proxy path because the listener has no capacity for them. The zero address stands for all.
func (d *Datapath) SetBusy(pods map[netip.Addr]bool) {
	veths := map[uint32]uint8{}
	for pod := range pods {
		if ifindex := d.links.pods.owner(pod); ifindex != 0 || !pod.IsValid() {
			veths[kernelIndex(ifindex)] = 1
		}
	}
	_ = syncMap(d.objects.BusyClients, veths) // the listener enforces its limits anyway
}

// ClientOf returns the client behind an address in Listener.SNATRange.
func (d *Datapath) ClientOf(snatAddr netip.Addr) (Key, bool) {
	bytes := snatAddr.As16()
	offset := programSnat(binary.BigEndian.Uint16(bytes[14:])) % programSnatSNAT_COUNT

	d.steering.mu.Lock()
	defer d.steering.mu.Unlock()
	k, ok := d.steering.clients[offset]
	return k, ok
}

// assignSNATAddr gives a client a SNAT address, or marks the one it has as recently used.
func (d *Datapath) assignSNATAddr(k Key) error {
	s := &d.steering
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.snatOffsets == nil {
		s.snatOffsets, _ = simplelru.NewLRU[Key, programSnat](usableSNATAddrs, nil) // the size is positive
		s.clients = map[programSnat]Key{}
	}
	if _, ok := s.snatOffsets.Get(k); ok {
		return nil
	}

	offset := programSnatSNAT_FIRST + programSnat(s.snatOffsets.Len())
	if s.snatOffsets.Len() == usableSNATAddrs {
		var oldest Key
		oldest, offset, _ = s.snatOffsets.GetOldest()
		_ = d.objects.SnatOffsets.Delete(oldest.kernel())
	}
	if err := d.objects.SnatOffsets.Put(k.kernel(), offset); err != nil {
		return fmt.Errorf("assign a SNAT address to %v: %w", k.Client, err)
	}
	s.snatOffsets.Add(k, offset)
	s.clients[offset] = k
	return nil
}

// Ping delivers a bare DNS header over UDP on the device, as if another host had sent it, and waits
// up to 1.5 s for a reply. The source must be routed to the device. Ping needs no eBPF.
func (dev Device) Ping(from netip.Addr, to netip.AddrPort) error {
	const attempts = 3
	client := endpoint{mac: dev.MAC, addr: from, port: firstProbePort}
	server := endpoint{mac: dev.MAC, addr: to.Addr(), port: to.Port()}
	query := udpFrame(nil, client, server, make([]byte, dnsHeaderLen))

	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open a packet socket (it needs the capability NET_RAW): %w", err)
	}
	file := os.NewFile(uintptr(fd), "packet socket")
	defer func() { _ = file.Close() }()
	etherType := binary.NativeEndian.Uint16(query[ethType:])
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Ifindex: dev.PeerIndex, Protocol: etherType}); err != nil {
		return fmt.Errorf("bind a packet socket: %w", err)
	}

	for range attempts {
		err = pingOnce(file, query, client)
		if err == nil {
			break
		}
	}
	return err
}

// pingOnce writes query to a packet socket, and waits for a frame that is addressed to client.
func pingOnce(file *os.File, query frame, client endpoint) error {
	const timeout = 500 * time.Millisecond
	if err := file.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	if _, err := file.Write(query); err != nil {
		return err
	}

	reply := make(frame, ethLen+ip6Len+udpLen) // only the headers are needed
	for {
		if _, err := file.Read(reply); err != nil {
			return err
		}
		if _, dst := reply.endpoints(); dst == client {
			return nil
		}
	}
}
