// Package intercept decides which DNS queries of a node dnsguard answers, and keeps the datapath,
// the link-local listener and the netfilter rules in line with that.
//
//	agent ── Settings ──► Interceptor.Run ──► datapath, steering (listener and rules)
//
//	datapath ── packet ──► access ── lease ──► resolver ──► reply
//	                        │  └──── no lease ────────────► reinject
//	                        └─ probes as the pod, controls as the node ──► kube-dns
//
// The datapath answers before any policy engine sees a packet, so a pod is served only while it
// holds a lease, which an answered probe grants. policy.go has the decision as a pure function,
// access.go the leases, probes.go the probes, and controls.go what lost probes are compared with.
// docs/design/0005-interception.md gives the reasons.
//
// Host-network clients and pods' TCP connections reach the resolver through the listener of package
// steering.
//
// watchdog.go writes the heartbeat of the datapath and the rules, and pauses both while the daemon
// is slow.
//
// # Invariants
//
//   - Every intercepted query is either answered or reinjected, never both.
//   - Nothing is answered or forwarded for a client without a lease.
//   - Only probes grant or revoke a lease. The responses to a client's own queries never do.
//   - Interfaces, ports and rules are touched only while the node lock is held.
//   - No exported method except Run waits for the kernel or the network.
package intercept
