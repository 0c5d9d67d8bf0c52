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
	w.totals = tail.Append(w.totals, total, int(traffic.Window/traffic.TickInterval)+1)
}

// recent returns by how much the counters have grown during the window.
func (w *retryWindow) recent(total status.Forwarded) status.Forwarded {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.detectReset(total)
	return status.Forwarded{Responses: total.Responses - w.totals[0].Responses, Retried: total.Retried - w.totals[0].Retried}
}

// detectReset starts from zero at first, and after the forwarder has been replaced.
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
