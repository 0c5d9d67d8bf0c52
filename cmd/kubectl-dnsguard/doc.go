// Command kubectl-dnsguard is the kubectl plugin of dnsguard, for Linux, macOS and Windows.
//
// Except for migrate, a command runs its namesake of dnsguard in the daemon's pod, through
// cmd/kubectl-dnsguard/internal/remote. For one node, dnsguard formats the result, so the two versions need not match.
// For --all and for log, the plugin merges the nodes' JSON.
//
// Tenants choose the names that pods query, and a node may be compromised, so control characters
// are replaced in all output.
package main
