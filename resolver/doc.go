// Package resolver is a caching DNS resolver for the pods of one node. It answers from a cache,
// forwards the misses, and keeps answering while the upstream fails. It has no sockets: package
// server calls it for UDP and TCP clients, and the daemon for the packets that the eBPF datapath
// has intercepted.
//
// Create a [Resolver] with [New], from a cache and [Settings] with a [Forwarder], and pass each
// query to [Resolver.Resolve]. A hit is answered at once, without allocating. A miss returns
// [Pending], and its result goes to a [Responder] later. Besides a reply, the result can be a
// request to reinject the query, that is, to send the client's original packet on to kube-dns as if
// it had not been intercepted.
//
// # A query's states
//
// A query is a state machine, whose loop is in states.go. These are the main transitions:
//
//	  ┌────────────── next name of the search list ─────────────┐
//	  ▼                                                         │
//	cache ─────────────────────── hit ──────────────────────► expand ──► done
//	  ▼                                                       ▲ ▲ ▲       ▲
//	 cut ──────────── cached NXDOMAIN for the cut ────────────┘ │ │       │
//	  ▼                                                         │ │stale  │error, or
//	miss ─────── not forwarded ──► result ─────── answer ───────┘ │answer │reinjection
//	  ▼                             ▲ ▲ └──────── failure ────► failed ───┘
//	join ─────── over a limit ──────┘ │
//	  ▼                               │
//	waiting ──── response or timer ───┘
//
// A flight is one upstream query, shared by all queries that wait for the same question. It has a
// goroutine, which stores the response and resumes those queries (join.go, forward.go).
//
// An NXDOMAIN cut is an ancestor, such as com.cluster.local, whose NXDOMAIN also denies the name.
// If it is not cached, it goes from miss to result in place of the name. The state leaveCut then
// derives the name's answer, or returns to miss if that ancestor exists (cut.go).
//
// Expansion tries the search list after an NXDOMAIN, for a client that does not do so itself
// (expand.go).
//
// A [Request.CacheOnly] query can also go from miss to waiting and back, while its client's access
// is checked.
//
// # When the upstream fails
//
// One pure function, decide in policy.go, chooses what replaces a failure. In order of preference:
//
//  1. Reinjection, if only the Resolver has failed, because it is overloaded or shutting down, and
//     kube-dns is not known to fail the name.
//  2. A stale answer: the expired one, or else the one that follows from the watch of the Services.
//     A Service also overrides an expired NXDOMAIN. A response that blocks the name is never
//     replaced, and REFUSED only by an earlier answer.
//  3. The last error that the upstream sent for the question, while kube-dns is unreachable.
//  4. In a confirmed outage, a response for a question that only accompanies an address lookup: a
//     negative answer for AAAA, or SERVFAIL for gRPC's metadata (companion.go).
//  5. Reinjection, if the client's own query could fare better than the node's.
//  6. The upstream's error, or SERVFAIL.
//
// It also decides when the upstream is merely slow. A query may then be reinjected early, while it
// stays pending, or get its stale answer (timers.go). While the upstream is known to be down, 2 to
// 4 are given at once, and the kernel repeats an expired answer for a second (kernel.go).
//
// Two kinds of response are second best without being failures: handleResponse prefers any cached
// answer to that of kube-dns for a stub zone, and handleUnfetched may prefer a cached answer or
// reinjection to a truncated UDP response whose rest could not be fetched.
//
// # Invariants
//
//   - A query ends in exactly one way: one reply, or one request to reinject it.
//   - A reinjectable query gets no SERVFAIL of our own for lack of a response from kube-dns, unless
//     its expansion runs out of time, or it asks for gRPC's metadata in a confirmed outage.
//   - A response that follows from the Services only replaces a failure or a late response, and is
//     never stored.
//   - A cached failure fails only queries with the same name, type and transport. The last error is
//     shared by all clients and both transports.
//   - A client's retransmission after 1 s is not absorbed by the flight of its first attempt,
//     unless a stale answer is due.
//   - Flights and waiters are bounded, and charged to the client that caused them.
//   - If the Forwarder throttles a client, the flights that it starts and their failures are shared
//     only with other throttled clients.
//   - An answer that depends on the client (search-list expansion, client subnet) enters neither
//     the cache nor the kernel.
//   - After Invalidate returns, no affected answer that was requested earlier is cached.
//   - The package knows neither Kubernetes nor configuration files, and does not log.
//
// Sources: RFC 1035, RFC 2308 (negative caching), RFC 7871 (client subnet), RFC 7873 (cookies),
// RFC 8020 (NXDOMAIN cuts), RFC 8767 (stale answers), RFC 8914 (extended errors),
// RFC 9520 (failure caching).
package resolver
