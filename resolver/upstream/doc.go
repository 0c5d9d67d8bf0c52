// Package upstream forwards DNS queries to the cluster's DNS Service and to other servers.
//
//	Exchange ─► route ─► server ─► path ─┬─ UDP: a new socket for each attempt
//	                                     └─ TCP: a pooled connection, or a new one
//
// A route lists the servers for some zones, in order of preference. A path is one address of a
// server over one transport, with its health and latency. An exchange resolves one query by making
// attempts on paths; the table in exchange.go lists every event and its action.
//
// Cluster names go to the Service over persistent TCP connections, which cannot be spoofed off-path
// and keep working when the conntrack table is full. Other names go over UDP, because CoreDNS
// forwards on the transport that it was queried on and many resolvers handle TCP badly.
//
// # Invariants
//
//   - A response is accepted only if it is well formed and matches the socket, ID and question of
//     its query. After one mismatch the query accepts no more UDP responses, unless TCP is disabled.
//   - A UDP socket is never reused for another attempt.
//   - Truncated responses are never returned, and referrals only from the Service.
//   - An exchange ends within Timeouts.Total.
//   - Hedges, retries and the decoding of large responses are charged to the client that caused them.
//   - No large response is held in decoded form while waiting for the network.
//   - Only a failed health check marks a path unhealthy. Slow or failing names do not, and neither
//     does a local shortage of file descriptors, memory or ports.
//   - A negative response is not accepted while a preferred server might still know the name.
//   - The configuration is immutable. To change it, create another Forwarder.
//
// See docs/design/0013-upstreams.md for the reasoning, and RFC 5452 (spoofing), RFC 6298
// (retransmission), RFC 6891 (EDNS), RFC 7766 (TCP) and RFC 7871 (client subnet).
package upstream
