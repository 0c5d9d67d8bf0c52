// Package health decides whether the node can reach kube-dns and its other upstreams. The
// forwarder, the access policy, readiness and the status all read it from here.
//
// A path is a server's address over UDP or TCP. A probe is a query on a new flow. A node probe is
// sent from the node's address, and a pod probe from a pod's.
//
// # States
//
// Each path has a [State]. It begins as Starting, which a response or a failed check ends.
//
//	┌───────────────────── Healthy ─────────────────────┐
//	│ a check fails         ▲   ▲         a check fails │
//	│ for pods too          │   │    only for the node, │
//	│   ┌─── a response ────┘   │       or a comparison │
//	│   │                       └── a comparison ───┐   │
//	▼   │                                           │   ▼
//	Outage ─── a check fails only for the node ───► CutOff
//	       ◄── a check fails for pods too ─────────
//
// REFUSED from the DNS Service does not count as a response. The Service as a whole has the best
// state of its IP families, and one more for a CoreDNS that started while the API server was down:
//
//	Healthy ─── a sync check gets only SERVFAIL ───► Unsynced
//	        ◄── any other response ─────────────────
//
// While the Service is in Outage or Unsynced, the resolver serves stale answers. In CutOff, package
// intercept leaves all queries to kube-proxy. The access policy goes by [Monitor.StateFor], which
// ignores Unsynced.
//
// # Evidence and decisions
//
// Callers only suspect a failure; they never set a state. The [Monitor] then collects evidence, and
// a pure function in policy.go decides:
//
//	test        question                      requested by     collected in  decided by
//	check       is the path down?             Suspect          check.go      judgeCheck
//	comparison  do pods get more responses?   Suspect          compare.go    judgeComparison
//	sync check  can CoreDNS deny a name?      SuspectUnsynced  unsynced.go   judgeSync
//
// A path is polled only while it is slow or not Healthy (poll.go). [Monitor.Observe] reports each
// change with its evidence. zones.go changes no state: it finds configured zones that kube-dns does
// not know.
//
// # Package access
//
// This package decides about the node, and package access about single pods. Each needs the other's
// probes as evidence (pods.go):
//
//	access ── SendNodeProbe, AnsweredNodeProbes, StateFor ──► health   is only this pod unanswered?
//	access ◄─ Pods.Probe ──────────────────────────────────── health   is only the node unanswered?
//	access ── PodAnswered ──────────────────────────────────► health
//
// See docs/design/health.md for the alternatives.
//
// # Invariants
//
//   - Only lost probes mark a path as down. Slow or failing names do not, and neither does a
//     local shortage of file descriptors, memory or ports.
//   - Only a response on a new flow marks it as healthy. An established connection does not, nor
//     does the late response to a query from before the path was suspected.
//   - The state of a path outlives a change of the configuration.
package health
