// Package resolver answers DNS queries from a cache or through a forwarder. It is independent of
// the transport: package server calls it for sockets, and the eBPF datapath's driver for packets.
//
//	Resolve ─► parse ─► lookup ──── hit ────────────────────────────► expand ─► encode
//	                      │ miss                                        ▲
//	                     cut ────── NXDOMAIN ───────────────────────────┤
//	                      └─► join ──► flight ─► Forwarder ─► store ────┤
//	                            └──────── failure ──┴─► onFailure ──────┘
//
// A hit is answered on the caller's goroutine without allocating. A miss joins the flight (the
// upstream query) for its cache key, or starts one. Each flight has a goroutine that completes
// all its waiters. Start reading at [Resolver.Resolve]; onFailure decides between a stale answer,
// an error and reinjection, in which the caller sends the original packet on to kube-dns.
// early.go reinjects a query that is still pending after [ReinjectAfter].
//
// An NXDOMAIN cut is an ancestor, such as com.cluster.local, whose NXDOMAIN also denies the name. A name
// that has one waits for that instead, and is forwarded only if the cut gets another response (cut.go).
// search.go walks the search list for clients that opted in to expansion.
// stale.go finds the answer that is served when the upstream fails.
//
// Invariants:
//   - A query ends in exactly one way: one reply, or one request to reinject it.
//   - A reinjectable query gets no SERVFAIL for lack of a response.
//   - A response that follows from the Services only replaces a failure or a late response, and is
//     never stored.
//   - A failure affects only the name, type and transport that failed.
//   - A client's retransmission reaches the upstream, unless it gets a cached answer.
//   - Flights and waiters are bounded, and charged to the client that caused them.
//   - A throttled client shares its flights and failures only with other throttled clients.
//   - An answer that depends on the client (search-list expansion, client subnet) enters neither
//     the cache nor the kernel.
//   - After Invalidate returns, no affected answer that was requested earlier is cached.
//   - The package knows neither Kubernetes nor configuration files, and does not log.
//
// Sources: RFC 1035, RFC 2308 (negative caching), RFC 7871 (client subnet), RFC 7873 (cookies),
// RFC 8020 (NXDOMAIN cuts), RFC 8767 (stale answers), RFC 8914 (extended errors),
// RFC 9520 (failure caching).
package resolver
