package datapath

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"
)

// endpointGrace is how long the veth of a removed endpoint stays exempt. With direct server
// return, a terminating DNS pod sends its last replies from the Service's address.
const endpointGrace = time.Minute

// localEndpoints records the veths of the kube-dns endpoints on this node. A record is not revised
// while its veth exists, so a pod that claims the address later gains nothing.
type localEndpoints map[netip.Addr]localEndpoint

type localEndpoint struct {
	veths   []int
	removed time.Time // zero while it is serving
}

// spoofRules is the desired state of bpf/spoof.h.
type spoofRules struct {
	sources map[programSource]uint8
	ports   uint64
	exempt  map[uint32]uint8
	// unprotected endpoints may be behind any veth. Dropping their packets could break DNS.
	unprotected []netip.Addr
}

func (r *spoofRules) protect(source netip.AddrPort, role uint8) {
	r.sources[programSource{Address: kernelAddr(source.Addr()), Port: uint32(source.Port())}] = role
	r.sources[programSource{Address: kernelAddr(source.Addr())}] = role
	r.ports |= 1 << (source.Port() % 64)
}

// rules updates the records and returns the rules for s.
func (e localEndpoints) rules(s *Settings, locate func(netip.Addr) ([]int, bool), now time.Time) spoofRules {
	r := spoofRules{sources: map[programSource]uint8{}, exempt: map[uint32]uint8{}}
	for _, addr := range s.ServiceIPs {
		r.protect(netip.AddrPortFrom(addr, dnsPort), uint8(programRoleROLE_SERVICE))
	}
	for addr, local := range e {
		if local.removed.IsZero() {
			e[addr] = localEndpoint{local.veths, now} // undone below if it is still serving
		} else if now.Sub(local.removed) >= endpointGrace {
			delete(e, addr)
		}
	}
	for _, source := range s.Endpoints {
		veths, known := e[source.Addr()].veths, true
		if len(veths) == 0 {
			veths, known = locate(source.Addr())
		}
		if len(veths) > 0 {
			e[source.Addr()] = localEndpoint{veths: veths}
		}
		if known {
			r.protect(source, uint8(programRoleROLE_ENDPOINT))
		} else {
			r.unprotected = append(r.unprotected, source.Addr())
		}
	}
	for _, local := range e {
		for _, ifindex := range local.veths {
			r.exempt[kernelIndex(ifindex)] = 1
		}
	}
	return r
}

func (e localEndpoints) removeVeth(ifindex int) {
	maps.DeleteFunc(e, func(_ netip.Addr, local localEndpoint) bool { return slices.Contains(local.veths, ifindex) })
}

// applySpoofRules writes the exemptions first, so that a new endpoint loses no packet.
func (l *links) applySpoofRules(r spoofRules) error {
	err := syncMap(l.objects.EndpointVeths, r.exempt)
	if err == nil {
		err = syncMap(l.objects.ProtectedSources, r.sources)
	}
	if err != nil {
		atomic.StoreUint64(&l.control.ProtectedPorts, 0)
		return fmt.Errorf("anti-spoofing is off: %w", err)
	}
	atomic.StoreUint64(&l.control.ProtectedPorts, r.ports)
	if len(r.unprotected) > 0 {
		return fmt.Errorf("pods can spoof the kube-dns endpoints %v, which are on the pods' bridge but behind no known veth: deny untrusted pods NET_RAW", r.unprotected)
	}
	return nil
}
