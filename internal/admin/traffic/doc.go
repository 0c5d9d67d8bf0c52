// Package traffic accounts for DNS queries as clients saw them, per node and per workload.
//
//	responses of the resolver ───────────────────► Record ──┐
//	datapath counters (kernel hits, bypassed) ───► Update ──┼─► Totals   metrics
//	sampled datapath events (names only) ────────► Sample ──┴─► Recent   status, top
//
// # Invariants
//
//   - A query is counted once, by the path that delivered its response. Samples never
//     change a count.
//   - A query in flight is not counted as unanswered. Some of a busy client's losses may be missed.
//   - Totals never decrease, also when the datapath's counters are reset.
//   - Memory and the number of workloads are bounded, whatever clients send.
//   - An NXDOMAIN for an intermediate step of a search list is not a failure.
package traffic
