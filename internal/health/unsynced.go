package health

import (
	"context"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

const (
	// unsyncedAfter is how many SERVFAILs, without any other answer, show that all endpoints are unsynced.
	// If only one of two is, one check in four billion is wrong. A shorter series would not do, because
	// every node then checks continuously.
	unsyncedAfter = 32
	// maxSyncProbes allows for dead endpoints, which stay in the Service while the API server is down.
	maxSyncProbes = 8 * unsyncedAfter
	// syncInterval is the mean pause after a check, and between probes while CoreDNS is unsynced.
	syncInterval = time.Second
)

// SuspectUnsynced implements [upstream.Health]. It requests a check of whether CoreDNS is [Unsynced],
// which takes one probe if all endpoints work.
func (m *Monitor) SuspectUnsynced() {
	select {
	case m.syncSuspected <- struct{}{}:
	default:
	}
}

// watchSync keeps m.unsynced up to date until the Monitor is closed.
func (m *Monitor) watchSync() {
	for {
		select {
		case <-m.syncSuspected:
		case <-m.ctx.Done():
			return
		}
		if m.checkUnsynced() {
			m.setUnsynced(true)
			m.awaitSync()
			m.setUnsynced(false)
		}
		ctxtime.Sleep(m.ctx, jitter(syncInterval))
	}
}

// checkUnsynced sends a series of probes, and reports whether its first unsyncedAfter responses are
// SERVFAIL. Each probe follows the previous response at once, because lookups fail until the series ends.
func (m *Monitor) checkUnsynced() bool {
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	rcodes := make(chan uint16)
	failures := 0
	for range maxSyncProbes {
		if !m.probeSync(ctx, rcodes) {
			return false
		}
		select {
		case rcode := <-rcodes:
			if rcode != dnswire.RcodeServFail {
				return false
			}
			failures++
		case <-time.After(ProbeInterval):
		}
		if failures == unsyncedAfter {
			return true
		}
	}
	return false
}

// awaitSync probes until it gets an answer other than SERVFAIL, or the Monitor is closed.
func (m *Monitor) awaitSync() {
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	rcodes := make(chan uint16)
	due := time.After(jitter(syncInterval))
	for {
		select {
		case <-due:
			due = time.After(jitter(syncInterval))
			m.probeSync(ctx, rcodes)
		case rcode := <-rcodes:
			if rcode != dnswire.RcodeServFail {
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// probeSync sends an A query for the DNS Service's own name in the background, and passes the rcode of
// any response to rcodes. The usual probe would not do: an unsynced CoreDNS has the zone's SOA record.
// probeSync returns false if the Service has no healthy path or no name, or if ctx is done.
func (m *Monitor) probeSync(ctx context.Context, rcodes chan<- uint16) (sent bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	name := m.config.Service.Name
	i := slices.IndexFunc(m.paths, func(p *path) bool { return p.toService() && p.state == Healthy })
	if name == nil || i < 0 || ctx.Err() != nil {
		return false
	}
	p := m.paths[i]
	p.sent.Add(1)
	m.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		rcode, err := m.prober(ctx, p.Path, name, dnswire.TypeA)
		if err != nil {
			return
		}
		select {
		case rcodes <- rcode:
		case <-ctx.Done():
		}
	})
	return true
}

func (m *Monitor) setUnsynced(unsynced bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.unsynced = unsynced
	m.notify()
}
