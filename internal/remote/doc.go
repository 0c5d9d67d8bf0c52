// Package remote reaches a cluster from a workstation, with the user's credentials. It serves
// kubectl-dnsguard, and is not linked into the daemon.
package remote
