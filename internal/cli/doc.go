// Package cli holds what dnsguard and kubectl-dnsguard have in common: exit codes, the reporting
// of errors, --output and the version command. It must compile on every operating system.
package cli
