// Command kubectl-dnsguard is the kubectl plugin of dnsguard, for Linux, macOS and Windows.
//
// This package only parses flags and formats output, with one file per subcommand. It reaches the
// cluster through internal/remote.
package main
