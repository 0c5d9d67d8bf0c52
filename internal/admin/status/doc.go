// Package status diagnoses DNS on a node: which workloads are affected, why, and what to do.
//
// The daemon gathers observations into a [Status]. [Status.Diagnose] derives findings from them,
// and [Status.WriteText] and [Status.WriteHTML] render both. The package does no I/O of its own
// and keeps no state.
//
// # Invariants
//
//   - A finding states what was observed. A cause that was not observed, such as a
//     NetworkPolicy, is only suggested as something to check. No finding advises deleting or
//     restarting anything.
//   - A lost probe alone does not blame a DNS pod: the fault may be on this node, and a policy
//     may admit pods but not the node.
//   - A finding about a sample of the DNS pods says so. Nothing is inferred about the others.
//   - A correct NXDOMAIN is at most a notice.
//   - Causes are listed before the symptoms of the same severity.
package status
