//go:build linux

package listener

import (
	"time"
)

// Watchdog is the caller of [Manager.Beat], [Manager.Pause], [Manager.Expire] and
// [Manager.Suspend].
type Watchdog interface {
	// Signal calls one of those methods now.
	Signal()
	// QueryArrived is called before each query is handled. It must not block.
	QueryArrived()
	// LateSince reports whether the daemon has been behind with its queries at any time since t.
	LateSince(t time.Time) bool
}

// Delay returns how long the oldest query has been waiting at the listener.
func (m *Manager) Delay() time.Duration { return m.listener.Delay() }

// Beat keeps the rules redirecting for one heartbeat timeout. Like Pause it does not take mu,
// because a transaction can wait for kube-proxy's for seconds.
func (m *Manager) Beat() {
	m.reportBusy()
	m.signalRules(m.kernel.Beat)
}

// Pause leaves UDP queries and new connections to kube-dns until the next Beat. Open connections
// continue.
func (m *Manager) Pause() { m.signalRules(m.kernel.Pause) }

// Expire is like Pause, but does not renew the heartbeat. Open connections end when the heartbeat
// expires.
func (m *Manager) Expire() {
	m.expires.Add(1)
	m.signalRules(m.kernel.Expire)
}

// Suspend is like Expire. It would also stop kernel hits, but the rules have none.
func (m *Manager) Suspend() { m.Expire() }

// reportBusy makes the rules leave new connections to kube-dns if the listener has no room for
// them.
func (m *Manager) reportBusy() {
	if m.listener.hostBusy() {
		m.signalRules(m.kernel.Busy)
	}
}

func (m *Manager) signalRules(signal func()) {
	if m.listener.rulesInstalled.Load() { // otherwise no rule would drop the datagram
		signal()
	}
}
