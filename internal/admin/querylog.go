package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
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
)

const (
	// keptFailures is how many failed lookups the status shows.
	keptFailures = 10
	// logBacklog is how far a subscriber may fall behind before lookups are dropped for it.
	logBacklog = 4096
	// streamPoll is how often /log reads the datapath's events. log.queries runs for good, so it
	// trades wake-ups for a limit of 9,000 events a second.
	streamPoll, recordPoll = 50 * time.Millisecond, 250 * time.Millisecond
	// log.queries writes at most maxRecords a second, about 100 kB.
	maxRecords = 500
)

// queryLog fans responses out to subscribers, and keeps the latest failures.
type queryLog struct {
	trace atomic.Uint32 // the union of the subscribers' datapath.Trace

	mu          sync.Mutex
	failed      []logEntry // oldest first
	subscribers map[*subscriber]datapath.Trace
}

type logEntry struct {
	traffic.Response
	at time.Time
}

type subscriber struct {
	entries chan logEntry
	quota   *quota        // nil for no limit; guarded by queryLog.mu
	dropped atomic.Uint64 // cumulative
}

func newSubscriber(q *quota) *subscriber {
	return &subscriber{entries: make(chan logEntry, logBacklog), quota: q}
}

// quota limits the records of each second. A client gets no more than remain unused, so n concurrent
// floods leave 1/(n+1) of the records to other clients (the dynamic threshold of Choudhury and Hahne).
type quota struct {
	start   time.Time
	total   int
	clients map[netip.Addr]int
}

func (q *quota) take(client netip.Addr) bool {
	if now := time.Now(); now.Sub(q.start) >= time.Second {
		*q = quota{start: now, clients: map[netip.Addr]int{}}
	}
	if q.clients[client] >= maxRecords-q.total {
		return false
	}
	q.total++
	q.clients[client]++
	return true
}

// add never waits for a subscriber. The zero time means now.
func (l *queryLog) add(r *traffic.Response, at time.Time) {
	if !r.Failed() && datapath.Trace(l.trace.Load()) != datapath.TraceAll {
		return
	}
	if at.IsZero() {
		at = time.Now()
	}
	e := logEntry{*r, at}
	e.Name = bytes.Clone(r.Name)
	l.mu.Lock()
	defer l.mu.Unlock()
	if r.Failed() {
		// A retry replaces its predecessor, so that one lookup cannot fill the list.
		l.failed = slices.DeleteFunc(l.failed, func(old logEntry) bool { return old.Client == e.Client && bytes.Equal(old.Name, e.Name) })
		l.failed = appendLast(l.failed, e, keptFailures)
	}
	for s, wants := range l.subscribers {
		if (wants == datapath.TraceAll || r.Failed()) && !s.offer(e) {
			s.dropped.Add(1)
		}
	}
}

func (s *subscriber) offer(e logEntry) bool {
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

// appendLast appends v and keeps the last n elements. It does not overwrite existing elements, so
// earlier copies of the slice stay valid.
func appendLast[T any](s []T, v T, n int) []T { return append(s[max(0, len(s)+1-n):], v) }

// addDropped reports lookups that never reached the log.
func (l *queryLog) addDropped(n uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for s := range l.subscribers {
		s.dropped.Add(n)
	}
}

// subscribe sets the responses that s receives. TraceNone ends its subscription.
func (l *queryLog) subscribe(s *subscriber, wants datapath.Trace) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.subscribers == nil {
		l.subscribers = map[*subscriber]datapath.Trace{}
	}
	if l.subscribers[s] = wants; wants == datapath.TraceNone {
		delete(l.subscribers, s)
	}
	var union datapath.Trace
	for _, wants := range l.subscribers {
		union |= wants
	}
	l.trace.Store(uint32(union))
}

func (l *queryLog) failures() []logEntry {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.failed)
}

func (s *State) lookup(e logEntry) status.Lookup {
	return status.Lookup{
		Time: e.at, Client: e.Client.String(), Pod: s.Cluster.Clients[e.Client].Pod(),
		Name: dnswire.NameString(e.Name), Type: dns.Type(e.Type).String(), Rcode: traffic.RcodeName(int(e.Rcode)),
		Source: e.Source.String(), Took: e.Latency.Seconds(), Error: e.Error,
	}
}

// streamLog writes one [status.Lookup] per line until the client disconnects.
func (srv *Server) streamLog(w http.ResponseWriter, r *http.Request) {
	if err := srv.state.Load().checkClient(r.FormValue("client")); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	selected, name := srv.state.Load().clientFilter(r.FormValue("client")), strings.ToLower(r.FormValue("name"))
	sub, wants := newSubscriber(nil), datapath.TraceAll
	if r.FormValue("failed") == "true" {
		wants = datapath.TraceFailures
	}
	srv.readEvents() // older events are not part of this log
	srv.queries.subscribe(sub, wants)
	defer srv.queries.subscribe(sub, datapath.TraceNone)
	conn, out, poll := http.NewResponseController(w), json.NewEncoder(w), time.Tick(streamPoll)
	for reported := uint64(0); ; {
		select {
		case <-r.Context().Done():
			return
		case <-poll:
			srv.readEvents()
			if conn.SetWriteDeadline(time.Now().Add(httpTimeout)) != nil || conn.Flush() != nil {
				return
			}
		case e := <-sub.entries:
			l := srv.state.Load().lookup(e)
			if !strings.Contains(strings.ToLower(l.Name), name) || !selected(e.Client, l.Pod) {
				continue
			}
			l.Missed = sub.dropped.Load() - reported
			reported += l.Missed
			if out.Encode(l) != nil {
				return
			}
		}
	}
}

// subscribeRecords applies log.queries.
func (srv *Server) subscribeRecords(queries config.QueryLog) {
	wants := map[config.QueryLog]datapath.Trace{config.QueriesFailures: datapath.TraceFailures, config.QueriesAll: datapath.TraceAll}[queries]
	srv.queries.subscribe(srv.records, wants)
	if wants == datapath.TraceNone {
		srv.recordTicker.Stop()
	} else {
		srv.recordTicker.Reset(recordPoll)
	}
}

// writeRecords writes the records of log.queries until ctx ends and none is left. It may block for
// as long as the output does.
func (srv *Server) writeRecords(ctx context.Context) {
	for reported := uint64(0); ctx.Err() == nil || len(srv.records.entries) > 0; {
		select {
		case <-ctx.Done():
		case <-srv.recordTicker.C:
			srv.readEvents()
		case e := <-srv.records.entries:
			dropped := srv.records.dropped.Load() - reported
			if srv.opts.QueryLog.Handle(ctx, record(srv.state.Load().lookup(e), dropped)) != nil {
				srv.records.dropped.Add(1)
				continue
			}
			reported += dropped
		}
	}
}

// record returns l with the keys of its JSON encoding.
func record(l status.Lookup, dropped uint64) slog.Record {
	r := slog.NewRecord(l.Time, slog.LevelInfo, "query", 0)
	r.Add("client", l.Client, "pod", l.Pod, "name", l.Name, "type", l.Type, "rcode", l.Rcode, "source", l.Source, "seconds", l.Took)
	if l.Error != "" {
		r.Add("error", l.Error)
	}
	if dropped > 0 {
		r.Add("missed", dropped)
	}
	return r
}
