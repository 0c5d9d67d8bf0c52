package admin

import (
	"bytes"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/status"
	"github.com/dnsguard/dnsguard/internal/traffic"
)

const (
	// keptFailures is how many failed lookups the status shows.
	keptFailures = 10
	// logBacklog is how far a subscriber may fall behind before lookups are dropped for it.
	logBacklog = 4096
	// logPoll is how often /log reads the datapath's events.
	logPoll = 50 * time.Millisecond
)

// queryLog fans responses out to subscribers, and keeps the latest failures.
type queryLog struct {
	active atomic.Bool // there are subscribers

	mu          sync.Mutex
	failed      []logEntry // oldest first
	subscribers []*subscriber
}

type logEntry struct {
	traffic.Response
	at time.Time
}

type subscriber struct {
	entries chan logEntry
	missed  atomic.Uint64
}

// add never waits for a subscriber.
func (l *queryLog) add(r *traffic.Response) {
	if !r.Failed() && !l.active.Load() {
		return
	}
	e := logEntry{*r, time.Now()}
	e.Name = bytes.Clone(r.Name)
	l.mu.Lock()
	defer l.mu.Unlock()
	if r.Failed() {
		// A retry replaces its predecessor, so that one lookup cannot fill the list.
		l.failed = slices.DeleteFunc(l.failed, func(old logEntry) bool { return old.Client == e.Client && bytes.Equal(old.Name, e.Name) })
		l.failed = appendLast(l.failed, e, keptFailures)
	}
	for _, s := range l.subscribers {
		select {
		case s.entries <- e:
		default:
			s.missed.Add(1)
		}
	}
}

// appendLast appends v and keeps the last n elements. It does not overwrite existing elements, so
// earlier copies of the slice stay valid.
func appendLast[T any](s []T, v T, n int) []T { return append(s[max(0, len(s)+1-n):], v) }

// addMissed reports lookups that never reached the log.
func (l *queryLog) addMissed(n uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.subscribers {
		s.missed.Add(n)
	}
}

func (l *queryLog) subscribe() (s *subscriber, cancel func()) {
	s = &subscriber{entries: make(chan logEntry, logBacklog)}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.subscribers = append(l.subscribers, s)
	l.active.Store(true)
	return s, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.subscribers = slices.DeleteFunc(l.subscribers, func(other *subscriber) bool { return other == s })
		l.active.Store(len(l.subscribers) > 0)
	}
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
	selected := srv.state.Load().clientFilter(r.FormValue("client"))
	name, onlyFailed := strings.ToLower(r.FormValue("name")), r.FormValue("failed") == "true"
	srv.readEvents() // older events are not part of this log
	sub, cancel := srv.queries.subscribe()
	defer cancel()
	conn, out, poll := http.NewResponseController(w), json.NewEncoder(w), time.Tick(logPoll)
	for {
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
			if onlyFailed && !e.Failed() || !strings.Contains(strings.ToLower(l.Name), name) || !selected(e.Client, l.Pod) {
				continue
			}
			l.Missed = sub.missed.Swap(0)
			if out.Encode(l) != nil {
				return
			}
		}
	}
}
