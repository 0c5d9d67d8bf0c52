// Package health decides whether the node can reach kube-dns and its other upstreams. The forwarder,
// the access policy, readiness and the status all read it from here.
//
//	forwarder ── Responded, Suspect ──────►┐                  ┌─► Down: which paths to avoid
//	access ───── SendNodeProbe, PodAnswered ─┴─► Monitor ───────┼─► State: policy or outage
//	                                             │ probes     └─► Status: readiness and warnings
//	                                             ▼
//	                                   as the node, and as a pod
//
// A probe is an SOA query on a new flow. A node probe is one that the node sends for comparison with a
// pod's. Each path (an address over UDP or TCP) has a [State], which changes on three events:
//
//	a response, except REFUSED from the Service  ─►  Healthy, unless it is CutOff
//	a failed check                               ─►  CutOff if pods were answered, otherwise Outage
//	a comparison of the node with its pods       ─►  CutOff or Healthy
//
// A healthy, fast path is probed only after a failed or overdue query. history.go decides which
// responses count, check.go has the checks and their schedule, and compare.go the comparisons. zones.go
// compares the configured zones with those of kube-dns. See docs/design/0025-health.md.
//
// The DNS Service as a whole can also be Unsynced, while its paths are healthy (unsynced.go):
//
//	a series of A queries for its own name gets only SERVFAIL  ─►  Unsynced
//	one gets any other response                                ─►  Healthy
//
// # Invariants
//
//   - Only lost probes mark a path as down. Slow or failing names do not, and neither does a
//     local shortage of file descriptors, memory or ports.
//   - Only a response on a new flow marks it as healthy. An established connection does not, nor
//     does the late response to a query from before the trouble.
//   - The state of a path outlives a change of the configuration.
package health
