package admin

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
)

// purgeLogDelay is how long deletions are aggregated. It covers those at the endpoint
// update and those of the follow-up sweep.
const purgeLogDelay = 2 * time.Second

// PurgeLog is the guard's audit log: one line per endpoint and reason, and one per flow
// at debug level. It is safe for concurrent use.
type PurgeLog struct {
	log    *slog.Logger
	errors sync.Map // causes already logged

	mu     sync.Mutex
	counts map[purgeKind]int // since the last Flush
	last   []purgedFlow      // oldest first
	fresh  []purgedFlow      // the last new flow to each removed endpoint, also in a dry run
}

// purgedFlow is a deleted flow that pointed to a removed endpoint.
type purgedFlow struct {
	client   netip.Addr
	endpoint netip.AddrPort
	at       time.Time
}

// keptPurges is how many deleted flows are kept for the status.
const keptPurges = 20

// recent returns the most recently deleted flows.
func (l *PurgeLog) recent() []purgedFlow {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.last)
}

// recreated returns the last flow that was created to each of the endpoints after its removal.
func (l *PurgeLog) recreated() []purgedFlow {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.fresh)
}

type purgeKind struct {
	service  string
	endpoint netip.AddrPort
	reason   ctguard.Reason
	dryRun   bool
}

// Record logs a flow that was deleted, or would have been in a dry run.
func (l *PurgeLog) Record(p ctguard.Purge) {
	if l.log.Enabled(context.Background(), slog.LevelDebug) {
		age, _ := p.Flow.Age(time.Now())
		l.log.Debug("flow", "deleted", !p.DryRun,
			"client", p.Flow.Orig.Src.String(), "frontend", p.Flow.Orig.Dst.String(), "endpoint", p.Flow.Reply.Src.String(),
			"service", p.Frontend.Service, "reason", p.Reason.String(), "by_event", p.Event, "age", age.String())
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.counts) == 0 {
		l.counts = map[purgeKind]int{}
		time.AfterFunc(purgeLogDelay, l.Flush)
	}
	l.counts[purgeKind{p.Frontend.Service, p.Flow.Reply.Src, p.Reason, p.DryRun}]++
	if !p.Reason.Gone() {
		return
	}
	flow := purgedFlow{p.Flow.Orig.Src.Addr(), p.Flow.Reply.Src, time.Now()}
	if !p.DryRun {
		l.last = appendLast(l.last, flow, keptPurges)
	}
	if p.Event {
		l.fresh = slices.DeleteFunc(l.fresh, func(old purgedFlow) bool { return old.endpoint == flow.endpoint })
		l.fresh = appendLast(l.fresh, flow, keptPurges)
	}
}

// RecordError logs an error of the guard once per cause, because it recurs in every
// sweep.
func (l *PurgeLog) RecordError(op ctguard.Op, err error) {
	cause := err.Error()
	if errno := unix.Errno(0); errors.As(err, &errno) {
		cause = errno.Error()
	}
	if _, known := l.errors.LoadOrStore(string(op)+cause, true); !known {
		first, _, _ := strings.Cut(err.Error(), "\n") // one line per flow
		l.log.Warn("guard operation failed", "operation", string(op), "error", first)
	}
}

// Flush logs the aggregated deletions.
func (l *PurgeLog) Flush() {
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
