//go:build linux

package datapath

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf"
	mdnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// LinkState says whether a pod's veth is intercepted.
type LinkState uint8

// The states of a veth. LinkWaiting and LinkBandwidthLimited only occur before Linux 6.6.
const (
	LinkWaiting LinkState = iota // the CNI plugins may still be configuring it
	LinkAttached
	LinkBandwidthLimited // see Settings.BandwidthLimited
	LinkFailed           // see Link.Err
	LinkNetkit           // see Link.Err
	LinkEntry            // a DNS pod's; see Dataplane.Local
)

// exempt reports whether a veth in this state is deliberately not intercepted.
func (s LinkState) exempt() bool {
	return s == LinkBandwidthLimited || s == LinkNetkit || s == LinkEntry
}

// Link is the node's end of a pod's veth.
type Link struct {
	Name  string
	Index int
	State LinkState
	Err   error
}

const (
	// cniGrace delays adding a clsact qdisc to a new veth, unless it is reported earlier. The
	// bandwidth plugin fails the pod's sandbox if it cannot add its ingress qdisc, and can be
	// configured to add one to every pod.
	cniGrace = 10 * time.Second
	// attachRetry is the interval between attempts to attach to a veth, or to reconcile at all.
	attachRetry = 10 * time.Second
	// debounce coalesces the dozen netlink events of a new pod.
	debounce = 5 * time.Millisecond
	// pausePerVeth is the minimum time between reconciliations, for each veth. They cost under
	// 100 µs per veth, so pod churn or a flapping interface takes at most a tenth of a CPU.
	pausePerVeth = time.Millisecond
	// Routes are not watched, because large clusters change them constantly. They are read again
	// shortly after each event, when the CNI plugin has finished, and then periodically.
	resyncAfterEvent, resyncInterval = time.Second, time.Minute
	// counterRetention lets a poller read the final counters of a removed veth.
	counterRetention = 5 * time.Second
)

// links reconciles everything that depends on the node's interfaces: attachments, the node's MACs
// and the pods' addresses. Attaching can take seconds, so other goroutines only exchange
// snapshots with it.
type links struct {
	objects *programObjects
	clsact  bool          // the kernel has no tcx
	grace   time.Duration // cniGrace, except in tests
	events  *mdnetlink.Conn
	wake    chan struct{}

	settings atomic.Pointer[Settings]
	watched  atomic.Pointer[map[netip.Addr]bool] // the endpoints as of the last watchEntries
	pods     podTable
	status   atomic.Pointer[linksStatus]

	// Owned by run.
	veths    map[int]*veth
	entries  map[int]hook
	active   bool                // the previous reconciliation had servers to intercept
	reported map[netip.Addr]bool // its Settings.Pods
}

type linksStatus struct {
	settings *Settings
	links    []Link
	warning  error
}

type veth struct {
	Link
	notBefore time.Time // of the next attempt to attach
	hooks     []hook
	addrs     []netip.Addr        // see assignAddrs
	olderPods map[netip.Addr]bool // Settings.Pods before the veth appeared; nil once attached
}

// Links returns the pods' veths as of the last reconciliation, ordered by index.
func (d *Datapath) Links() []Link { return slices.Clone(d.links.status.Load().links) }

// Synced reports whether the last Update has been applied to all veths.
func (d *Datapath) Synced() bool { return d.links.status.Load().settings == d.links.settings.Load() }

// Warning returns the problems of the last reconciliation that do not concern a single veth.
func (d *Datapath) Warning() error { return d.links.status.Load().warning }

func (l *links) init(objects *programObjects) (err error) {
	l.objects, l.clsact, l.grace = objects, !hasTCX(objects.DnsguardEgress), cniGrace
	l.wake, l.veths, l.entries = make(chan struct{}, 1), map[int]*veth{}, map[int]hook{}
	l.settings.Store(&Settings{})
	l.watched.Store(new(map[netip.Addr]bool))
	l.status.Store(&linksStatus{})
	l.events, err = mdnetlink.Dial(unix.NETLINK_ROUTE, &mdnetlink.Config{Groups: unix.RTMGRP_LINK | unix.RTMGRP_TC})
	if err != nil {
		return fmt.Errorf("subscribe to interface events: %w", err)
	}
	return nil
}

