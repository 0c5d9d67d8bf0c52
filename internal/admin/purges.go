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

// purgeLogDelay is how long the deletions of a change are gathered: those at the news, and
// those of the sweep a second later.
const purgeLogDelay = 2 * time.Second

// PurgeLog is the guard's audit log: one line for the flows that a change has made stale,
// and one for each flow at the level debug.
type PurgeLog struct {
	log    *slog.Logger
	errors sync.Map // those that were logged

	mu     sync.Mutex
	counts map[purgeKind]int // since the last lines
	last   []freedClient     // the last ones, oldest first
}

// freedClient is a client whose flow led to an endpoint that was gone, until it was deleted.
type freedClient struct {
	client   netip.Addr
	endpoint netip.AddrPort
	at       time.Time
}

// mostFreed is how many clients are remembered.
const mostFreed = 20

// freed returns the clients of the last flows that were deleted.
func (l *PurgeLog) freed() []freedClient {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.last)
}

type purgeKind struct {
	service  string
	endpoint netip.AddrPort
	reason   ctguard.Reason
	dryRun   bool
}

// Record takes a flow that was deleted, or in a dry run would have been.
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
	if !p.DryRun && p.Reason.Gone() {
		l.last = append(l.last[max(0, len(l.last)+1-mostFreed):], freedClient{p.Flow.Orig.Src.Addr(), p.Flow.Reply.Src, time.Now()})
	}
}

// RecordError logs an error of the guard, once for each cause: it comes again with each sweep, and names
// other flows.
func (l *PurgeLog) RecordError(op ctguard.Op, err error) {
	cause := err.Error()
	if errno := unix.Errno(0); errors.As(err, &errno) {
		cause = errno.Error()
	}
	if _, known := l.errors.LoadOrStore(string(op)+cause, true); !known {
		first, _, _ := strings.Cut(err.Error(), "\n") // of many flows
		l.log.Warn("an operation of the guard failed", "operation", string(op), "error", first)
	}
}

// Flush writes what was gathered.
func (l *PurgeLog) Flush() {
	l.mu.Lock()
	counts := l.counts
	l.counts = nil
	l.mu.Unlock()
	for k, n := range counts {
		attrs := []any{"count", n, "service", k.service, "endpoint", k.endpoint.String(), "reason", k.reason.String()}
		if k.dryRun {
			l.log.Info("flows would be deleted, were this no dry run", attrs...)
		} else {
			l.log.Info("flows deleted", attrs...)
		}
	}
}
