// Package datapath intercepts pods' DNS traffic with eBPF programs on the node's end of each
// veth. The programs answer cache hits in the kernel, and pass misses to the caller's [Handler].
// The package provides mechanisms only: the caller resolves queries and decides whom to serve.
//
//	pod ─► dnsguard_ingress ─┬─ UDP hit, client has a lease ─► answered in the kernel
//	                         ├─ UDP miss, or unknown client ─► Handler ─► Reply or Reinject
//	                         ├─ TCP, client has a lease ─────► the link-local listener
//	                         ├─ TCP SYN, unknown client ─────► Handler ─► Replay or Reinject
//	                         └─ anything else ───────────────► kube-proxy path, unchanged
//
//	pod ◄─ dnsguard_egress ◄── kube-proxy path (consumes probe replies, counts responses)
//
// The kube-proxy path is the way that a packet takes without this package. A packet is bypassed if
// the programs leave it on that path, and reinjected if the caller puts it back there.
//
// # Usage
//
// Load the programs with [New], set the addresses to intercept with [Datapath.Update], and run
// [Datapath.Serve]. Call [Datapath.Beat] periodically: without a heartbeat the programs fail open,
// and bypass every query. End each [Packet], usually with [Datapath.Reply] or [Datapath.Reinject].
// Fill the kernel's cache with [Datapath.Put], and name the TCP listener with [Datapath.Steer].
//
// # Network policies
//
// The programs run before policy engines see a packet. They therefore serve a client only while
// it has a lease. The caller grants one with [Datapath.SetLease], once [Datapath.Probe] has shown
// that the client can reach kube-dns on its own. Without a lease, the caller decides on each query
// and each SYN.
//
// Beside a network plugin that forwards in eBPF, the Service's endpoints are intercepted too, and
// dnsguard_entry consumes the probes' replies where they enter the node. See [Dataplane].
//
// # Source files
//
// Start with packet.go, the life of a delivered packet, and heartbeat.go, which fails open.
// links.go attaches the programs, and cache.go fills the kernel's cache. The programs are in bpf/,
// and the identifiers that start with "program" are generated from them.
//
// # Invariants
//
//   - A delivered packet ends exactly once, and is reinjected at most once. A pause and
//     [Datapath.Close] reinject those that the Handler still holds.
//   - No frame is injected twice, wherever the node forwards it.
//   - A query that both kube-dns and the Handler answer is counted once, with its first response.
//     The other is dropped, unless the first is an error or truncated.
//   - The caller writes the heartbeat, while it can keep answers fresh. Without it no query is
//     intercepted, so the clsact filters that a killed process leaves on a kernel without tcx
//     are harmless.
//   - If one veth keeps the Handler from catching up with the ring, its packets are reinjected for
//     1 s.
//   - A pod is identified by its veth, whichever source address it uses. See [Datapath.PodOf].
//   - Traffic never creates or extends a lease. Leases end with their veth.
//   - Packet captures on the node see each frame of a response once. They get a copy, which is
//     never counted, and is dropped unless another agent's program runs first.
//   - The kernel's responses equal those of resolver/cache byte for byte, and expire with them.
//
// The caller must ensure that only one Datapath serves a network namespace at a time.
// Linux 5.14 or 5.10.199 is required, because probes and reinjection need a redirect to keep the
// packet's mark (commit ff70202b2d1a). tcx is used from Linux 6.6 (commit e420bed02507).
// See bpf-helpers(7), tc-bpf(8) and packet(7).
package datapath
