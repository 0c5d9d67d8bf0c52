// Package remote reaches a cluster from a workstation, with the user's credentials. It finds
// dnsguard's pods and runs dnsguard in them, like kubectl exec. It serves kubectl-dnsguard, and is
// not linked into the daemon.
//
// # Invariants
//
//   - Daemons are looked up in one namespace, which never comes from the kubeconfig. Anyone who can
//     create a pod can give it dnsguard's label.
//   - There is at most one [Daemon] per node.
//   - Lists are paginated. [Client.Output] is bounded in time and size, whatever the node does.
//   - Errors say what to do.
package remote
