// Package access decides which pods dnsguard may serve.
//
// The datapath answers before any policy engine sees a packet, so a pod is served only while it holds
// a lease. A lease is granted when kube-dns answers a probe that was sent with the pod's address.
// The exception is an outage, in which a pod that cannot be probed gets what the node already knows.
//
//	query without a lease ─► held ─► probes as the pod ─ answered ─► lease ─► renewed while in use
//	                                      ├─ lost ─► compared with the node's probes ─► denied, or an outage
//	                                      └─ answered by a DNS proxy, or past the datapath ─► indirect
//
// A client is a source address on a veth together with the server address that it queries. Its probes
// are sent in a series. Lost probes alone cannot tell a network policy from an outage, so the node sends
// the same query from its own address at the same time; these are the node probes. A round repeats the
// series until the result is conclusive.
//
// policy.go has the decision as a pure function, table.go the leases, and probes.go the probes.
// Whether kube-dns is down is decided by package health. See docs/design/0005-interception.md.
//
// # Invariants
//
//   - Only a pod's own probes change its verdict. The responses to its queries never do. During an
//     outage an allowed pod gets short leases without probes.
//   - Nothing is forwarded without a lease. [ServeCached] is decided for each query, and so ends with the outage.
//   - In an outage, a denial also covers those clients on its veth that have not been answered since.
//   - A query is held for at most one series of probes, and during an outage only by [Table.Recheck].
//   - State is bounded per veth, whatever source addresses a pod uses.
//   - Callbacks run without the table's lock.
package access
