//go:build linux

package debuglog

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"
)

const (
	// window is the period of the rate limits.
	window = time.Minute
	// podLimit allows five records for each of the four clients of a dual-stack pod.
	podLimit = 20
	// nodeLimit allows ten outages of a dual-stack Service, each of which changes five states
	// twice.
	nodeLimit = 100
	// queueLength holds the first verdicts of 250 dual-stack pods.
	queueLength = 1024
)

// source is the subject of a rate limit.
type source struct {
	name    string
	ifindex int // of a pod's veth, or 0
	limit   int // records per window
}

// Log is an observer for packages health and intercept. It is safe for concurrent use.
type Log struct {
	log     *slog.Logger
	podName func(netip.Addr) string
	queue   chan slog.Record

	mu       sync.Mutex
	counts   map[source]int // records in this window, including those over the limit
	overflow int            // records in this window that found the queue full
}

// New returns a Log that writes to log while it runs. podName returns namespace/name for an
// address, or "" if that is unknown, and must not block.
func New(log *slog.Logger, podName func(netip.Addr) string) *Log {
	return &Log{
		log:     log,
		podName: podName,
		queue:   make(chan slog.Record, queueLength),
		counts:  map[source]int{},
	}
}

// Run writes records until ctx ends, and then those that are still queued.
func (l *Log) Run(ctx context.Context) {
	ticker := time.NewTicker(window)
	defer ticker.Stop()
	for {
		select {
		case r := <-l.queue:
			l.write(r)
		case <-ticker.C:
			l.endWindow()
		case <-ctx.Done():
			for range len(l.queue) {
				l.write(<-l.queue)
			}
			l.endWindow()
			return
		}
	}
}

// write uses the handler directly, so that a record keeps the time of its event.
func (l *Log) write(r slog.Record) {
	_ = l.log.Handler().Handle(context.Background(), r) // there is nowhere to report a failure
}

// add queues a record, unless the queue is full or the source is over its limit.
func (l *Log) add(from source, msg string, attrs ...slog.Attr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	// Checking this first also bounds l.counts while Run is blocked.
	if len(l.queue) == cap(l.queue) {
		l.overflow++
		return
	}
	l.counts[from]++
	if l.counts[from] > from.limit {
		return
	}

	r := slog.NewRecord(time.Now(), slog.LevelDebug, msg, 0)
	r.AddAttrs(attrs...)
	l.queue <- r // does not block: there was room, and all senders hold l.mu
}

// endWindow resets the rate limits, and logs how many records were dropped.
func (l *Log) endWindow() {
	l.mu.Lock()
	counts := l.counts
	overflow := l.overflow
	l.counts = map[source]int{}
	l.overflow = 0
	l.mu.Unlock()

	for from, count := range counts {
		if count <= from.limit {
			continue
		}
		args := []any{"count", count - from.limit, "cause", "rate limit", "about", from.name}
		if from.ifindex != 0 {
			args = append(args, "ifindex", from.ifindex)
		}
		l.log.Debug("debug records dropped", args...)
	}
	if overflow > 0 {
		l.log.Debug("debug records dropped", "count", overflow, "cause", "queue full")
	}
}
