package admin

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/status"
	"github.com/dnsguard/dnsguard/resolver"
)

const (
	// keptFailures is how many failed look-ups are remembered.
	keptFailures = 10
	// watcherRoom is how many look-ups a watcher may lag behind. More are dropped, so no query waits.
	watcherRoom = 4096
)

// lookups passes look-ups to watchers, and keeps the last failures. Without watchers the resolver
// reports only failures.
type lookups struct {
	mu       sync.Mutex // guards what follows
	failures uint64
	failed   []lookup // the last ones, latest first
	watchers map[*lookupWatcher]bool
}

type lookup struct {
	resolver.Event
	at time.Time
}

type lookupWatcher struct {
	lookups chan lookup
	missed  atomic.Int64 // for want of room
}

// add takes a look-up.
func (l *lookups) add(r resolver.Event) {
	r.Name = slices.Clone(r.Name)
	found := lookup{r, time.Now()}
	l.mu.Lock()
	defer l.mu.Unlock()
	if r.Failed() {
		l.failures++
		l.failed = append([]lookup{found}, l.failed[:min(len(l.failed), keptFailures-1)]...)
	}
	for w := range l.watchers {
		select {
		case w.lookups <- found:
		default:
			w.missed.Add(1)
		}
	}
}

// watch returns a watcher of all look-ups, until end is called.
func (l *lookups) watch() (w *lookupWatcher, end func()) {
	w = &lookupWatcher{lookups: make(chan lookup, watcherRoom)}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.watchers[w] = true
	return w, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.watchers, w)
	}
}

// last returns the last failures, latest first, and how many there were since the start.
func (l *lookups) last() ([]lookup, uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.failed), l.failures
}

// present converts a look-up for display.
func (s *State) present(l lookup) status.Lookup {
	return status.Lookup{
		Time: l.at, Client: l.Client.String(), Pod: s.Cluster.Clients[l.Client].Pod(),
		Name: l.NameText(), Type: dns.Type(l.Type).String(), Rcode: dns.RcodeToString[int(l.Rcode)],
		Source: l.Source.String(), Took: l.Latency.Seconds(), Error: l.Error,
	}
}

// logPage tells look-ups as they come, a line of JSON for each ([status.Lookup]), until the client goes.
func (srv *Server) logPage(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	client, name, failed := q.Get("client"), strings.ToLower(q.Get("name")), q.Get("failed") == "true"
	watcher, end := srv.lookups.watch()
	defer end()
	c, e := http.NewResponseController(w), json.NewEncoder(w)
	for {
		_ = c.SetWriteDeadline(time.Now().Add(httpTimeout))
		if len(watcher.lookups) == 0 && c.Flush() != nil {
			return
		}
		select {
		case <-r.Context().Done():
			return
		case l := <-watcher.lookups:
			line := srv.state.Load().present(l)
			if failed && !l.Failed() || !strings.Contains(strings.ToLower(l.NameText()), name) || client != line.Client && !strings.Contains(line.Pod, client) {
				continue
			}
			line.Missed = int(watcher.missed.Swap(0))
			if e.Encode(line) != nil {
				return
			}
		}
	}
}

// Observe records a response of the resolver.
func (srv *Server) Observe(l resolver.Event) { srv.lookups.add(l) }
