// Package upstream forwards DNS queries to the cluster's DNS Service and to other servers.
//
//	Exchange ─► route ─► exchange ─► attempt ─► path ─┬─ a new UDP socket
//	            (resolve.go)                          ├─ a new TCP connection
//	                                                  └─ the pipelined connection to CoreDNS
//
// A route lists the servers for some zones. A path is one address of a server over one transport. A
// flow is a new socket, for which kube-proxy chooses an endpoint of the Service again.
//
// An exchange has one algorithm: make an attempt, and retry on a new flow when it fails or is overdue.
// A hedge is an early retry, in case the endpoint is dead. A flow probe is an SOA query on the
// attempt's own socket, which shows whether it is. Read exchange.go first. transport.go chooses the
// path, and resolve.go adds a second exchange after a truncated or mismatched response, or if every
// server is down.
//
// Retries are limited by a budget per client (budget.go), and by the Service's congestion
// (congestion.go). client.go has the other per-client limits. Whether a path is down is not decided
// here; see [Health].
//
// # Invariants
//
//   - A response is accepted only if it is well formed and matches the socket, ID and question of
//     its query. After one mismatch the query accepts no more UDP responses, unless TCP is disabled.
//   - A UDP socket is never reused for another attempt.
//   - The first attempt on a new flow to each server needs no budget: the client would have made it.
//   - A negative response is not accepted while a preferred server might still know the name.
//   - Referrals are returned only from the Service.
//   - No large response is held in decoded form while waiting for the network.
//   - Budgets refill and estimates expire, so a past fault does not affect the next one.
//   - The configuration is immutable. To change it, create another Forwarder.
//
// See docs/design/0013-upstreams.md for the reasoning, and RFC 5452 (spoofing), RFC 6891 (EDNS),
// RFC 7766 (TCP), RFC 7871 (client subnet) and RFC 9520 (retries).
package upstream
