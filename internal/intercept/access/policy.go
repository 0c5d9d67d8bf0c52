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
	Denied                  // the probes were lost while the node probes were answered
	Indirect                // a probe was answered by a DNS proxy, or by a path that the datapath does not watch
)

// String returns the verdict as a metric label.
func (v Verdict) String() string { return [...]string{"unknown", "allowed", "denied", "indirect"}[v] }

// bypassed reports whether the client is bypassed until a probe is answered directly.
func (v Verdict) bypassed() bool { return v == Denied || v == Indirect }

// outcome is the result of a series of probes or node probes.
type outcome uint8

const (
	undecided outcome = iota // still in flight, or answered too rarely to prove anything
	answered
	lost     // unanswered or REFUSED
	indirect // see [datapath.Handler]
)

// nodeAnswers counts the node's answered probes around a series of lost probes.
type nodeAnswers struct {
	atStart, during, after int
	up                     bool // kube-dns answers other pods, or the node in another IP family
}

// outcome is answered only with a node probe at each end: otherwise an outage may have ended or begun
// during the series.
func (c nodeAnswers) outcome() outcome {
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
	ServeCached               // answer from the cache, but forward nothing; never leased
	Bypass                    // leave them to the kube-proxy path
)

// These limit how long a client may cause upstream queries in an outage that it could have faked.
// Otherwise a pod that keeps conntrack full could hold on to a revoked DNS tunnel indefinitely.
const (
	forwardLimit       = time.Hour
	strictForwardLimit = 5 * time.Minute
)

// observation is everything that an access decision depends on.
type observation struct {
	probes     outcome // sent as the client
	nodeProbes outcome // sent by the node; lost throughout an outage

	last       Verdict       // the client's previous verdict
	sinceReply time.Duration // since the client's last answered probe
	podDenied  bool          // a client on its veth has become denied or indirect since then, and still is

	outage           bool          // the health monitor has confirmed it
	sinceNoEndpoints time.Duration // since the watch last showed that kube-dns has no serving endpoint

	bypassUnknown, strict bool // see Settings
}

// decide is the access policy. See docs/design/0005-interception.md.
func decide(o observation) (Verdict, Action) {
	switch {
	case o.probes == answered:
		return Allowed, Serve
	case o.probes == indirect:
		return Indirect, Bypass
	case o.probes == lost && o.nodeProbes == answered:
		return Denied, Bypass
	case o.last.bypassed(), o.last == Unknown && o.bypassUnknown:
		return o.last, Bypass
	case o.nodeProbes == lost: // probes say nothing about policy then, so no query waits for them
		return o.last, decideUnprobed(o)
	case o.probes == undecided:
		return o.last, hold
	default: // the probes are lost, and the node probes do not yet show why
		return o.last, Bypass
	}
}

// decideUnprobed returns the action for an unknown or allowed client while kube-dns answers nobody.
func decideUnprobed(o observation) Action {
	switch {
	case o.podDenied: // or the pod could evade its denial with another address
		return Bypass
	case o.last == Allowed && o.mayForward():
		return Serve
	case o.last == Allowed:
		return ServeCached
	case o.outage && !o.strict: // lost node probes are not enough, since kube-dns may only be slow
		return ServeCached
	default:
		return Bypass
	}
}

func (o observation) mayForward() bool {
	if o.strict {
		return o.sinceReply <= strictForwardLimit
	}
	return min(o.sinceReply, o.sinceNoEndpoints) <= forwardLimit
}
