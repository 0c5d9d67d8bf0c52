package health

import (
	"time"

	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// Change is a change of a [State].
type Change struct {
	Path upstream.Path // zero for the DNS Service as a whole
	From State
	To   State
	Evidence
}

// Cause names what led to a [Change].
type Cause string

// The causes.
const (
	CauseResponse      Cause = "response"
	CauseCheck         Cause = "check"
	CauseComparison    Cause = "comparison"
	CauseSyncCheck     Cause = "sync check"
	CauseConfiguration Cause = "configuration" // the Service has other paths now
)

// Evidence is what a [Change] is based on. Fields that do not apply to its cause are zero.
type Evidence struct {
	Cause        Cause
	NodeProbes   int   // sent
	NodeAnswered int   // with any rcode
	PodsAnswered int   // in a check or a comparison
	ServFails    int   // in a sync check
	Err          error // in a check: of the last node probe that has ended, if any has failed yet
}

// Observe has f called for every later change of a state. f runs under the Monitor's lock, which
// queries need too, so it must neither block nor call the Monitor.
func (m *Monitor) Observe(f func(Change)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.observer = f
}

// report passes c to the observer, if it is a change and not just the effect of Close. It requires
// m.mu.
func (m *Monitor) report(c Change) {
	if m.observer != nil && c.From != c.To && m.ctx.Err() == nil {
		m.observer(c)
	}
}

// reportService records and reports the state of the DNS Service, if it differs from before. It
// requires m.mu.
func (m *Monitor) reportService(before State, why Evidence) {
	now := m.serviceState()
	switch {
	case now != Healthy:
		m.outageEnd = time.Time{}
	case before.Failing():
		m.outageEnd = time.Now()
	}
	m.report(Change{From: before, To: now, Evidence: why})
}
