//go:build linux

package inspect

import (
	"sync"

	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/admin/traffic"
	"github.com/dnsguard/dnsguard/internal/util/tail"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// retryWindow turns the forwarder's counters into counts for the last [traffic.Window], the period
// of the findings about workloads. The zero value is ready for concurrent use.
type retryWindow struct {
	mu     sync.Mutex
	totals []status.Forwarded // oldest first
}

// tick records the counters. It must be called every [traffic.TickInterval].
func (w *retryWindow) tick(total status.Forwarded) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.detectReset(total)
	const ticksPerWindow = int(traffic.Window / traffic.TickInterval)
	w.totals = tail.Append(w.totals, total, ticksPerWindow+1)
}

// recent returns by how much the counters have grown during the window.
func (w *retryWindow) recent(total status.Forwarded) status.Forwarded {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.detectReset(total)
	oldest := w.totals[0]
	return status.Forwarded{
		Responses: total.Responses - oldest.Responses,
		Retried:   total.Retried - oldest.Retried,
	}
}

// detectReset restarts the window from zero on first use, and when the counters have decreased
// because the forwarder was replaced.
func (w *retryWindow) detectReset(total status.Forwarded) {
	if len(w.totals) == 0 || total.Responses < w.totals[0].Responses || total.Retried < w.totals[0].Retried {
		w.totals = []status.Forwarded{{}}
	}
}

// forwardedBy returns the counters of f, which may be nil.
func forwardedBy(f *upstream.Forwarder) status.Forwarded {
	if f == nil {
		return status.Forwarded{}
	}
	stats := f.Stats()
	total := status.Forwarded{Retried: stats.RescuedTimeouts}
	for i := range stats.Paths {
		total.Responses += stats.Paths[i].Latency.Count()
	}
	return total
}
