// Command dnsguard is a node-local DNS cache and conntrack guard for Kubernetes.
//
// This package only parses flags and formats output, with one file per subcommand.
// "dnsguard run" is implemented by internal/agent. Most other commands query a running daemon:
// the local one over its control socket or, with --pod and --all, those of other nodes by
// running the same command in their pods (remote.go).
package main
