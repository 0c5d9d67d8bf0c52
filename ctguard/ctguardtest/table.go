// Package ctguardtest provides an in-memory conntrack table for tests that run without
// root. The contract tests in package ctnetlink run against both this fake and the
// kernel.
package ctguardtest

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/internal/util/wakeup"
)

// Requests counts the operations on a [Table], as a proxy for their cost in the kernel.
type Requests struct {
	Dumps      int // table scans
	Deletes    int // flows to be deleted
	Subscribes int
}

// Table is a connection tracking table in memory. It implements
// [ctguard.Table], [ctguard.Events] and [ctguard.Host], and is safe for
// concurrent use. Its zero value is an empty table.
//
// Entries do not expire and have whatever remaining time they were added with.
type Table struct {
	// DumpTime is how long each dump takes.
	DumpTime time.Duration

	mu       sync.Mutex
	flows    map[key]ctguard.Flow
	subs     map[*subscription]bool
	requests Requests
	fail     map[ctguard.Op][]error
	settings ctguard.Settings
}

// key identifies an entry as the kernel does: by tuple and zone.
type key struct {
	proto    uint8
	src, dst netip.AddrPort
	zone     uint16
}

func replyKey(f ctguard.Flow) key {
	return key{proto: f.Proto, src: f.Reply.Src, dst: f.Reply.Dst, zone: max(f.Zone, f.Reply.Zone)}
}

func origKey(f ctguard.Flow) key {
	return key{proto: f.Proto, src: f.Orig.Src, dst: f.Orig.Dst, zone: max(f.Zone, f.Orig.Zone)}
}

// Add creates an entry and notifies subscribers. It fails if either tuple already
// exists.
func (t *Table) Add(f ctguard.Flow) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, o := range t.flows {
		if replyKey(o) == replyKey(f) || origKey(o) == origKey(f) {
			return fmt.Errorf("flow %v: an entry exists: %v", f, o)
		}
	}
	t.announce(f)
	return nil
}

// Announce is like Add but skips the linear search for duplicates.
func (t *Table) Announce(f ctguard.Flow) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.announce(f)
}

// announce implements Announce. The caller holds t.mu.
func (t *Table) announce(f ctguard.Flow) {
	if t.flows == nil {
		t.flows = make(map[key]ctguard.Flow)
	}
	t.flows[replyKey(f)] = f
	for s := range t.subs {
		if !t.settings.NoEvents && slices.Contains(s.ports, f.Orig.Dst.Port()) {
			s.push(f, nil)
		}
	}
}

// Set creates or replaces an entry without an event, like a packet that refreshes its
// timeout.
func (t *Table) Set(f ctguard.Flow) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.flows == nil {
		t.flows = make(map[key]ctguard.Flow)
	}
	t.flows[replyKey(f)] = f
}

// All returns the entries, sorted by original source and destination.
func (t *Table) All() []ctguard.Flow {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.SortedFunc(maps.Values(t.flows), func(a, b ctguard.Flow) int {
		if c := a.Orig.Src.Compare(b.Orig.Src); c != 0 {
			return c
		}
		return a.Orig.Dst.Compare(b.Orig.Dst)
	})
}

// Requests returns the operation counts so far.
func (t *Table) Requests() Requests {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.requests
}

// Subscribers returns the number of open subscriptions.
func (t *Table) Subscribers() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.subs)
}

// Fail queues errors for the next operations of a kind. A failing dump first yields
// half of its entries. Errors for [ctguard.OpEvents] go to the current subscribers.
func (t *Table) Fail(op ctguard.Op, errs ...error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if op == ctguard.OpEvents {
		for s := range t.subs {
			for _, err := range errs {
				s.push(ctguard.Flow{}, err)
			}
		}
		return
	}
	if t.fail == nil {
		t.fail = make(map[ctguard.Op][]error)
	}
	t.fail[op] = append(t.fail[op], errs...)
}

// failure pops the next queued error for op. The caller holds t.mu.
func (t *Table) failure(op ctguard.Op) error {
	if errs := t.fail[op]; len(errs) > 0 {
		t.fail[op] = errs[1:]
		return errs[0]
	}
	return nil
}

// SetHost sets the values that Settings returns.
func (t *Table) SetHost(s ctguard.Settings) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.settings = s
}

// Flows implements [ctguard.Table].
func (t *Table) Flows(ctx context.Context) iter.Seq2[ctguard.Flow, error] {
	return func(yield func(ctguard.Flow, error) bool) {
		if t.DumpTime > 0 {
			time.Sleep(t.DumpTime)
		}
		found, err := t.dump()
		if err != nil {
			found = found[:len(found)/2]
		}
		if ctx.Err() != nil {
			found = nil
			err = context.Cause(ctx)
		}
		for _, f := range found {
			if !yield(f, nil) {
				return
			}
		}
		if err != nil {
			yield(ctguard.Flow{}, err)
		}
	}
}

// dump counts a dump, and returns the UDP entries and the error queued by Fail, if any.
func (t *Table) dump() ([]ctguard.Flow, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.requests.Dumps++
	var found []ctguard.Flow
	for _, f := range t.flows {
		if f.Proto == unix.IPPROTO_UDP {
			found = append(found, f)
		}
	}
	return found, t.failure(ctguard.OpDump)
}

// Delete implements [ctguard.Table].
func (t *Table) Delete(_ context.Context, f ctguard.Flow) (bool, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.requests.Deletes++
	if err := t.failure(ctguard.OpDelete); err != nil {
		return false, err
	}
	_, existed := t.flows[replyKey(f)]
	delete(t.flows, replyKey(f))
	return existed, nil
}

// Settings implements [ctguard.Host].
func (t *Table) Settings() (ctguard.Settings, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.settings
	s.Timeouts = cmp.Or(s.Timeouts, ctguard.DefaultTimeouts())
	return s, t.failure(ctguard.OpHost)
}

// Subscribe implements [ctguard.Events].
func (t *Table) Subscribe(ports []uint16) (ctguard.Subscription, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.requests.Subscribes++
	if err := t.failure(ctguard.OpSubscribe); err != nil {
		return nil, err
	}
	s := &subscription{table: t, ports: slices.Clone(ports), wake: make(chan struct{}, 1)}
	if t.subs == nil {
		t.subs = make(map[*subscription]bool)
	}
	t.subs[s] = true
	return s, nil
}

type event struct {
	flow ctguard.Flow
	err  error
}

type subscription struct {
	table *Table
	ports []uint16
	wake  chan struct{} // signals a change of queue or closed

	// Guarded by table.mu:
	queue  []event
	closed bool
}

// push adds an event, with the table's mutex held.
func (s *subscription) push(f ctguard.Flow, err error) {
	s.queue = append(s.queue, event{flow: f, err: err})
	s.notify()
}

func (s *subscription) notify() {
	wakeup.Signal(s.wake)
}

func (s *subscription) Next() (ctguard.Flow, error) {
	for {
		s.table.mu.Lock()
		if s.closed {
			s.table.mu.Unlock()
			return ctguard.Flow{}, net.ErrClosed
		}
		if len(s.queue) > 0 {
			e := s.queue[0]
			s.queue = s.queue[1:]
			s.table.mu.Unlock()
			return e.flow, e.err
		}
		s.table.mu.Unlock()
		<-s.wake
	}
}

func (s *subscription) Close() error {
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	s.closed = true
	delete(s.table.subs, s)
	s.notify()
	return nil
}
