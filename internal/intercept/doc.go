// Package intercept decides which DNS queries of a node dnsguard answers, and keeps the datapath,
// the link-local listener and the netfilter rules in line with that.
//
//	agent ── Settings ──► Interceptor.Run ──► datapath, listener (sockets and rules)
//	health ── State ────────┘
//
//	datapath ── packet ──► access ── lease ──► resolver ──► reply
//	                           └──── no lease ────────────► reinject
//
// intercept.go reconciles, policy.go chooses the [State] in a pure function, and load.go loads the
// eBPF programs. handler.go connects the datapath to packages access and resolver. To reinject a
// query is to send it on to kube-dns, as if dnsguard had not seen it.
//
// Host-network clients and pods' TCP connections reach the resolver through package listener.
//
// watchdog.go writes the heartbeat of the datapath and the rules, and pauses both while the daemon
// is slow. A pause stops misses and new connections. In the mode expiring, the heartbeat is not
// renewed either. In the mode suspended, kernel hits stop too. nextMode decides:
//
//	serving ── high average delay ─► expiring ── it falls ─► paused: the heartbeat is renewed
//	   │                               │      ◄─ it rises ──    │
//	   └── a hang ─► suspended ◄───────┴─ invalidation or hang ─┘
//
// Each mode returns to serving once the delay is low and the pause has lasted 5 s, or 20 s after a
// recent one. While kube-dns is down or unsynced, only a hung resolver causes a pause.
//
// # Invariants
//
//   - Every intercepted query is answered or reinjected. One that takes longer than
//     [resolver.ReinjectAfter] can be both.
//   - A malformed or unsupported UDP query from the datapath is reinjected at once. A message that
//     is shorter than a header, or is a response, is dropped, as by CoreDNS.
//   - Nothing is forwarded for a client without a lease. Only in an outage is it answered at all.
//   - Interfaces, ports and rules are touched only while the node lock is held.
//   - No exported method except Run and CheckAccess waits for the kernel or the network.
package intercept
