package datapath

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// MaxHold is how long a Handler may keep a packet. After that it is considered hung until it
	// ends the packet. This must exceed any delay that a client can cause: an access probe, a
	// search-list expansion and an upstream timeout add up to almost 8 s.
	MaxHold = 15 * time.Second
	// drainTimeout is how long Close waits for the Handler to end its packets.
	drainTimeout = time.Second
	// maxInFlight bounds the memory of packets in flight, which is under 1 KiB each.
	maxInFlight = 8192
	// vethShare is how many of them a veth may have once half are in use. It covers the parallel
	// lookups of a busy pod; the rest of a larger burst is reinjected.
	vethShare = 128
)

// inFlight is the set of packets that the Handler owns.
type inFlight struct {
	mu      sync.Mutex
	packets map[*Packet]struct{}
	perVeth map[int]int
}

// add returns false if the set is full, or the packet's veth has used up its share.
func (f *inFlight) add(p *Packet) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.packets) >= maxInFlight || len(f.packets) >= maxInFlight/2 && f.perVeth[p.Ifindex] >= vethShare {
		return false
	}
	if f.packets == nil {
		f.packets, f.perVeth = map[*Packet]struct{}{}, map[int]int{}
	}
	f.packets[p] = struct{}{}
	f.perVeth[p.Ifindex]++
	return true
}

func (f *inFlight) remove(p *Packet) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, ok := f.packets[p]; !ok {
		return
	}
	delete(f.packets, p)
	if f.perVeth[p.Ifindex]--; f.perVeth[p.Ifindex] == 0 {
		delete(f.perVeth, p.Ifindex)
	}
}

func (f *inFlight) list() []*Packet {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Collect(maps.Keys(f.packets))
}

// runWatchdog writes the heartbeat while the Handler makes progress, and fails open while it
// does not. It never calls the Handler, so it cannot hang with it.
func (d *Datapath) runWatchdog() {
	tick := time.NewTicker(d.conf.HeartbeatTimeout / 10)
	defer tick.Stop()
	for {
		if d.hung() {
			d.failOpen(ReasonDaemonSlow)
		} else {
			atomic.StoreUint64(&d.control.Heartbeat, d.now())
		}
		select {
		case <-tick.C:
		case <-d.stop:
			d.drain()
			return
		}
	}
}

// hung reports whether the Handler is blocked in a call or holds a packet for too long.
func (d *Datapath) hung() bool {
	// A call takes microseconds. The margin is for a node that is short of CPU.
	if t := d.busySince.Load(); t != 0 && d.since(t) > d.conf.HeartbeatTimeout/2 {
		return true
	}
	now := d.now()
	return slices.ContainsFunc(d.inFlight.list(), func(p *Packet) bool { return p.received+nanos(MaxHold) < now })
}

// failOpen stops the heartbeat and reinjects every packet that is waiting for the Handler.
func (d *Datapath) failOpen(why Reason) {
	atomic.StoreUint64(&d.control.Heartbeat, 0)
	for r, ok := d.nextRecord(); ok; r, ok = d.nextRecord() {
		if !r.isProbeReply() {
			d.reinject(r.packet(0), why)
		}
	}
	for _, p := range d.inFlight.list() {
		if !p.ended.Swap(true) {
			d.reinject(p, why)
		}
	}
}

// drain stops the heartbeat and ends all packets, preferably with the Handler's answers.
func (d *Datapath) drain() {
	const poll = 10 * time.Millisecond
	atomic.StoreUint64(&d.control.Heartbeat, 0)
	for range drainTimeout / poll {
		time.Sleep(poll) // first, because a running program may still have seen the heartbeat
		if len(d.inFlight.list()) == 0 {
			break
		}
	}
	d.failOpen(ReasonShutdown)
	time.Sleep(poll) // reinjected frames pass the ingress program asynchronously
}

// Check returns an error if the kernel bypasses all queries for lack of a heartbeat.
func (d *Datapath) Check() error {
	if t := atomic.LoadUint64(&d.control.Heartbeat); t == 0 || d.since(t) > d.conf.HeartbeatTimeout {
		return errors.New("the datapath has no heartbeat, so queries bypass the cache: dnsguard is hung or short of CPU")
	}
	return nil
}
