package purgelog

import (
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/internal/util/tail"
)

// delay is how long deletions are aggregated. It covers those at the endpoint
// update and those of the sweep that follows.
const delay = 2 * time.Second

// Log receives the callbacks of a [ctguard.Guard]. It is safe for concurrent use.
type Log struct {
	log    *slog.Logger
	flows  *flowLog
	errors sync.Map // causes already logged

	mu     sync.Mutex
	counts map[kind]int // since the last Flush
	fresh  []Flow       // the last new flow to each removed endpoint, also in a dry run
}

// Flow is a flow that was created to an endpoint after its removal.
type Flow struct {
	Endpoint netip.AddrPort
	Time     time.Time // of its creation
}

// keptFlows is how many of those are kept for the status.
const keptFlows = 20

// New returns a Log that writes to log.
func New(log *slog.Logger) *Log { return &Log{log: log, flows: newFlowLog(log)} }

// Recreated returns the last flow that was created to each of the endpoints after its removal.
func (l *Log) Recreated() []Flow {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.fresh)
}

type kind struct {
	service  string
	endpoint netip.AddrPort
	reason   ctguard.Reason
	dryRun   bool
}

// Record logs a flow that was deleted, or would have been in a dry run.
func (l *Log) Record(p ctguard.Purge) {
	l.flows.record(p)

	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.counts) == 0 {
		l.counts = map[kind]int{}
		time.AfterFunc(delay, l.Flush)
	}
	k := kind{service: p.Frontend.Service, endpoint: p.Flow.Reply.Src, reason: p.Reason, dryRun: p.DryRun}
	l.counts[k]++

	if p.Event && p.Reason.Gone() {
		flow := Flow{Endpoint: p.Flow.Reply.Src, Time: time.Now().Add(-ctguard.GracePeriod)}
		l.fresh = slices.DeleteFunc(l.fresh, func(old Flow) bool { return old.Endpoint == flow.Endpoint })
		l.fresh = tail.Append(l.fresh, flow, keptFlows)
	}
}

// RecordError logs an error of the guard once per cause, because it recurs in every
// sweep.
func (l *Log) RecordError(op ctguard.Op, err error) {
	cause := err.Error()
	if errno := unix.Errno(0); errors.As(err, &errno) {
		cause = errno.Error()
	}
	if _, known := l.errors.LoadOrStore(string(op)+cause, true); !known {
		first, _, _ := strings.Cut(err.Error(), "\n") // joined errors have one line each
		l.log.Warn("guard operation failed", "operation", string(op), "error", first)
	}
}

// Flush logs the aggregated deletions.
func (l *Log) Flush() {
	l.flows.flush()

	l.mu.Lock()
	counts := l.counts
	l.counts = nil
	l.mu.Unlock()
	for k, n := range counts {
		attrs := []any{"count", n, "service", k.service, "endpoint", k.endpoint.String(), "reason", k.reason.String()}
		if k.dryRun {
			l.log.Info("dry run: flows would be deleted", attrs...)
		} else {
			l.log.Info("flows deleted", attrs...)
		}
	}
}
