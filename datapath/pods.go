//go:build linux

package datapath

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"sync"
)

// PodOf returns the address that identifies the pod behind a client's veth, for shares and
// accounting. It is one of the pod's own, and the same whichever source address or IP family the
// pod uses. No two veths have the same one. For an unknown veth it is the source address.
//
// A pod whose addresses are not known and that uses another's gets the placeholder ::%ifindex.
func (d *Datapath) PodOf(k Key) netip.Addr { return d.links.pods.identify(k.Ifindex, k.Client) }

// IsPod reports whether addr belongs to the pod behind a veth, even one that is not in
// Settings.Pods.
func (d *Datapath) IsPod(addr netip.Addr) bool { return d.links.pods.owner(addr) != 0 }

// podTable relates veths and addresses. It is safe for concurrent use.
type podTable struct {
	mu     sync.Mutex
	addrs  map[int][]netip.Addr // by ifindex, for every known veth; disjoint
	ids    map[int]netip.Addr   // the results of identify
	owners map[netip.Addr]int   // the inverse of addrs and ids
}

// identify prefers the first source address that a veth uses. A new pod can query before its
// addresses have been read, and its identity must not change under its open connections.
func (p *podTable) identify(ifindex int, source netip.Addr) netip.Addr {
	p.mu.Lock()
	defer p.mu.Unlock()
	id, ok := p.ids[ifindex]
	if ok {
		return id
	}

	addrs, known := p.addrs[ifindex]
	switch {
	case p.canIdentifyLocked(ifindex, source):
		id = source
	case len(addrs) > 0:
		id = addrs[0]
	default:
		id = netip.IPv6Unspecified().WithZone(strconv.Itoa(ifindex))
	}
	if known {
		p.ids[ifindex] = id
		p.owners[id] = ifindex
	}
	return id
}

// canIdentifyLocked reports whether addr may serve as the identity of a veth: it belongs to the
// veth, or it has no owner and none of the veth's addresses is known.
func (p *podTable) canIdentifyLocked(ifindex int, addr netip.Addr) bool {
	owner := p.owners[addr]
	if owner == ifindex {
		return true
	}
	return owner == 0 && len(p.addrs[ifindex]) == 0
}

// owner returns the veth of an address, or 0.
func (p *podTable) owner(addr netip.Addr) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.owners[addr]
}

// isForeign reports whether addr is known not to belong to the pod behind a veth.
func (p *podTable) isForeign(ifindex int, addr netip.Addr) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if owner := p.owners[addr]; owner != 0 {
		return owner != ifindex
	}
	return len(sameFamily(p.addrs[ifindex], addr)) > 0
}

// update replaces the veths and their addresses. It keeps the identities that they do not
// contradict.
func (p *podTable) update(veths map[int]*veth) {
	p.mu.Lock()
	defer p.mu.Unlock()
	previous := p.ids
	p.addrs = map[int][]netip.Addr{}
	p.ids = map[int]netip.Addr{}
	p.owners = map[netip.Addr]int{}
	for ifindex, v := range veths {
		p.addrs[ifindex] = slices.Clone(v.addrs)
		for _, addr := range v.addrs {
			p.owners[addr] = ifindex
		}
	}
	for ifindex, id := range previous {
		if _, known := p.addrs[ifindex]; known && p.canIdentifyLocked(ifindex, id) {
			p.ids[ifindex] = id
			p.owners[id] = ifindex
		}
	}
}

// assignAddrs sets the addresses of each veth, giving no address to two. reported is Settings.Pods.
// In order of precedence, a veth has:
//
//  1. the reported addresses that the node routes to it;
//  2. the reported addresses that it had before, so that a pod cannot take them later;
//  3. failing both, those configured on its peer, and if some of these are reported, only them.
//
// The neighbour table and the FDB are not consulted: a pod can falsify them with NET_RAW alone.
func assignAddrs(
	veths map[int]*veth,
	reported map[netip.Addr]bool,
	route func(netip.Addr) int,
	configured func(ifindex int) []netip.Addr,
) {
	taken := map[netip.Addr]bool{}
	isTaken := func(a netip.Addr) bool { return taken[a] }
	assign := func(v *veth, addrs []netip.Addr) {
		v.addrs = addrs
		for _, addr := range addrs {
			taken[addr] = true
		}
	}
	onlyReported := func(addrs []netip.Addr) []netip.Addr {
		return slices.DeleteFunc(slices.Clone(addrs), func(a netip.Addr) bool { return !reported[a] })
	}

	// Rules 1 and 2.
	routed := map[int][]netip.Addr{}
	for addr := range reported {
		if ifindex := route(addr); veths[ifindex] != nil {
			routed[ifindex] = append(routed[ifindex], addr)
			taken[addr] = true
		}
	}
	for ifindex, v := range veths {
		kept := slices.DeleteFunc(onlyReported(v.addrs), isTaken)
		assign(v, append(routed[ifindex], kept...))
	}

	// Rule 3.
	claims := map[int][]netip.Addr{}
	for ifindex, v := range veths {
		if len(v.addrs) == 0 {
			claims[ifindex] = configured(ifindex)
		}
	}
	// Fewest addresses first: a pod with NET_ADMIN can add a neighbour's address to its own.
	fewestFirst := func(a, b int) int {
		return cmp.Or(cmp.Compare(len(claims[a]), len(claims[b])), cmp.Compare(a, b))
	}
	for _, ifindex := range slices.SortedFunc(maps.Keys(claims), fewestFirst) {
		addrs := slices.DeleteFunc(claims[ifindex], isTaken)
		if confirmed := onlyReported(addrs); len(confirmed) > 0 {
			addrs = confirmed
		}
		assign(veths[ifindex], addrs)
	}
}
