// Package datapath answers pods' DNS queries at the node's end of their links, and hands on
// what it cannot answer as if nobody had looked at it.
//
//	pod ── link ──► tap_ingress ──answers──► pod                 (a hit: the kernel alone)
//	                    │ misses
//	                    ▼
//	                ring.go ──► Handler ──► Query.Answer ──► frame on the link ──► pod
//	                                             │ no good answer, or none in time
//	                                             └──► the query enters the node as if the pod had just sent it
//
// The programs (bpf/tap.c) take a query only while the daemon's heartbeat is fresh, and only
// of clients that are proven: an answer has reached them by the ordinary path, so that
// whoever enforces rules lets them use DNS.
//
// Clients on the node itself have no such link. Where their queries leave for an endpoint, tap_egress
// on pods' links and tap_node on others answer what they can, and let the rest go on (Priority).
//
// # Invariants
//
//   - A query that was taken ends answered or given back within two seconds, also if the
//     handler hangs or a send fails. The heartbeat is written only while that holds.
//   - Without a heartbeat the programs do nothing. What a killed process leaves in the
//     kernel (clsact filters, before Linux 6.6) is harmless, and the next process removes it.
//   - Answers are those of resolver/cache, octet by octet.
//   - The package does not log.
//
// Linux 5.10 is the first that can load the programs; only loading them tells. Documents:
// bpf(2), bpf-helpers(7), tc-bpf(8), packet(7), the kernel's bpf/ringbuf.rst.
package datapath
