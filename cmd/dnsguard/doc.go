//go:build linux

// Command dnsguard is a node-local DNS cache and conntrack guard for Kubernetes.
//
// This package only parses flags and formats output, with one file per subcommand.
// "dnsguard run" is implemented by internal/agent. Most other commands query the daemon on
// this host over its control socket. kubectl-dnsguard runs them in the pods of other nodes.
package main
