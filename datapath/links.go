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

	mdnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/internal/util/wakeup"
)

// LinkState says whether a pod's veth is intercepted.
type LinkState uint8

// The states of a veth. LinkWaiting and LinkBandwidthLimited only occur without tcx.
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
	// cniGrace delays adding a clsact qdisc to a new veth, unless kubelet reports its address
	// earlier. The bandwidth plugin fails the pod's sandbox if it cannot add its ingress qdisc, and
	// can be configured to add one to every pod.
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
	resyncAfterEvent = time.Second
	resyncInterval   = time.Minute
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
	reported map[netip.Addr]bool // Settings.Pods at the previous reconciliation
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
	l.objects = objects
	l.clsact = !hasTCX(objects.DnsguardEgress)
	l.grace = cniGrace
	l.wake = make(chan struct{}, 1)
	l.veths = map[int]*veth{}
	l.entries = map[int]hook{}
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
	wakeup.Signal(l.wake)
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

// run reconciles after each event and periodically, until stop is closed.
func (l *links) run(stop <-chan struct{}, removed func(ifindex int)) {
	go l.watch(stop)
	resync := resyncAfterEvent
	for {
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

// reconcile applies s to the node's current interfaces. It calls removed for each veth that is gone
// or no longer intercepted. An error on one interface does not keep it from handling the others.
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
	supported := s.Dataplane == nil || !l.clsact // see SupportsDataplane
	l.active = len(s.Servers) > 0 && supported
	if !l.active { // detach from everything
		clear(t.pods)
		clear(t.entries)
	}

	err = l.pruneVeths(t, removed)
	l.addVeths(t, notBefore)
	l.reported = s.Pods
	assignAddrs(l.veths, s.Pods, func(a netip.Addr) int { return directRoute(routes, a) }, t.peerAddrs)
	l.pods.update(l.veths)

	err = errors.Join(err, syncMap(l.objects.NodeMacs, t.macs), syncMap(l.objects.OvsPorts, l.primaryPorts(t.ovsPorts)))

	entries := s.Dataplane.entries(t, l.pods.owner)
	for _, v := range l.veths {
		state, why := l.exemption(v, s, t, entries)
		switch {
		case state.exempt() && v.State != state:
			err = errors.Join(err, l.remove(v, removed), removeLeftovers(v.Index))
			v.State = state
			v.Err = why
		case !state.exempt() && v.State.exempt():
			v.State = LinkWaiting
			v.Err = nil
			v.notBefore = notBefore
		}
	}
	err = errors.Join(err, l.watchEntries(s.Dataplane, entries))

	for _, v := range l.veths {
		if v.pending() && v.due(s.Pods) && !isClosed(stop) {
			l.attach(v)
		}
	}
	return err
}

// pruneVeths forgets the veths that are gone or have lost a program. addVeths treats the latter as
// new.
func (l *links) pruneVeths(t *topology, removed func(ifindex int)) (err error) {
	for ifindex, v := range l.veths {
		if _, exists := t.pods[ifindex]; !exists || !v.intact() {
			err = errors.Join(err, l.remove(v, removed))
			delete(l.veths, ifindex)
		}
	}
	return err
}

// addVeths starts tracking the new veths in t, and updates the names of all.
func (l *links) addVeths(t *topology, notBefore time.Time) {
	for ifindex, pod := range t.pods {
		if l.veths[ifindex] == nil {
			l.veths[ifindex] = &veth{Link: Link{Index: ifindex}, notBefore: notBefore, olderPods: l.reported}
		}
		l.veths[ifindex].Name = pod.name
	}
}

// exemption returns the state of a veth that must not be intercepted, with its Link.Err, and
// LinkWaiting for any other.
func (l *links) exemption(v *veth, s *Settings, t *topology, entries map[int]entryInterface) (LinkState, error) {
	_, isEntry := entries[v.Index]
	isLimited := func(a netip.Addr) bool { return slices.Contains(s.BandwidthLimited, a) }
	switch {
	case t.pods[v.Index].netkit: // the plugin's programs run before tc's, so a probe would skip the policies
		return LinkNetkit, fmt.Errorf("%s is a netkit device, which dnsguard does not support", v.Name)
	case isEntry:
		return LinkEntry, nil
	case l.clsact && slices.ContainsFunc(v.addrs, isLimited):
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
	v.State = LinkAttached
	v.Err = nil
	v.olderPods = nil
	if err := l.attachPrograms(v); err != nil {
		err = errors.Join(err, v.detach())
		v.State = LinkFailed
		v.Err = fmt.Errorf("attach to %s: %w", v.Name, err)
		v.notBefore = time.Now().Add(attachRetry)
	}
}

// attachPrograms attaches the egress program first, because probes and reinjection depend on it.
func (l *links) attachPrograms(v *veth) error {
	if err := l.objects.Veths.Put(kernelIndex(v.Index), programVeth{}); err != nil {
		return err
	}

	egress, err := l.attachProgram(l.objects.DnsguardEgress, v.Index, tcEgress)
	if err != nil {
		return err
	}
	v.hooks = append(v.hooks, egress)

	ingress, err := l.attachProgram(l.objects.DnsguardIngress, v.Index, tcIngress)
	if err != nil {
		return err
	}
	v.hooks = append(v.hooks, ingress)
	return nil
}

// remove detaches from a veth and deletes all state for its index, which the kernel may reuse.
func (l *links) remove(v *veth, removed func(ifindex int)) error {
	removed(v.Index) // first, so that the Handler writes no lease after the leases are deleted
	err := v.detach()
	_ = l.objects.Veths.Delete(kernelIndex(v.Index)) // absent if it was never attached
	deleteClients(l.objects.Leases, clientsOn(l.objects.Leases, v.Index))
	l.deleteProbes(v.Index)
	counted := clientsOn(l.objects.ClientUsage, v.Index)
	time.AfterFunc(counterRetention, func() { deleteClients(l.objects.ClientUsage, counted) })
	return err
}

// deleteProbes forgets the probes in flight on a veth. A late reply would otherwise admit the next
// pod that gets the same index and address.
func (l *links) deleteProbes(ifindex int) {
	scanHash(l.objects.Probes, func(key programProbeKey, p *programProbe) {
		if int(p.Client.Ifindex) == ifindex {
			_ = l.objects.Probes.Delete(key) // fails only if the key is already gone
		}
	})
}

// pending reports whether the programs have yet to be attached.
func (v *veth) pending() bool { return v.State == LinkWaiting || v.State == LinkFailed }

// due reports whether it is time to attach to a pending veth. pods is Settings.Pods.
func (v *veth) due(pods map[netip.Addr]bool) bool {
	if time.Now().After(v.notBefore) {
		return true
	}
	return v.State == LinkWaiting && v.reportedIn(pods)
}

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
