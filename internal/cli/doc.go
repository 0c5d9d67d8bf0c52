// Package cli holds what dnsguard and kubectl-dnsguard have in common: exit codes, the reporting
// of errors, and the help, arguments and flags of the commands that both have. The plugin forwards
// those flags to dnsguard on a node, so they are defined once. A function such as [LogCommand]
// returns a command without a body; each binary adds its own RunE and examples.
//
// The package must compile on every operating system, because the plugin runs on workstations.
package cli
