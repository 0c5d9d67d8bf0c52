//go:build linux

package querylog

import (
	"bytes"
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/admin/traffic"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/util/tail"
)

const (
	// keptFailures is how many failed lookups the status shows.
	keptFailures = 10
	// backlog is how far a subscriber may fall behind before lookups are dropped for it.
	backlog = 4096
	// streamPoll is how often Follow reads the datapath's events.
	streamPoll = 50 * time.Millisecond
	// recordPoll is how often WriteRecords does. It runs for as long as the daemon, so it wakes
	// less often. The datapath's buffer then limits it to 9,000 events a second.
	recordPoll = 250 * time.Millisecond
	// log.queries writes at most maxRecords a second, about 100 kB.
	maxRecords = 500
)

// Config configures a [Log]. The functions are called concurrently.
type Config struct {
	// Records selects the responses that are written to Output. The zero value selects none.
	Records config.QueryLog
	Output  slog.Handler
	// Poll passes the datapath's buffered events to [Log.Add].
	Poll func()
	// PodOf returns namespace/name of the pod with an address, or "".
	PodOf func(netip.Addr) string
}

// Log fans responses out to subscribers, and keeps the latest failures. It is safe for concurrent
// use.
type Log struct {
	config  Config
	trace   atomic.Uint32 // the union of the subscribers' datapath.Trace
	records *subscriber   // log.queries

	mu          sync.Mutex
	failed      []entry // oldest first
	subscribers map[*subscriber]datapath.Trace
}

// New returns a Log that collects c.Records for [Log.WriteRecords].
func New(c Config) *Log {
	l := &Log{config: c, records: newSubscriber(new(quota)), subscribers: map[*subscriber]datapath.Trace{}}
	l.subscribe(l.records, traceOf(c.Records))
	return l
}

// Trace returns the events that the subscribers need from the datapath.
func (l *Log) Trace() datapath.Trace { return datapath.Trace(l.trace.Load()) }

type entry struct {
	traffic.Response
	at time.Time
}

type subscriber struct {
	entries chan entry
	quota   *quota        // nil for no limit; guarded by Log.mu
	dropped atomic.Uint64 // cumulative
}

func newSubscriber(q *quota) *subscriber {
	return &subscriber{entries: make(chan entry, backlog), quota: q}
}

// Add logs a response, and never waits for a subscriber. It does not retain r. The zero time means
// now.
func (l *Log) Add(r *traffic.Response, at time.Time) {
	if !r.Failed() && l.Trace() != datapath.TraceAll {
		return
	}
	if at.IsZero() {
		at = time.Now()
	}
	e := entry{Response: *r, at: at}
	e.Name = bytes.Clone(r.Name)

	l.mu.Lock()
	defer l.mu.Unlock()
	if r.Failed() {
		// A retry replaces its predecessor, so that one lookup cannot fill the list.
		l.failed = slices.DeleteFunc(l.failed, func(old entry) bool {
			return old.Client == e.Client && bytes.Equal(old.Name, e.Name)
		})
		l.failed = tail.Append(l.failed, e, keptFailures)
	}
	for s, wants := range l.subscribers {
		if wants != datapath.TraceAll && !r.Failed() {
			continue
		}
		queued := s.offer(e)
		if !queued {
			s.dropped.Add(1)
		}
	}
}

// offer queues e, unless its client has used up its quota or the queue is full.
func (s *subscriber) offer(e entry) (queued bool) {
	if s.quota != nil && !s.quota.take(e.Client) {
		return false
	}
	select {
	case s.entries <- e:
		return true
	default:
		return false
	}
}

// AddDropped reports lookups that never reached the log.
func (l *Log) AddDropped(n uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for s := range l.subscribers {
		s.dropped.Add(n)
	}
}

// subscribe sets the responses that s receives. TraceNone ends its subscription.
func (l *Log) subscribe(s *subscriber, wants datapath.Trace) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if wants == datapath.TraceNone {
		delete(l.subscribers, s)
	} else {
		l.subscribers[s] = wants
	}

	var union datapath.Trace
	for _, wants := range l.subscribers {
		union |= wants
	}
	l.trace.Store(uint32(union))
}

// Failures returns the latest failed lookups, newest first.
func (l *Log) Failures() (lookups []status.Lookup) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range slices.Backward(l.failed) {
		lookups = append(lookups, l.lookup(e))
	}
	return lookups
}

func (l *Log) lookup(e entry) status.Lookup {
	return status.Lookup{
		Time:   e.at,
		Client: e.Client.String(),
		Pod:    l.config.PodOf(e.Client),
		Name:   dnswire.NameString(e.Name),
		Type:   dns.Type(e.Type).String(),
		Rcode:  traffic.RcodeName(int(e.Rcode)),
		Source: e.Source.String(),
		Took:   e.Latency.Seconds(),
		Error:  e.Error,
	}
}

// Filter selects the lookups of [Log.Follow].
type Filter struct {
	Client func(addr netip.Addr, pod string) bool
	Name   string // a substring, in any case
	Failed bool   // only failures
}

// Follow passes new lookups to write, and calls flush every 50 ms, until ctx ends or either fails.
// Lookups that are lost because write is slow are counted in the next one's Missed.
func (l *Log) Follow(ctx context.Context, f Filter, write func(status.Lookup) error, flush func() error) {
	wants := datapath.TraceAll
	if f.Failed {
		wants = datapath.TraceFailures
	}
	l.config.Poll() // drain older events, which this subscriber must not see
	sub := newSubscriber(nil)
	l.subscribe(sub, wants)
	defer l.subscribe(sub, datapath.TraceNone)

	poll := time.Tick(streamPoll)
	name := strings.ToLower(f.Name)
	var reported uint64 // how many of the dropped lookups have appeared in Missed
	for {
		select {
		case <-ctx.Done():
			return
		case <-poll:
			l.config.Poll()
			if err := flush(); err != nil {
				return
			}
		case e := <-sub.entries:
			lookup := l.lookup(e)
			if !strings.Contains(strings.ToLower(lookup.Name), name) || !f.Client(e.Client, lookup.Pod) {
				continue
			}
			lookup.Missed = sub.dropped.Load() - reported
			reported += lookup.Missed
			if err := write(lookup); err != nil {
				return
			}
		}
	}
}
