package datapath

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/cilium/ebpf"
	mdnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Link is the node's end of a pod's link.
type Link struct {
	Name  string
	Index int
	Pod   bool  // else the node's own queries leave by it
	Waits bool  // it is new, and its network plugin may still be at work
	Err   error // why it has no tap: its pod's queries take the ordinary path
}

// links attaches the programs to pods' links: to each veth whose other end is in another network
// namespace, but for the node's own way out (a node may be a container itself).
type links struct {
	objects *programObjects
	clsact  bool // filters, not tcx
	news    *mdnetlink.Conn

	mu        sync.Mutex // guards what follows
	attached  map[int]*attached
	endpoints []netip.Addr // the node's own queries leave by the links that lead there
	owner     *owner       // of clsact filters; nil as long as there are none
	synced    bool
	closed    bool
}

type attached struct {
	Link
	tried time.Time
	hooks []hook
}

// retryAfter is when a link is tried again that would not have the programs, or that is new and waits:
// beside our clsact qdisc there can be no ingress qdisc, which the CNI plugin bandwidth adds, and
// without which it does not let the pod start. Trying makes news, too.
const retryAfter = 10 * time.Second

// hook is one program on one link.
type hook interface {
	// check repairs what others have done.
	check() error
	Close() error
}

func (l *links) init(objects *programObjects, clsact bool) (err error) {
	l.objects, l.clsact, l.attached = objects, clsact || !hasTCX(objects.TapEgress), map[int]*attached{}
	// News of links, and of filters that others add.
	l.news, err = mdnetlink.Dial(unix.NETLINK_ROUTE, &mdnetlink.Config{Groups: unix.RTMGRP_LINK | unix.RTMGRP_TC})
	if err != nil {
		return fmt.Errorf("listen for news of links: %w", err)
	}
	return nil
}

// settle is how long news are collected: a new pod's link is ten of them within milliseconds.
const settle = 10 * time.Millisecond

// follow keeps the programs on all links until close. It compares the whole list each time, so
// that news which the kernel had to drop (ENOBUFS) do no harm.
func (l *links) follow() {
	for {
		l.sync()
		_ = l.news.SetReadDeadline(time.Time{})
		_, err := l.news.Receive()
		for _ = l.news.SetReadDeadline(time.Now().Add(settle)); err == nil; {
			_, err = l.news.Receive()
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) && !errors.Is(err, unix.ENOBUFS) {
			return // closed
		}
	}
}

// sync attaches the programs where they are missing, and forgets links that are gone.
func (l *links) sync() {
	l.mu.Lock() // first: an older list would have new links forgotten
	defer l.mu.Unlock()
	all, err := netlink.LinkList()
	for errors.Is(err, netlink.ErrDumpInterrupted) { // it changed while it was read
		all, err = netlink.LinkList()
	}
	if err != nil || l.closed {
		return // there will be more news
	}
	// The way to the rest of the world: addresses for documentation (RFC 5737, RFC 3849), to which nothing is sent.
	uplinks := linksTo(netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1"))
	toEndpoints := linksTo(l.endpoints...)
	gone := maps.Clone(l.attached)
	for _, link := range all {
		a := link.Attrs()
		pod := link.Type() == "veth" && a.NetNsID >= 0 && !slices.Contains(uplinks, a.Index)
		if !pod && (!slices.Contains(toEndpoints, a.Index) || a.Flags&net.FlagLoopback != 0) {
			continue
		}
		delete(gone, a.Index)
		switch known := l.attached[a.Index]; {
		case known == nil && l.clsact && l.synced:
			l.attached[a.Index] = &attached{Link: Link{Name: a.Name, Index: a.Index, Pod: pod, Waits: true}, tried: time.Now()}
		case known == nil, (known.Waits || known.Err != nil) && time.Since(known.tried) > retryAfter:
			l.attached[a.Index] = l.attach(a, pod)
		case known.Err == nil:
			known.Name = a.Name
			known.check()
		}
	}
	for index, link := range gone {
		link.close() // the kernel has done it, if the link is no more
		delete(l.attached, index)
	}
	if len(gone) > 0 {
		l.forget(gone)
	}
	l.synced = true
}

func (l *links) setEndpoints(endpoints []netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.endpoints = endpoints
}

// linksTo returns the links by which the node reaches some addresses.
func linksTo(addrs ...netip.Addr) (indexes []int) {
	for _, to := range addrs {
		if routes, err := netlink.RouteGet(to.AsSlice()); err == nil && len(routes) > 0 {
			indexes = append(indexes, routes[0].LinkIndex)
		}
	}
	return indexes
}

// isBehind reports whether the node reaches an address by a link, or by the bridge that the link belongs
// to: a pod can send from any address.
func isBehind(a netip.Addr, index int) bool {
	link, err := netlink.LinkByIndex(index)
	to := linksTo(a)
	return err == nil && len(to) > 0 && (to[0] == index || to[0] == link.Attrs().MasterIndex)
}

// attach puts its programs on a link, the one that takes queries last.
func (l *links) attach(a *netlink.LinkAttrs, pod bool) *attached {
	link := &attached{Link: Link{Name: a.Name, Index: a.Index, Pod: pod}, tried: time.Now()}
	programs := []*ebpf.Program{l.objects.TapEgress, l.objects.TapIngress}
	if !pod {
		programs = []*ebpf.Program{l.objects.TapNode}
	}
	for _, p := range programs {
		h, err := l.hook(p, a.Index)
		if err != nil {
			link.close()
			link.Err = fmt.Errorf("attach to link %s: %w", a.Name, err)
			return link
		}
		link.hooks = append(link.hooks, h)
	}
	return link
}

func (l *links) hook(program *ebpf.Program, index int) (hook, error) {
	egress := program != l.objects.TapIngress
	if !l.clsact {
		return attachTCX(program, index, egress)
	}
	if l.owner == nil {
		var err error
		if l.owner, err = newOwner(); err != nil {
			return nil, err
		}
	}
	return attachFilter(program, index, egress, l.owner)
}

func (a *attached) check() {
	for _, h := range a.hooks {
		if a.Err == nil {
			a.Err = h.check()
		}
	}
	if a.Err != nil {
		a.close()
	}
}

func (a *attached) close() {
	for _, h := range slices.Backward(a.hooks) {
		_ = h.Close()
	}
	a.hooks = nil
}

// forget deletes the proofs of clients behind links that are gone: another link may get the index.
func (l *links) forget(gone map[int]*attached) {
	var client programClient
	var proof programProof
	var old []programClient
	for all := l.objects.Proofs.Iterate(); all.Next(&client, &proof); {
		if gone[int(client.Link)] != nil {
			old = append(old, client)
		}
	}
	for _, c := range old {
		_ = l.objects.Proofs.Delete(c)
	}
}

// list returns the links, by name.
func (l *links) list() []Link {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := make([]Link, 0, len(l.attached))
	for _, a := range l.attached {
		all = append(all, a.Link)
	}
	slices.SortFunc(all, func(a, b Link) int { return a.Index - b.Index })
	return all
}

// close takes the programs off all links.
func (l *links) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return
	}
	l.closed = true
	if l.news != nil {
		_ = l.news.Close()
	}
	for _, a := range l.attached {
		a.close()
	}
	if l.owner != nil {
		_ = l.owner.Close()
	}
}
