//go:build linux

package access

import (
	"time"

	"github.com/dnsguard/dnsguard/internal/health"
)

// Verdict says whether a client may use kube-dns.
type Verdict uint8

// The verdicts.
const (
	Unknown  Verdict = iota // no probe has been conclusive
	Allowed                 // a probe was answered
	Denied                  // the probes were lost while the controls were answered
	Indirect                // a probe was answered by a DNS proxy, or by a path that the datapath does not watch
)

// String returns the verdict as a metric label.
func (v Verdict) String() string { return [...]string{"unknown", "allowed", "denied", "indirect"}[v] }

// bypassed reports whether the client is bypassed until a probe is answered directly.
func (v Verdict) bypassed() bool { return v == Denied || v == Indirect }

// outcome is the result of a series of probes or controls.
type outcome uint8

const (
	undecided outcome = iota // still in flight, or answered too rarely to prove anything
	answered
	lost     // unanswered or REFUSED
	indirect // see [datapath.Handler]
)

// controls counts the node's answered probes around a series of lost probes.
type controls struct {
	atStart, during, after int
	up                     bool // kube-dns answers other pods, or the node in another IP family
}

// outcome is answered only with a control at each end: otherwise an outage may have ended or begun
// during the series.
func (c controls) outcome() outcome {
	switch {
	case c.during == 0 && !c.up:
		return lost
	case c.atStart > 0 && c.during >= health.Significant && c.after > 0:
		return answered
	default:
		return undecided
	}
}

// Action is what happens to a client's queries.
type Action uint8

// The actions.
const (
	hold        Action = iota // wait for the probes; never returned to a caller
	Serve                     // answer, and forward misses
	ServeCached               // answer from the cache, but forward nothing
	Bypass                    // leave them to the kube-proxy path
)

// forwardLimit is how long after its last answered probe a client may cause upstream queries.
// Without it, a pod that keeps conntrack full could hold on to a revoked DNS tunnel indefinitely.
const forwardLimit = 5 * time.Minute

// observation is everything that an access decision depends on.
type observation struct {
	probes   outcome // sent as the client
	controls outcome // sent by the node; lost throughout an outage

	last       Verdict       // the client's previous verdict
	sinceReply time.Duration // since the client's last answered probe

	bypassUnknown bool // see Settings
}

// decide is the access policy. See docs/design/0005-interception.md.
func decide(o observation) (Verdict, Action) {
	switch {
	case o.probes == answered:
		return Allowed, Serve
	case o.probes == indirect:
		return Indirect, Bypass
	case o.probes == lost && o.controls == answered:
		return Denied, Bypass
	case o.last.bypassed(), o.last == Unknown && o.bypassUnknown:
		return o.last, Bypass

	// During an outage probes say nothing about policy, so no query waits for them.
	case o.controls == lost && o.last == Unknown:
		return Unknown, Bypass
	case o.controls == lost && o.sinceReply > forwardLimit:
		return Allowed, ServeCached
	case o.controls == lost:
		return Allowed, Serve

	case o.probes == undecided:
		return o.last, hold
	default: // the probes are lost, and the controls do not yet show why
		return o.last, Bypass
	}
}
