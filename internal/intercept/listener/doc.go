// Package listener brings host-network queries and pods' TCP connections to the link-local listener.
// It owns the listener's sockets, the interface dnsguard0 and the netfilter rules.
//
//	Reconcile, netlink event, timer ─► setUp ─► program ─► check ─► program
//	                                   device,  rules,     a ping along each path
//	                                   sockets  datapath
//
// A path is one way to the listener, such as "host-network queries to 10.96.0.10". paths.go derives
// them from the settings, manager.go enables those that work, and clients.go admits their clients.
// A pod's TCP connection arrives from a SNAT address, a source address that the datapath substitutes for the
// pod's and that identifies its lease.
//
// Everything that needs privileges is behind the interface in kernel.go. See
// docs/design/0014-listener.md.
//
// # Invariants
//
//   - A path is enabled only while it is set up and has passed its latest check. Otherwise its
//     queries go to kube-dns.
//   - No client is served unless the rules that protect the sockets are installed.
//   - The heartbeat never waits for a netfilter transaction.
package listener
