// Package server serves a resolver on UDP and TCP sockets.
//
//	socket ─► Config.Admit ─► Resolver.Resolve ─┬─ reply, written by the reading goroutine
//	                                            └─ pending, written when the upstream answers
//
// Each UDP socket has one goroutine that reads and writes in batches. Each TCP connection has one
// that reads; pipelined queries are resolved concurrently and answered out of order.
//
// # Invariants
//
//   - A client that is slow or unreachable never delays another client.
//   - Connections, pending queries per connection and unwritten responses are bounded. At a
//     bound, the client that uses the most loses a connection.
//   - An accepted connection is served at once, and counts until the kernel holds no data for it.
//   - Shutdown answers the queries that the sockets have already received.
//   - A query from a socket cannot be passed on to kube-dns (reinjected), as one from the datapath
//     can: failures end in a stale answer or an error response.
//
// Sources: RFC 1035 section 4.2, RFC 7766 (TCP), RFC 7828 (keepalive), recvmmsg(2), socket(7).
package server