func (l *links) update(s *Settings) {
	l.settings.Store(s)
	l.trigger()
}

func (l *links) trigger() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// watch triggers a reconciliation for every netlink event. Their contents are not needed, so an
// overrun of the socket (ENOBUFS) is just another trigger.
func (l *links) watch(stop <-chan struct{}) {
	for !isClosed(stop) {
		_, err := l.events.Receive()
		l.trigger()
		if err != nil {
			time.Sleep(debounce)
		}
	}
}

func (l *links) run(stop <-chan struct{}, removed func(ifindex int)) {
	go l.watch(stop)
	for resync := resyncAfterEvent; ; {
		status := &linksStatus{settings: l.settings.Load()}
		status.warning = l.reconcile(status.settings, stop, removed)
		if status.warning != nil {
			resync = min(resync, attachRetry)
		}
		for _, ifindex := range slices.Sorted(maps.Keys(l.veths)) {
			v := l.veths[ifindex]
			status.links = append(status.links, v.Link)
			if v.pending() {
				resync = min(resync, max(time.Until(v.notBefore), resyncAfterEvent))
			}
		}
		l.status.Store(status)
		earliest := time.Now().Add(time.Duration(len(l.veths)) * pausePerVeth)
		select {
		case <-l.wake:
			time.Sleep(max(debounce, time.Until(earliest)))
			select {
			case <-l.wake: // the next reconciliation also covers the events during the sleep
			default:
			}
			resync = resyncAfterEvent
		case <-time.After(resync):
			resync = resyncInterval
		case <-stop:
			return
		}
	}
}

func (l *links) reconcile(s *Settings, stop <-chan struct{}, removed func(ifindex int)) error {
	t, err := readTopology()
	if err != nil {
		return err
	}
	routes, err := netlink.NewHandle(unix.NETLINK_ROUTE) // one socket for hundreds of lookups
	if err != nil {
		return fmt.Errorf("open a netlink socket: %w", err)
	}
	defer routes.Close()
	var notBefore time.Time // only veths that appear while the programs are in use get cniGrace
	if l.clsact && l.active {
		notBefore = time.Now().Add(l.grace)
	}
	if l.active = len(s.Servers) > 0 && (s.Dataplane == nil || !l.clsact); !l.active {
		clear(t.pods)
		clear(t.entries)
	}
	reset := func(v *veth) {
		removed(v.Index) // first, so that the Handler writes no lease after they are deleted
		err = errors.Join(err, l.remove(v))
	}
	for ifindex, v := range l.veths {
		if _, exists := t.pods[ifindex]; !exists || !v.intact() {
			reset(v)
			delete(l.veths, ifindex)
		}
	}
	for ifindex, pod := range t.pods {
		if l.veths[ifindex] == nil {
			l.veths[ifindex] = &veth{Link: Link{Index: ifindex}, notBefore: notBefore, olderPods: l.reported}
		}
		l.veths[ifindex].Name = pod.name
	}
	l.reported = s.Pods
	assignAddrs(l.veths, s.Pods, func(a netip.Addr) int { return directRoute(routes, a) }, t.peerAddrs)
	l.pods.update(l.veths)

	err = errors.Join(err, syncMap(l.objects.NodeMacs, t.macs), syncMap(l.objects.OvsPorts, l.primaryPorts(t.ovsPorts)))
	entries := s.Dataplane.entries(t, l.pods.owner)
	for _, v := range l.veths {
		switch state, why := l.exemption(v, s, t, entries); {
		case state.exempt() && v.State != state:
			reset(v)
			v.State, v.Err, err = state, why, errors.Join(err, removeLeftovers(v.Index))
		case !state.exempt() && v.State.exempt():
			v.State, v.Err, v.notBefore = LinkWaiting, nil, notBefore
		}
	}
	err = errors.Join(err, l.watchEntries(s.Dataplane, entries))
	for _, v := range l.veths {
		due := time.Now().After(v.notBefore) || v.State == LinkWaiting && v.reportedIn(s.Pods)
		if v.pending() && due && !isClosed(stop) {
			l.attach(v)
		}
	}
	return err
}

