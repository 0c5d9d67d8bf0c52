// Package cli holds what dnsguard and kubectl-dnsguard have in common: exit codes, the reporting
// of errors, and the help, arguments and flags of the commands that both have. The plugin forwards
// those flags to dnsguard on a node, so they are defined once.
//
// The package must compile on every operating system.
package cli
