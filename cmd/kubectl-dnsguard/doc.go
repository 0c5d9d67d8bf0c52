// Command kubectl-dnsguard is the kubectl plugin of dnsguard, for Linux, macOS and Windows.
//
// Except for migrate, a command runs the dnsguard command of the same name in the daemon's pod, as
// kubectl exec would. For one node, dnsguard formats the result, so the two versions need not
// match. For --all and for log, the plugin merges the nodes' JSON.
//
//	flags ─► target ─► session ─► remote (exec in each pod) ─► fleet, for status --all
//
// target.go selects the nodes, and session.go runs a command on them. Each command has its own
// file.
//
// Tenants choose the names that pods query, and a node may be compromised, so control characters
// are replaced in all output.
package main