// exemption returns the state of a veth that must not be intercepted, with its Link.Err, and
// LinkWaiting for any other.
func (l *links) exemption(v *veth, s *Settings, t *topology, entries map[int]entryInterface) (LinkState, error) {
	_, isEntry := entries[v.Index]
	switch {
	case t.pods[v.Index].netkit: // the plugin's programs run before tc's, so a probe would skip the policies
		return LinkNetkit, fmt.Errorf("%s is a netkit device, which dnsguard does not support", v.Name)
	case isEntry:
		return LinkEntry, nil
	case l.clsact && slices.ContainsFunc(v.addrs, func(a netip.Addr) bool { return slices.Contains(s.BandwidthLimited, a) }):
		return LinkBandwidthLimited, nil
	}
	return LinkWaiting, nil
}

// primaryPorts returns those ports of Open vSwitch that have a Pod's address. The others are on
// secondary or foreign networks, where the ClusterIP may belong to another server.
func (l *links) primaryPorts(ports map[uint32]uint8) map[uint32]uint8 {
	primary := maps.Clone(ports)
	maps.DeleteFunc(primary, func(ifindex uint32, _ uint8) bool {
		v := l.veths[int(ifindex)]
		return v == nil || !slices.ContainsFunc(v.addrs, func(a netip.Addr) bool { return l.reported[a] })
	})
	return primary
}

func (l *links) attach(v *veth) {
	v.State, v.Err, v.olderPods = LinkAttached, nil, nil
	if err := l.attachPrograms(v); err != nil {
		v.State, v.Err = LinkFailed, fmt.Errorf("attach to %s: %w", v.Name, errors.Join(err, v.detach()))
		v.notBefore = time.Now().Add(attachRetry)
	}
}

// attachPrograms attaches the egress program first, because probes and reinjection depend on it.
func (l *links) attachPrograms(v *veth) error {
	if err := l.objects.Veths.Put(kernelIndex(v.Index), programVeth{}); err != nil {
		return err
	}
	for _, program := range []*ebpf.Program{l.objects.DnsguardEgress, l.objects.DnsguardIngress} {
		h, err := l.attachProgram(program, v.Index, program == l.objects.DnsguardIngress)
		if err != nil {
			return err
		}
		v.hooks = append(v.hooks, h)
	}
	return nil
}

// remove detaches from a veth and deletes all state for its index, which the kernel may reuse.
func (l *links) remove(v *veth) error {
	err := v.detach()
	_ = l.objects.Veths.Delete(kernelIndex(v.Index)) // absent if it was never attached
	deleteClients(l.objects.Leases, clientsOn(l.objects.Leases, v.Index))
	counted := clientsOn(l.objects.ClientUsage, v.Index)
	time.AfterFunc(counterRetention, func() { deleteClients(l.objects.ClientUsage, counted) })
	return err
}

// pending reports whether the programs have yet to be attached.
func (v *veth) pending() bool { return v.State == LinkWaiting || v.State == LinkFailed }

// reportedIn reports whether kubelet has published the veth's address, which it does after the last
// CNI plugin. An address that was published before the veth appeared is a previous sandbox's.
func (v *veth) reportedIn(pods map[netip.Addr]bool) bool {
	return slices.ContainsFunc(v.addrs, func(a netip.Addr) bool { return pods[a] && !v.olderPods[a] })
}

// intact reports whether the programs that were attached still are.
func (v *veth) intact() bool {
	return !slices.ContainsFunc(v.hooks, func(h hook) bool { return h.check() != nil })
}

func (v *veth) detach() (err error) {
	for _, h := range slices.Backward(v.hooks) {
		err = errors.Join(err, h.Close())
	}
	v.hooks = nil
	if err != nil {
		return fmt.Errorf("detach from %s: %w", v.Name, err)
	}
	return nil
}

// close detaches from all interfaces. run must have returned.
func (l *links) close() (err error) {
	if l.events != nil {
		err = l.events.Close()
	}
	for _, v := range l.veths {
		err = errors.Join(err, v.detach())
	}
	return errors.Join(err, l.watchEntries(nil, nil))
}
