package health

import (
	"context"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
	"github.com/dnsguard/dnsguard/internal/util/wakeup"
)

// syncInterval is the mean time between two sync checks, and between probes while CoreDNS is
// unsynced.
const syncInterval = time.Second

// SuspectUnsynced implements [upstream.Health]. It requests a check of whether CoreDNS is
// [Unsynced], which takes one probe if all endpoints work.
func (m *Monitor) SuspectUnsynced() {
	wakeup.Signal(m.syncCheckDue)
}

// watchSync keeps m.unsynced up to date until the Monitor is closed.
func (m *Monitor) watchSync() {
	for {
		select {
		case <-m.syncCheckDue:
		case <-m.ctx.Done():
			return
		}

		evidence := m.collectSync()
		if next, _ := judgeSync(Healthy, evidence); next == Unsynced {
			m.setUnsynced(true, evidence)
			evidence = m.awaitSync()
			m.setUnsynced(false, evidence)
		}
		ctxtime.Sleep(m.ctx, jitter(syncInterval))
	}
}

// collectSync sends probes until they suffice for a decision, or none can be sent. Each follows the
// previous response at once, because lookups get SERVFAIL instead of stale answers until then.
func (m *Monitor) collectSync() syncEvidence {
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	rcodes := make(chan uint16)

	var evidence syncEvidence
	for {
		if sent := m.probeSync(ctx, rcodes); !sent {
			return evidence
		}
		evidence.probes++

		select {
		case rcode := <-rcodes:
			evidence.addResponse(rcode)
		case <-time.After(ProbeInterval):
		}
		if _, decided := judgeSync(Healthy, evidence); decided {
			return evidence
		}
	}
}

func (e *syncEvidence) addResponse(rcode uint16) {
	if rcode == dnswire.RcodeServFail {
		e.servFails++
	} else {
		e.otherRcodes++
	}
}

// awaitSync polls an unsynced CoreDNS until it has synced, or the Monitor is closed.
func (m *Monitor) awaitSync() syncEvidence {
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	rcodes := make(chan uint16)

	var evidence syncEvidence
	due := time.After(jitter(syncInterval))
	for {
		select {
		case <-due:
			due = time.After(jitter(syncInterval))
			if sent := m.probeSync(ctx, rcodes); sent {
				evidence.probes++
			}
		case rcode := <-rcodes:
			evidence.addResponse(rcode)
			if _, decided := judgeSync(Unsynced, evidence); decided {
				return evidence
			}
		case <-ctx.Done():
			return evidence
		}
	}
}

// probeSync sends an A query for the Service's SyncCheck name in the background, and passes the
// rcode of any response to rcodes. The usual probe would not do: an unsynced CoreDNS has the zone's
// SOA record. probeSync returns false if the Service has no healthy path or no name, or if ctx is
// done.
func (m *Monitor) probeSync(ctx context.Context, rcodes chan<- uint16) (sent bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	name := m.config.Service.SyncCheck
	i := slices.IndexFunc(m.paths, func(p *path) bool { return p.decidesService() && p.state == Healthy })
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

func (m *Monitor) setUnsynced(unsynced bool, e syncEvidence) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before := m.serviceState()
	m.unsynced = unsynced
	m.reportService(before, Evidence{
		Cause:        CauseSyncCheck,
		NodeProbes:   e.probes,
		NodeAnswered: e.servFails + e.otherRcodes,
		ServFails:    e.servFails,
	})
	m.notify()
}
