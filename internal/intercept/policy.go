package intercept

import "time"

// Verdict says whether a client may use kube-dns.
type Verdict uint8

// The verdicts.
const (
	Unknown Verdict = iota // no probe has been conclusive
	Allowed                // a probe was answered
	Denied                 // the probes were lost while the controls were answered
)

// String returns the verdict as a metric label.
func (v Verdict) String() string { return [...]string{"unknown", "allowed", "denied"}[v] }

// outcome is the result of a series of probes or controls.
type outcome uint8

const (
	undecided outcome = iota // still in flight, or answered too rarely to prove anything
	answered
	lost // unanswered or REFUSED
)

// action is what happens to a client's queries.
type action uint8

const (
	hold        action = iota // wait for the probes
	serve                     // answer, and forward misses
	serveCached               // answer from the cache, but forward nothing
	bypass                    // leave them to the kube-proxy path
)

// forwardLimit is how long after its last answered probe a client may cause upstream queries.
// Without it, a pod that keeps conntrack full could hold on to a revoked DNS tunnel indefinitely.
const forwardLimit = 5 * time.Minute

// observation is everything that an access decision depends on.
type observation struct {
	probes   outcome // sent as the client
	controls outcome // sent by the node or as other pods; lost also if no endpoint is serving
	cutOff   bool    // kube-dns answers pods but not the node

	last       Verdict       // the client's previous verdict
	sinceReply time.Duration // since the client's last answered probe
}

// decide is the access policy. See docs/design/0005-interception.md.
func decide(o observation) (Verdict, action) {
	switch {
	case o.probes == answered && o.cutOff:
		return Allowed, bypass
	case o.probes == answered:
		return Allowed, serve
	case o.probes == lost && o.controls == answered:
		return Denied, bypass
	case o.last == Denied || o.cutOff:
		return o.last, bypass

	// During an outage probes say nothing about policy, so no query waits for them.
	case o.controls == lost && o.last == Unknown:
		return Unknown, bypass
	case o.controls == lost && o.sinceReply > forwardLimit:
		return Allowed, serveCached
	case o.controls == lost:
		return Allowed, serve

	case o.probes == undecided:
		return o.last, hold
	default: // the probes are lost, and the controls do not yet show why
		return o.last, bypass
	}
}
